//! What the leader's jobs tell each other. Unlike the status, signals are never shown or sent.
//!
//! Each signal belongs to one job, which resets it when its term ends. The reconcile loop and the final backup use the
//! setters of `SharedState`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use planner::cluster::missing_writes::ReplicaComparisonResult;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardRef};
use planner::records::write_log::Millis;
use planner::time::Utc;
use tokio::time::Instant;

use super::cluster::ClusterAtPlanning;
use super::operations::Turn;
use super::uploads::Uploads;

#[derive(Clone, Debug, Default)]
pub(crate) struct InterJobSignals {
    pub controller: ControllerSignals,
    pub backup: BackupSignals,
    /// The replicas that the latest backup of all collections has read.
    pub backup_sources: Arc<BTreeMap<ShardRef, PeerId>>,
    pub restore: RestoreSignals,
    pub verification: VerificationSignals,
    /// Since when the write log has needed a new backup as its base.
    pub write_log_needs_backup_since: Option<Utc>,
    /// The time up to which the store has each shard's writes.
    pub write_log_reach: Arc<BTreeMap<ShardRef, Millis>>,
    pub comparisons: ComparisonResultQueue,
    /// Shared with the control port, and never reset.
    pub turn: Turn,
    /// Likewise.
    pub uploads: Uploads,
}

impl InterJobSignals {
    /// Adds what Qdrant cannot report. Call it just before a decision, because a signal can be newer than the view.
    pub(crate) fn annotate_view(&self, view: &mut ClusterView) {
        view.service.backup_sources = Arc::clone(&self.backup_sources);
        view.service.log_reach = Arc::clone(&self.write_log_reach);
        for name in &self.restore.loading_collections {
            view.flag_collection_restoring(name);
        }
    }
}

/// The controller's latest repair plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControllerSignals {
    pub planned_at: Option<Instant>,
    /// A plan exists and contains no actions.
    pub is_idle: bool,
    /// Replicas are compared only while this holds.
    pub is_fully_replicated: bool,
    /// `None` while the controller cannot observe the cluster.
    pub cluster: Option<Arc<ClusterAtPlanning>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct BackupSignals {
    /// No verification starts meanwhile.
    pub is_running: bool,
    /// It runs, and has not stalled.
    pub is_advancing: bool,
    /// The controller must postpone optional moves, because a backup is being planned or is advancing.
    pub postpones_optional_moves: bool,
    /// The last iteration has found no backup to begin or to follow.
    pub is_idle: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RestoreSignals {
    /// The collections whose replicas are being loaded. They are neither repaired nor compared meanwhile.
    pub loading_collections: BTreeSet<CollectionName>,
    /// A large collection has yet to be restored. Otherwise the controller does not rebalance during disaster recovery.
    pub allows_rebalancing: bool,
    /// Clients wait for an undo backup, or soon will. Until this time the scheduler polls often.
    pub hurries_backups_until: Option<Instant>,
    /// When the last lost shard was restored. No backup since the loss is complete, so one follows at once.
    pub shards_restored_at: Option<Utc>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct VerificationSignals {
    /// The missing or corrupt restic pack files whose affected backups have been identified. Pruning is postponed while
    /// any other pack file may be damaged.
    pub assessed_damaged_packs: BTreeSet<String>,
}

/// The results of replica comparisons that the controller has yet to record.
#[derive(Clone, Debug, Default)]
pub(crate) struct ComparisonResultQueue(BTreeMap<ShardRef, ReplicaComparisonResult>);

impl ComparisonResultQueue {
    pub(crate) fn push(&mut self, shard: &ShardRef, replicas: ReplicaComparisonResult) {
        if !replicas.is_empty() {
            self.0.entry(shard.clone()).or_default().extend(replicas);
        }
    }

    /// Withdraws the results that found a replica of this shard complete.
    pub(crate) fn withdraw_equal_results(&mut self, shard: &ShardRef) {
        if let Some(queued) = self.0.get_mut(shard) {
            queued.retain(|_, mark| mark.is_some());
        }
    }

    pub(crate) fn drain(&mut self) -> BTreeMap<ShardRef, ReplicaComparisonResult> {
        std::mem::take(&mut self.0)
    }
}
