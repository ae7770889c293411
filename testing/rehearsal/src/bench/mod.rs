//! Benchmarks. Most compare the entrypoint ("ours") with a scripted baseline that drives the same Qdrant directly
//! ("raw") in the same run.

pub(crate) mod backup;
mod managed;
mod manual;
pub(crate) mod many;
pub(crate) mod ordering;
mod placement;
pub(crate) mod raw;
pub(crate) mod rollout;
pub(crate) mod snapshot;
pub(crate) mod write_log;

use anyhow::anyhow;
use planner::alarms::AlarmName;

use crate::report::figures::Spread;
use crate::verdict::{Allowed, Failure};

/// A benchmark saturates the machine, so it tolerates every warning and alarm. A crash of Qdrant still ends it.
fn any_warning() -> Allowed {
    Allowed {
        any_event: true,
        alarms: AlarmName::ALL.to_vec(),
        ..Allowed::default()
    }
}

/// A measurement of the entrypoint and of the baseline.
#[derive(Debug)]
pub(crate) struct Pair {
    ours: Option<Spread>,
    raw: Option<Spread>,
    ratio_of_medians: Option<f64>,
}

impl Pair {
    fn of(ours: Vec<f64>, raw: Vec<f64>) -> Self {
        let (ours, raw) = (Spread::of(ours), Spread::of(raw));
        let ratio_of_medians = ours.zip(raw).map(|(ours, raw)| ours.median / raw.median);
        Self {
            ours,
            raw,
            ratio_of_medians,
        }
    }

    fn print(&self, name: &str) {
        let show =
            |spread: Option<Spread>| spread.map_or("–".into(), |spread| spread.to_string());
        println!("{name}");
        println!("  ours  {}", show(self.ours));
        println!("  raw   {}", show(self.raw));
        println!(
            "  ratio {}",
            self.ratio_of_medians
                .map_or("–".into(), |r| format!("{r:.2}"))
        );
    }
}

fn broken(failure: Failure) -> anyhow::Error {
    anyhow!("{failure}")
}

/// The nearest-rank percentile of a sorted slice.
fn percentile(sorted: &[f64], percent: usize) -> Option<f64> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_not_interpolated() {
        let all: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(percentile(&all, 50), Some(100.0));
        assert_eq!(percentile(&all, 99), Some(198.0));
        assert_eq!(percentile(&[3.0], 99), Some(3.0));
        assert_eq!(percentile(&[], 99), None);
    }
}
