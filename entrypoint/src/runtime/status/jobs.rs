//! The parts of the status that the jobs write, one per job. All are flattened into `/v1/status`, under their released
//! field names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use planner::alarms::ActiveAlarm;
use planner::backup::scheduler::PinnedLoss;
use planner::names::{CollectionName, ShardRef};
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use planner::verify::plan::VerificationRecency;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Backup, Outcome};
use crate::config::RepairMode;
use crate::runtime::cluster::ClusterAtPlanning;

/// How the controller's latest attempt to plan has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Planning {
    /// This task is not the leader, or has only just become it.
    #[default]
    NotTried,
    /// Holds the error.
    ClusterUnreadable(String),
    Planned(RepairMode),
}

/// The part of the status that the controller writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ControllerStatus {
    /// The body of `/v1/plan`.
    #[serde(default)]
    pub plan: Value,
    /// What the verdict needs of that plan.
    #[serde(skip)]
    pub planning: Planning,
    /// Whether every shard has all its replicas.
    #[serde(rename = "whole", default)]
    pub is_fully_replicated: bool,
    /// Alarms for problems that the controller cannot repair.
    #[serde(skip)]
    pub alarms: Vec<ActiveAlarm>,
    /// The latest view of the cluster; `None` while this task is not the leader or cannot observe the cluster.
    #[serde(skip)]
    pub cluster: Option<Arc<ClusterAtPlanning>>,
    #[serde(skip)]
    pub under_replication: UnderReplication,
    /// When this task first saw that the cluster has shards to back up.
    #[serde(skip)]
    pub has_shards_since: Option<Instant>,
}

impl ControllerStatus {
    /// Records the controller's latest view; `None` if it could not observe the cluster.
    pub fn record_view(&mut self, cluster: Option<Arc<ClusterAtPlanning>>) {
        // A view in which some collections could not be read updates neither `repair` nor `filled`.
        if let Some(observed) = cluster.as_deref()
            && observed.report.is_collection_list_known
            && observed.report.unreadable_collections.is_empty()
        {
            self.under_replication
                .observe(observed.replica_counts.under_replicated == 0);
            self.has_shards_since = match observed.report.shards {
                0 => None,
                _ => self.has_shards_since.or_else(|| Some(Instant::now())),
            };
        }
        self.cluster = cluster;
    }
}

/// The part of the status that the clock and content comparisons of replicas write.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ComparisonStatus {
    /// The shards whose replicas differ.
    #[serde(default)]
    #[serde(rename = "divergence")]
    pub differing_shards_json: Value,
    /// The shards whose replicas differed in repeated comparisons. These shards raise an alarm.
    #[serde(skip)]
    pub confirmed_diverged_shards: Vec<String>,
    /// When each replicated shard was last fully compared or, if it never was, when this leader first saw the shard.
    #[serde(skip)]
    pub last_compared_at: BTreeMap<ShardRef, Instant>,
    /// The number of points that this task has read to compare replicas.
    #[serde(skip)]
    pub compared_points: u64,
}

/// The part of the status that the backup scheduler and the final backup write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BackupStatus {
    /// The backup in progress. The node report announces it, so that the other tasks take part.
    #[serde(rename = "set", default)]
    #[schema(value_type = Option<String>)]
    pub running: Option<BackupId>,
    /// What the running backup is waiting for, or why no backup is running.
    #[serde(rename = "sets", default)]
    pub wait_reason: String,
    /// The backups in the store.
    #[serde(default)]
    #[serde(rename = "kept")]
    pub summary: Option<BackupSummary>,
    /// A text of the `backups_need_attention` alarm for each cause, in the form `headline: details`.
    #[serde(skip)]
    pub alarms: Vec<String>,
    /// What a recovery has lost, if that is not acknowledged.
    #[serde(skip)]
    pub loss: Option<PinnedLoss>,
    /// Whether the scheduler has looked for such a loss in this term.
    #[serde(skip)]
    pub has_read_pins: bool,
    /// The number of scheduled backups that were missed, over all of this task's terms as leader.
    #[serde(skip)]
    pub missed_scheduled_backups: u64,
}

/// The part of the status about the write log.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct WriteLogStatus {
    /// On the leader: a recovery from the store would have every write that was acknowledged before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub recoverable_until: Option<Utc>,
    /// When and how this task's last test restore from the write log failed, if it did.
    #[serde(skip)]
    pub failed_test: Option<(Instant, String)>,
    /// When this task last found a damaged object in the log, and which.
    #[serde(skip)]
    pub damage: Option<(Instant, String)>,
}

/// The part of the status that the restore job writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RestoreStatus {
    /// What the restore is doing or waiting for; empty if no restore is running.
    #[serde(rename = "restore", default)]
    pub activity: String,
    /// The text of the `restore_fails` alarm.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The numbers of restored and total collections in the last restore.
    #[serde(skip)]
    pub restored_and_total_collections: Option<(usize, usize)>,
    /// The running restore is that of lost shards.
    #[serde(skip)]
    pub is_of_lost_shards: bool,
    /// The backup that such a restore has pinned, until the scheduler has read the pin and raised its alarm.
    #[serde(skip)]
    pub unread_pin: Option<BackupId>,
    /// The names that were closed to clients at the last step of a restore.
    #[serde(skip)]
    pub closed_names: BTreeSet<CollectionName>,
    /// The loaded and the estimated total bytes of the running restore, over all replicas.
    #[serde(skip)]
    pub loaded_and_total_bytes: Option<(u64, u64)>,
    /// Why disaster recovery is waiting for an operator's decision, if it is.
    #[serde(skip)]
    pub operator_wait_reason: Option<String>,
}

/// The part of the status that the scheduler of backup verifications writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct VerificationStatus {
    /// The time since backups were last verified.
    #[serde(rename = "proofs", default)]
    #[schema(value_type = Option<Object>)]
    pub time_since_verified: Option<VerificationRecency>,
    /// What the next backup verification is waiting for, or why the last verification had no result.
    #[serde(rename = "proof", default)]
    pub wait_reason: String,
    /// The text of the `verification_fails` alarm.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The messages that backup verification contributes to the `backups_need_attention` alarm.
    #[serde(skip)]
    pub backup_alarm_messages: Vec<String>,
}

/// The part of the status that the canary writes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CanaryStatus {
    /// The result of this task's last canary run.
    #[serde(rename = "canary", default)]
    pub last: Option<Outcome>,
    /// Why the canary is being skipped, if it is.
    #[serde(skip)]
    pub skip_reason: Option<String>,
}

/// Tracks how long the cluster is under-replicated.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnderReplication {
    /// When the current period of under-replication began, if there is one.
    pub since: Option<Instant>,
    pub previous_duration: Option<Duration>,
}

impl UnderReplication {
    /// Records whether every shard currently has all its replicas.
    pub fn observe(&mut self, complete: bool) {
        match (complete, self.since) {
            (false, None) => self.since = Some(Instant::now()),
            (true, Some(since)) => {
                self.previous_duration = Some(since.elapsed());
                self.since = None;
            }
            _ => {}
        }
    }
}

/// The backups in the store, as the backup scheduler last saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BackupSummary {
    /// The newest backup in which every collection is complete.
    #[serde(rename = "newest")]
    #[schema(value_type = Option<String>)]
    pub newest_complete: Option<BackupId>,
    /// The number of scheduled backups that were missed since this task started.
    #[serde(rename = "missed")]
    pub missed_scheduled_backups: u64,
    /// Every backup in the store.
    #[serde(default)]
    pub all: Vec<Backup>,
}
