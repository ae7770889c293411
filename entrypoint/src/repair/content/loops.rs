//! The leader job that keeps one comparison running for each replicated shard, records their positions for the next
//! leader, and deletes saved points that have expired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::names::ShardRef;
use qdrant_api::PointId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::ContentComparer;
use super::shard::{self, ComparisonProgress};
use crate::config::RepairMode;
use crate::events;
use crate::log::error_chain;
use crate::qdrant::metadata::{MetadataError, MetadataKey};
use crate::runtime::leader::{LeaderJob, NextStep, ProgressDeadline};

const POSITIONS: MetadataKey<Vec<Position>> = MetadataKey::unversioned("entrypoint.compared_until");
/// How often expired points are deleted, and when that first happens in a term.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
const FIRST_EXPIRY: Duration = Duration::from_secs(600);

/// The id at which the comparison of a shard continues.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    #[serde(flatten)]
    shard: ShardRef,
    next: PointId,
}

struct ShardLoop {
    progress: watch::Receiver<ComparisonProgress>,
    _task: AbortOnDropHandle<()>,
}

pub(super) struct ShardComparisonLoops {
    verifier: Arc<ContentComparer>,
    loops: BTreeMap<ShardRef, ShardLoop>,
    /// The positions in the cluster metadata, once they are read.
    recorded: Option<Vec<Position>>,
    last_recorded: Instant,
    next_expiry: Instant,
    /// Since when deleting the expired points fails, and why.
    expiry_failure: Option<(Instant, String)>,
    /// Why the shards are unknown, if they are.
    unknown: Option<String>,
}

impl ShardComparisonLoops {
    pub(super) fn new(verifier: Arc<ContentComparer>) -> Self {
        Self {
            verifier,
            loops: BTreeMap::new(),
            recorded: None,
            last_recorded: Instant::now(),
            next_expiry: Instant::now() + FIRST_EXPIRY,
            expiry_failure: None,
            unknown: None,
        }
    }

    fn supervise(&mut self, shards: &BTreeSet<ShardRef>) {
        self.loops.retain(|shard, _| shards.contains(shard));
        self.verifier.retain(shards);
        for shard in shards {
            self.loops.entry(shard.clone()).or_insert_with(|| {
                let mut recorded = self.recorded.iter().flatten();
                let position = recorded.find(|position| position.shard == *shard);
                let (sender, progress) = watch::channel(ComparisonProgress {
                    resume_from: position.map(|position| position.next.clone()),
                    ..ComparisonProgress::default()
                });
                let verify =
                    shard::run_comparison_loop(Arc::clone(&self.verifier), shard.clone(), sender);
                ShardLoop {
                    progress,
                    _task: AbortOnDropHandle::new(tokio::spawn(verify)),
                }
            });
        }
    }

    /// Starts and stops the shards' comparisons, or returns why it cannot.
    async fn follow_shards(&mut self) -> Result<(), String> {
        if self.recorded.is_none() {
            self.recorded = Some(
                match POSITIONS.read_or_default(&self.verifier.client).await {
                    // A position is only a hint, so an invalid record is replaced.
                    Err(MetadataError::Invalid { .. }) => Vec::new(),
                    read => read.map_err(|error| error_chain(&error))?,
                },
            );
        }
        let shards = self.verifier.replicated_shards();
        self.supervise(&shards.ok_or("the leader cannot read all collections")?);
        Ok(())
    }

    /// Stores the positions if they have changed, at most once in an interval.
    async fn record_positions(&mut self) {
        let is_due = self.last_recorded.elapsed() >= self.verifier.interval;
        let Some(recorded) = self.recorded.as_mut().filter(|_| is_due) else {
            return;
        };
        self.last_recorded = Instant::now();
        let positions = self.loops.iter().filter_map(|(shard, it)| {
            let next = it.progress.borrow().resume_from.clone()?;
            let shard = shard.clone();
            Some(Position { shard, next })
        });
        let written =
            POSITIONS.write_if_changed(&self.verifier.client, recorded, positions.collect());
        if let Err(error) = written.await {
            let what = "Failed to record the position of the content comparison";
            tracing::warn!(
                event = events::REPAIR_FAILED,
                "{what}: {}",
                error_chain(&error)
            );
        }
    }

    async fn expire_saved_points(&mut self) {
        if Instant::now() < self.next_expiry || self.verifier.mode == RepairMode::DryRun {
            return;
        }
        self.next_expiry = Instant::now() + EXPIRY_INTERVAL;
        let owner = self.verifier.store_owner();
        let since = self.expiry_failure.take().map(|(since, _)| since);
        if let Err(error) = self.verifier.saved_points.expire(owner).await {
            self.expiry_failure = Some((since.unwrap_or_else(Instant::now), format!("{error:#}")));
            let what = "Failed to delete the saved points that have expired";
            tracing::warn!(event = events::REPAIR_FAILED, "{what}: {error:#}");
        }
    }
}

impl LeaderJob for ShardComparisonLoops {
    /// Comparisons resume where they stopped if this task regains the leadership within this time.
    const GRACE: Duration = Duration::from_secs(30);

    fn begin(&mut self) -> NextStep {
        NextStep::AfterNextIteration
    }

    async fn step(&mut self) -> NextStep {
        self.unknown = self.follow_shards().await.err();
        if self.unknown.is_none() {
            self.record_positions().await;
        }
        self.expire_saved_points().await;
        match self.unknown {
            Some(_) => NextStep::AfterNextIteration,
            None => NextStep::AfterDelay(self.verifier.retry()),
        }
    }

    fn due(&self) -> Vec<ProgressDeadline> {
        if let Some(why) = &self.unknown {
            return vec![ProgressDeadline::new("all shards", None, why)];
        }
        // A large transfer may take hours, and the controller aborts one that stalls.
        if self.verifier.is_transferring() {
            return Vec::new();
        }
        let (rest, mut due) = (self.verifier.rest(), Vec::new());
        if let Some((since, why)) = &self.expiry_failure {
            due.push(
                ProgressDeadline::new("expired saved points", Some(*since), why)
                    .extended_by(EXPIRY_INTERVAL),
            );
        }
        for (shard, it) in &self.loops {
            let progress = it.progress.borrow();
            let work = format_args!("shard {shard}");
            due.push(
                ProgressDeadline::new(work, progress.last_page_read_at, &progress.stall_reason)
                    .extended_by(rest),
            );
            if let Some(blocked) = &progress.blocked {
                let work = format_args!("some points of shard {shard}");
                due.push(ProgressDeadline::new(
                    work,
                    Some(blocked.since),
                    &blocked.reason,
                ));
            }
        }
        due
    }

    fn end(&mut self) {
        self.supervise(&BTreeSet::new());
    }
}
