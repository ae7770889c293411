//! Samples this task's resource usage: memory, CPU, disks and file descriptors. Unreadable values are omitted.

mod cgroup;
mod disks;
mod history;
mod pressure;
mod process;

use std::collections::BTreeMap;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use planner::alarms::{ActiveAlarm, AlarmName};
use planner::capacity::UsageHistory;
use planner::records::Usage;
use serde::{Deserialize, Serialize};

pub(crate) use self::cgroup::{Cgroup, Cpu, Memory};
use self::disks::MonitoredDirectories;
pub(crate) use self::disks::{DirectoryRole, DiskSpace, disk_space};
pub(crate) use self::history::{LoadHistory, LoadRecorder, LoadSample};
pub(crate) use self::pressure::ClientLoadDetector;
pub(crate) use self::process::{NetworkTraffic, ProcessUsage};
use crate::config::{Config, StoreUrl};
use crate::platform::oom::CgroupPaths;

/// How long the alarm stays raised after an OOM kill.
const OOM_ALARM_DURATION: Duration = Duration::from_secs(600);

/// The latest sample of the task's resource usage.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Vitals {
    /// The container's memory usage.
    #[serde(default)]
    pub memory: Option<Memory>,
    /// The container's CPU usage.
    #[serde(default)]
    pub cpu: Option<Cpu>,
    /// The usage of each file system that responded in time.
    #[serde(default)]
    pub disks: BTreeMap<DirectoryRole, DiskSpace>,
    /// The resource usage of the Qdrant process, if it is running.
    #[serde(default)]
    pub qdrant: Option<ProcessUsage>,
    /// The container's network traffic.
    #[serde(default)]
    pub network: Option<NetworkTraffic>,
    /// The number of processes in this container that the OOM killer has killed.
    #[serde(default)]
    pub oom_kills: Option<u64>,
}

/// Samples resource usage and keeps the history needed for capacity alarms.
pub(crate) struct Sampler {
    cgroup: Cgroup,
    kills: CgroupPaths,
    disks: MonitoredDirectories,
    began: Instant,
    memory: UsageHistory,
    mappings: UsageHistory,
    storage: UsageHistory,
    /// The last OOM kill count, and when it last increased.
    killed: Option<(u64, Option<Instant>)>,
}

impl Sampler {
    pub(crate) fn new(config: &Config) -> Self {
        let storage = config.qdrant.storage_path.clone();
        let repository = match &config.store {
            StoreUrl::Directory(path) => Some(path.clone()),
            _ => None,
        };
        let places = [
            (DirectoryRole::Storage, Some(storage)),
            (DirectoryRole::Temporary, Some(temporary(config))),
            (DirectoryRole::BackupStore, repository),
        ];
        let places = places
            .into_iter()
            .filter_map(|(place, path)| Some((place, path?)));
        Self {
            cgroup: Cgroup::find(Path::new("/")),
            kills: CgroupPaths::default(),
            disks: MonitoredDirectories::new(places),
            began: Instant::now(),
            memory: UsageHistory::default(),
            mappings: UsageHistory::default(),
            storage: UsageHistory::default(),
            killed: None,
        }
    }

    /// Samples the current resource usage, and returns it with the alarms that it raises. `pid` is Qdrant's process ID.
    pub(crate) async fn sample(&mut self, pid: Option<u64>) -> (Vitals, Vec<ActiveAlarm>) {
        let vitals = Vitals {
            memory: self.cgroup.memory(),
            cpu: self.cgroup.cpu(),
            disks: self.disks.observe().await,
            qdrant: pid.and_then(ProcessUsage::observe),
            network: NetworkTraffic::observe(),
            oom_kills: self.kills.oom_kills(),
        };
        let alarms = self.alarms(&vitals, pid.and_then(process::memory_mapping_usage));
        (vitals, alarms)
    }

    fn alarms(&mut self, vitals: &Vitals, mappings: Option<Usage>) -> Vec<ActiveAlarm> {
        let at = self.began.elapsed();
        let mut alarms = Vec::new();
        let mut raise = |holds: bool, name, text: &str| {
            if holds {
                alarms.push(ActiveAlarm::new(name, text));
            }
        };
        if let Some(disk) = vitals.disks.get(&DirectoryRole::Storage) {
            let usage = self.storage.observe(at, disk.used_and_total_bytes());
            raise(
                usage.full,
                AlarmName::DiskFull,
                "this node's disk is almost full, and Qdrant rejects writes; delete data or increase the disk size",
            );
            raise(
                usage.is_usage_high && !usage.full,
                AlarmName::DiskHigh,
                "this node's disk usage has reached 80 %; increase the disk size",
            );
            raise(
                usage.fills_soon && !usage.full,
                AlarmName::DiskFillsSoon,
                "this node's disk will be full within hours at the last hour's growth rate",
            );
        }
        let memory = vitals.memory.as_ref().and_then(unreclaimable);
        let memory = memory.map(|level| self.memory.observe(at, level));
        let (high, soon) = memory.map_or((false, false), |memory| {
            (memory.is_usage_high, memory.fills_soon)
        });
        let many_mappings =
            mappings.is_some_and(|level| self.mappings.observe(at, level).is_usage_high);
        raise(
            high || many_mappings,
            AlarmName::MemoryHigh,
            match high {
                true => "this node's memory usage has reached 80 %; increase its memory",
                false => {
                    "Qdrant uses 80 % of the memory mappings that vm.max_map_count allows; use fewer collections or shards"
                }
            },
        );
        raise(
            soon,
            AlarmName::MemoryFillsSoon,
            "this node will run out of memory within hours at the last hour's growth rate",
        );
        raise(
            self.was_killed(vitals.oom_kills),
            AlarmName::OutOfMemory,
            "the kernel's OOM killer killed a process in this task; increase the task's memory",
        );
        alarms
    }

    fn was_killed(&mut self, kills: Option<u64>) -> bool {
        let Some(kills) = kills else { return false };
        let (count, last) = self.killed.get_or_insert((kills, None));
        if kills > *count {
            *last = Some(Instant::now());
        }
        *count = kills;
        last.is_some_and(|last| last.elapsed() < OOM_ALARM_DURATION)
    }
}

/// The vCPUs of this task.
pub(crate) static CPUS: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

fn cpu_count() -> f64 {
    *CPUS as f64
}

/// Anonymous memory relative to the limit. Only anonymous memory causes OOM kills: the page cache is reclaimable.
fn unreclaimable(memory: &Memory) -> Option<Usage> {
    Some(Usage {
        used_bytes: memory.anonymous?,
        total_bytes: memory.limit?,
    })
}

/// Returns Qdrant's temporary directory: the user's setting, the entrypoint's default or the storage directory, in that
/// order.
fn temporary(config: &Config) -> PathBuf {
    let mut ours = config.qdrant_env_overrides().iter();
    let ours = ours.find(|(name, _)| *name == "QDRANT__STORAGE__TEMP_PATH");
    let configured = config.qdrant.temp_path.clone();
    configured
        .or_else(|| ours.map(|(_, path)| path.into()))
        .unwrap_or_else(|| config.qdrant.storage_path.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::control_port::tests::config;

    #[tokio::test]
    async fn memory_mappings_are_counted_and_raise_an_alarm_near_their_limit() {
        let own = process::memory_mapping_usage(std::process::id().into()).unwrap();
        assert!(
            own.used_bytes > 3 && own.used_bytes < own.total_bytes,
            "{own:?}"
        );
        let mut sampler = Sampler::new(&config(&[]));
        let mut raised = |used_bytes, anonymous| {
            let vitals = Vitals {
                memory: Some(Memory {
                    anonymous: Some(anonymous),
                    limit: Some(100),
                    ..Memory::default()
                }),
                ..Vitals::default()
            };
            let alarms = sampler.alarms(
                &vitals,
                Some(Usage {
                    used_bytes,
                    total_bytes: 65_530,
                }),
            );
            alarms.iter().map(|alarm| alarm.name).collect::<Vec<_>>()
        };
        assert_eq!(raised(52_000, 50), []);
        assert_eq!(raised(53_000, 50), [AlarmName::MemoryHigh]);
        assert_eq!(raised(53_000, 81), [AlarmName::MemoryHigh]);
    }

    #[tokio::test]
    async fn disk_memory_and_kills_raise_their_alarms() {
        let mut sampler = Sampler::new(&config(&[]));
        let mut raised = |free: u64, anonymous, kills| {
            let disk = DiskSpace {
                size: 100 << 30,
                free: free << 30,
                inodes: 0,
                inodes_free: 0,
            };
            let vitals = Vitals {
                disks: [(DirectoryRole::Storage, disk)].into(),
                memory: Some(Memory {
                    anonymous: Some(anonymous),
                    limit: Some(100),
                    ..Memory::default()
                }),
                oom_kills: Some(kills),
                ..Vitals::default()
            };
            sampler
                .alarms(&vitals, None)
                .iter()
                .map(|alarm| alarm.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(raised(50, 50, 3), []);
        assert_eq!(
            raised(19, 81, 3),
            [AlarmName::DiskHigh, AlarmName::MemoryHigh]
        );
        assert_eq!(
            raised(1, 50, 4),
            [AlarmName::DiskFull, AlarmName::OutOfMemory]
        );
    }
}
