//! The part of the status that each job writes. All are flattened into `/v1/status`, under their released names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::Raised;
use planner::backup::verify::plan::VerificationAges;
use planner::names::{CollectionName, ShardRef};
use planner::records::backup::ids::BackupId;
use planner::repair::cluster_view::ClusterView;
use planner::repair::missing_writes::ComparedReplicas;
use planner::repair::report::ClusterReport;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Backup, Outcome};
use crate::runtime::cluster::count_copies::ReplicaCounts;

/// Written by the controller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ControllerStatus {
    /// The body of `/v1/plan`.
    #[serde(default)]
    pub plan: Value,
    /// When the plan was made.
    #[serde(skip)]
    pub planned: Option<Instant>,
    /// A plan exists and contains no actions.
    #[serde(skip)]
    pub idle: bool,
    /// Every shard has all its replicas.
    #[serde(rename = "whole", default)]
    pub complete: bool,
    /// Alarms for problems that the controller cannot repair.
    #[serde(skip)]
    pub concerns: Vec<Raised>,
    /// `None` while this task is not the leader, or cannot observe the cluster.
    #[serde(skip)]
    pub cluster: Option<Arc<Cluster>>,
    #[serde(skip)]
    pub repair: Repair,
    /// When this task first saw that the cluster has shards to back up.
    #[serde(skip)]
    pub filled: Option<Instant>,
}

impl ControllerStatus {
    /// Records the controller's latest view; `None` if it could not observe the cluster.
    pub fn record_view(&mut self, cluster: Option<Arc<Cluster>>) {
        // An incomplete view neither starts nor stops the timers.
        if let Some(observed) = cluster.as_deref()
            && observed.report.collections_read
            && observed.report.unread.is_empty()
        {
            self.repair.observe(observed.replicas.short == 0);
            self.filled = match observed.report.shards {
                0 => None,
                _ => self.filled.or_else(|| Some(Instant::now())),
            };
        }
        self.cluster = cluster;
    }
}

/// Written by the jobs that compare replicas by clocks and by content.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ComparisonStatus {
    /// The shards whose replicas differ.
    #[serde(default)]
    pub divergence: Value,
    /// The shards that differed in repeated comparisons, which raises an alarm.
    #[serde(skip)]
    pub diverged: Vec<String>,
    /// Findings that the controller has not consumed yet.
    #[serde(skip)]
    pub lacks: BTreeMap<ShardRef, ComparedReplicas>,
    /// When each replicated shard's last full comparison ended; until then, when this leader first saw it.
    #[serde(skip)]
    pub compared: BTreeMap<ShardRef, Instant>,
    /// The number of points that this task's comparisons have read.
    #[serde(skip)]
    pub compared_points: u64,
}

/// Written by the backup scheduler, and by a final backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The backup in progress. The node report announces it, so that the other tasks take part.
    #[serde(rename = "set", default)]
    pub running: Option<BackupId>,
    /// What the running backup is waiting for, or why no backup is running.
    #[serde(rename = "sets", default)]
    pub waits: String,
    /// The backups in the store.
    #[serde(default)]
    pub kept: Option<BackupSummary>,
    /// The text of the `backups_need_attention` alarm.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The number of scheduled backups that were missed, over all of this task's terms as leader.
    #[serde(skip)]
    pub missed: u64,
}

/// Written by the restore job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// What the restore is doing or waiting for; empty if no restore is running.
    #[serde(rename = "restore", default)]
    pub activity: String,
    /// The text of the `restore_fails` alarm.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// Repair does not modify these collections while their replicas are being loaded.
    #[serde(skip)]
    pub filling: BTreeSet<CollectionName>,
    /// The numbers of restored and total collections in the last restore.
    #[serde(skip)]
    pub progress: Option<(usize, usize)>,
}

/// Written by the scheduler of backup verifications.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VerificationStatus {
    /// The time since the last verifications.
    #[serde(rename = "proofs", default)]
    pub ages: Option<VerificationAges>,
    /// What the next verification waits for, or why the last one had no result.
    #[serde(rename = "proof", default)]
    pub waits: String,
    /// The text of the `verification_fails` alarm.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The verifier's texts for the `backups_need_attention` alarm.
    #[serde(skip)]
    pub attention: Vec<String>,
    /// The suspect restic packs for which every backup has been verified again. Retention waits for any other suspect
    /// pack.
    #[serde(skip)]
    pub checked_packs: std::collections::BTreeSet<String>,
}

/// Written by the canary.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CanaryStatus {
    /// The result of this task's last canary run.
    #[serde(rename = "canary", default)]
    pub last: Option<Outcome>,
    /// Why the canary has not run since then.
    #[serde(skip)]
    pub rests: Option<String>,
}

/// The controller's latest view of the cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// All collections, shards and replicas.
    pub view: ClusterView,
    /// Summary counts derived from `view`.
    pub report: ClusterReport,
    /// The numbers of active and desired replicas.
    pub replicas: ReplicaCounts,
    /// When the view was read.
    pub at: Timestamp,
}

/// Tracks how long the cluster is under-replicated.
#[derive(Clone, Copy, Debug, Default)]
pub struct Repair {
    /// When the current period of under-replication began, if there is one.
    pub since: Option<Instant>,
    /// The duration of the previous period.
    pub last: Option<Duration>,
}

impl Repair {
    /// Records whether every shard currently has all its replicas.
    pub fn observe(&mut self, complete: bool) {
        match (complete, self.since) {
            (false, None) => self.since = Some(Instant::now()),
            (true, Some(since)) => {
                self.last = Some(since.elapsed());
                self.since = None;
            }
            _ => {}
        }
    }
}

/// The backups in the store, as the backup scheduler last saw them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The newest backup in which every collection is complete.
    pub newest: Option<BackupId>,
    /// The number of scheduled backups that were missed since this task started.
    pub missed: u64,
    /// Every backup in the store.
    #[serde(default)]
    pub all: Vec<Backup>,
}
