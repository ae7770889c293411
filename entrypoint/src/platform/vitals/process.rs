//! Reads statistics for the Qdrant process and the container's network from `/proc`.

use std::fs;
use std::io::{BufRead, BufReader};

use planner::records::Usage;
use serde::{Deserialize, Serialize};

/// The resource usage of the Qdrant process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    #[serde(rename = "descriptors")]
    pub open_descriptors: Option<u64>,
    /// The soft limit on open file descriptors.
    pub descriptors_limit: Option<u64>,
    /// Resident anonymous memory, in bytes.
    #[serde(rename = "anonymous")]
    pub anonymous_memory_bytes: Option<u64>,
}

impl ProcessUsage {
    /// Reads the statistics of process `pid`. Returns `None` if it does not exist.
    pub fn observe(pid: u64) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap_or_default();
        let open = fs::read_dir(format!("/proc/{pid}/fd")).ok();
        Some(Self {
            open_descriptors: open.and_then(|open| u64::try_from(open.count()).ok()),
            descriptors_limit: limits
                .lines()
                .find_map(|line| {
                    line.strip_prefix("Max open files")?
                        .split_whitespace()
                        .next()
                })
                .and_then(|soft| soft.parse().ok()),
            anonymous_memory_bytes: status
                .lines()
                .find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix("kB"))
                .and_then(|kilobytes| kilobytes.trim().parse::<u64>().ok())
                .map(|kilobytes| kilobytes.saturating_mul(1024)),
        })
    }
}

/// A process's number of memory mappings, relative to `vm.max_map_count`, which Fargate fixes at 65,530.
pub(crate) fn memory_mapping_usage(pid: u64) -> Option<Usage> {
    let maps = BufReader::new(fs::File::open(format!("/proc/{pid}/maps")).ok()?);
    let mut lines = maps.split(b'\n');
    let limit = fs::read_to_string("/proc/sys/vm/max_map_count").ok()?;
    Some(Usage {
        used_bytes: lines
            .try_fold(0, |count, line| line.map(|_| count + 1))
            .ok()?,
        total_bytes: limit.trim().parse().ok()?,
    })
}

/// Network traffic summed over all interfaces except loopback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTraffic {
    /// Total bytes received.
    pub received: u64,
    /// Total bytes sent.
    pub sent: u64,
}

impl NetworkTraffic {
    /// Reads the current traffic counters.
    pub fn observe() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/self/net/dev").ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut sum = Self::default();
        for line in text.lines().skip(2) {
            let (name, numbers) = line.split_once(':')?;
            let numbers: Vec<u64> = numbers.split_whitespace().flat_map(str::parse).collect();
            if name.trim() != "lo" {
                sum.received = sum.received.saturating_add(*numbers.first()?);
                sum.sent = sum.sent.saturating_add(*numbers.get(8)?);
            }
        }
        Some(sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_process_is_read_and_a_missing_one_is_none() {
        let ours = ProcessUsage::observe(std::process::id().into()).unwrap();
        assert!(
            ours.open_descriptors.unwrap() > 0 && ours.anonymous_memory_bytes.unwrap() > 0,
            "{ours:?}"
        );
        assert!(ours.descriptors_limit.unwrap() >= ours.open_descriptors.unwrap());
        assert_eq!(ProcessUsage::observe(u64::MAX), None);
    }

    #[test]
    fn the_loopback_does_not_count() {
        let text = "Inter-| Receive | Transmit\n face |bytes packets|bytes packets\n    \
                    lo: 9 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n  \
                    eth1: 100 1 0 0 0 0 0 0 20 1 0 0 0 0 0 0\n";
        let sum = NetworkTraffic::parse(text).unwrap();
        assert_eq!((sum.received, sum.sent), (100, 20));
        assert_eq!(NetworkTraffic::parse("a\nb\nbroken\n"), None);
    }
}
