//! Decides when the optimizers of a node's replicas have failed.
//!
//! How long a collection has been yellow says nothing: steady writes keep it so, and so does a large index. A replica
//! counts as failed if Qdrant reports an error, if it is optimized over and over without a write, or if one
//! optimization stands still.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{ActiveAlarm, AlarmName};
use crate::names::ShardRef;

/// How often [`OptimizerTracker::observe_progress`] is called for each replica.
pub const PROGRESS_INTERVAL: Duration = Duration::from_mins(15);
/// Six hours. Some steps, such as quantization, report only their end.
const MAX_INTERVALS_WITHOUT_PROGRESS: u32 = 24;
/// After the last write, merging, indexing and vacuuming rewrite each point a few times.
const MAX_REWRITES: u64 = 20;
/// The same for a loop over a small segment. A replica has far fewer segments than this.
const MAX_RUNS: u64 = 1000;
/// An error can include a backtrace.
const MAX_ERROR_CHARS: usize = 300;

/// What Qdrant reports of one replica's optimizers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OptimizerReading {
    pub error: Option<String>,
    /// The optimizations that have ended, and the points that they have written.
    pub runs: u64,
    pub optimized_points: u64,
    pub points: u64,
    /// Changes with every write.
    pub last_write: Option<u64>,
}

/// A running optimization's id, and a number that changes with its progress.
pub type Progress = (String, u64);

#[derive(Debug)]
struct Replica {
    latest: OptimizerReading,
    /// The first reading since the last write, restart or change of the settings.
    baseline: OptimizerReading,
    /// For how many intervals each has stayed the same.
    unchanged: BTreeMap<Progress, u32>,
}

impl Replica {
    fn observe(&mut self, now: OptimizerReading) {
        let before = &self.latest;
        let is_unwritten = now.last_write.is_some() && now.last_write == before.last_write;
        let is_reset = now.runs < before.runs || now.optimized_points < before.optimized_points;
        if !is_unwritten || is_reset {
            self.baseline = now.clone();
        }
        self.latest = now;
    }

    fn fault(&self) -> Option<String> {
        if let Some(error) = &self.latest.error {
            let line = error.lines().next().unwrap_or_default();
            return Some(format!(
                "is red: {}",
                String::from_iter(line.chars().take(MAX_ERROR_CHARS))
            ));
        }
        let runs = self.latest.runs.saturating_sub(self.baseline.runs);
        let rewritten = self
            .latest
            .optimized_points
            .saturating_sub(self.baseline.optimized_points);
        let rewrites = rewritten.checked_div(self.latest.points).unwrap_or(0);
        if runs >= MAX_RUNS || runs.min(rewrites) >= MAX_REWRITES {
            return Some("is optimized over and over, although it gets no writes".to_owned());
        }
        let longest = self.unchanged.values().max()?;
        (*longest >= MAX_INTERVALS_WITHOUT_PROGRESS)
            .then(|| "has an optimization that has made no progress for six hours".to_owned())
    }
}

/// Follows the Active replicas of one node.
#[derive(Debug, Default)]
pub struct OptimizerTracker(BTreeMap<ShardRef, Replica>);

impl OptimizerTracker {
    /// Takes a reading of every replica, and forgets the others.
    pub fn observe(&mut self, readings: impl IntoIterator<Item = (ShardRef, OptimizerReading)>) {
        let mut before = core::mem::take(&mut self.0);
        for (shard, reading) in readings {
            let mut replica = before.remove(&shard).unwrap_or_else(|| Replica {
                latest: reading.clone(),
                baseline: reading.clone(),
                unchanged: BTreeMap::new(),
            });
            replica.observe(reading);
            self.0.insert(shard, replica);
        }
    }

    pub fn replicas(&self) -> Vec<ShardRef> {
        self.0.keys().cloned().collect()
    }

    /// Takes the replica's optimizations, except those that wait for others.
    pub fn observe_progress(
        &mut self,
        shard: &ShardRef,
        running: impl IntoIterator<Item = Progress>,
    ) {
        if let Some(replica) = self.0.get_mut(shard) {
            let counted = running.into_iter().map(|progress| {
                let before = replica.unchanged.get(&progress);
                (
                    progress,
                    before.map_or(0, |intervals| intervals.saturating_add(1)),
                )
            });
            replica.unchanged = counted.collect();
        }
    }

    /// `optimizer_fails`, which names the first failed replica.
    pub fn alarm(&self) -> Option<ActiveAlarm> {
        let mut failed = self
            .0
            .iter()
            .filter_map(|(shard, replica)| Some((shard, replica.fault()?)));
        let (ShardRef { collection, shard }, fault) = failed.next()?;
        let others = match failed.count() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let text =
            format!("on this node, shard {shard} of collection {collection}{others} {fault}");
        Some(ActiveAlarm::new(AlarmName::OptimizerFails, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::ShardId;

    const POINTS: u64 = 1_000_000;

    fn shard(id: u32) -> ShardRef {
        ShardRef {
            collection: "notes".into(),
            shard: ShardId(id),
        }
    }

    fn reading(runs: u64, points_per_run: u64, last_write: Option<u64>) -> OptimizerReading {
        OptimizerReading {
            error: None,
            runs,
            optimized_points: runs * points_per_run,
            points: POINTS,
            last_write,
        }
    }

    /// The number of the first reading that raises the alarm.
    fn raised_at(readings: u64, at: impl Fn(u64) -> OptimizerReading) -> Option<u64> {
        let mut tracker = OptimizerTracker::default();
        (0..readings).find(|number| {
            tracker.observe([(shard(0), at(*number))]);
            tracker.alarm().is_some()
        })
    }

    #[test]
    fn a_red_replica_raises_the_alarm_until_it_recovers_or_leaves() {
        let red = OptimizerReading {
            error: Some("the task panicked\n  0: a backtrace".to_owned()),
            ..OptimizerReading::default()
        };
        let mut tracker = OptimizerTracker::default();
        tracker.observe([
            (shard(0), reading(0, 0, None)),
            (shard(1), red.clone()),
            (shard(2), red),
        ]);
        assert_eq!(
            tracker.alarm().unwrap().message,
            "on this node, shard 1 of collection notes (and 1 more) is red: the task panicked"
        );
        tracker.observe([(shard(1), OptimizerReading::default())]);
        assert_eq!(tracker.alarm(), None);
    }

    #[test]
    fn a_loop_without_writes_raises_the_alarm_whatever_the_size_of_its_segment() {
        for (points_per_run, runs) in [(POINTS, 20), (POINTS / 10, 200), (10, 1000), (0, 1000)] {
            let raised = raised_at(2000, |number| reading(number, points_per_run, Some(5)));
            assert_eq!(raised, Some(runs), "{points_per_run}");
        }
    }

    #[test]
    fn steady_writes_a_long_backlog_and_changed_settings_raise_no_alarm() {
        let steady = |number| reading(number * 50, POINTS, Some(number));
        assert_eq!(raised_at(5000, steady), None);
        // 200 segments are each rewritten three times.
        let backlog = |number: u64| reading(number.min(600), POINTS / 200, Some(5));
        assert_eq!(raised_at(5000, backlog), None);
        // Each change of the settings resets the runs, and rebuilds all ten segments.
        let rebuilt = |number| OptimizerReading {
            runs: number % 11,
            ..reading(number, POINTS / 10, Some(5))
        };
        assert_eq!(raised_at(5000, rebuilt), None);
        assert_eq!(
            raised_at(5000, |number| reading(number, POINTS, None)),
            None,
            "the writes are unknown"
        );
    }

    #[test]
    fn only_an_optimization_that_stands_still_raises_the_alarm() {
        let raised_at = |at: fn(u64) -> Progress| {
            let mut tracker = OptimizerTracker::default();
            (0..1000).find(|number| {
                tracker.observe([(shard(0), reading(0, 0, Some(*number)))]);
                tracker.observe_progress(&shard(0), [at(*number), ("other".to_owned(), *number)]);
                tracker.alarm().is_some()
            })
        };
        assert_eq!(raised_at(|_| ("stuck".to_owned(), 7)), Some(24));
        assert_eq!(raised_at(|number| ("slow".to_owned(), number / 20)), None);
        assert_eq!(raised_at(|number| (number.to_string(), 7)), None);
    }
}
