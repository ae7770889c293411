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
use planner::repair::missing_writes::ComparedCopies;
use planner::repair::report::ClusterReport;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Backup, Outcome};
use crate::runtime::cluster::count_copies::Copies;

/// Written by the controller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ControllerStatus {
    /// The body of `/v1/plan`.
    #[serde(default)]
    pub plan: Value,
    /// When the plan was made.
    #[serde(skip)]
    pub planned: Option<Instant>,
    /// There is a plan, and it has no action.
    #[serde(skip)]
    pub idle: bool,
    /// Every shard has all its replicas.
    #[serde(rename = "whole", default)]
    pub complete: bool,
    /// What the controller cannot repair by itself.
    #[serde(skip)]
    pub concerns: Vec<Raised>,
    /// `None` while this task does not lead, or cannot observe the cluster.
    #[serde(skip)]
    pub cluster: Option<Arc<Cluster>>,
    /// How long replicas have been missing, and were the last time.
    #[serde(skip)]
    pub repair: Repair,
    /// Since when there has been something to back up, as far as this task knows.
    #[serde(skip)]
    pub filled: Option<Instant>,
}

impl ControllerStatus {
    /// Takes in what the controller saw; `None` when it could not look.
    pub fn look(&mut self, cluster: Option<Arc<Cluster>>) {
        // What could not be read is neither missing nor back.
        if let Some(there) = cluster.as_deref()
            && there.report.collections_read
            && there.report.unread.is_empty()
        {
            self.repair.observe(there.copies.short == 0);
            self.filled = match there.report.shards {
                0 => None,
                _ => self.filled.or_else(|| Some(Instant::now())),
            };
        }
        self.cluster = cluster;
    }
}

/// Written by the comparisons of clocks and of content.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ComparisonStatus {
    /// The shards whose replicas differ.
    #[serde(default)]
    pub divergence: Value,
    /// Those that differ repeatedly, for the alarms.
    #[serde(skip)]
    pub diverged: Vec<String>,
    /// Findings that the controller has not taken yet.
    #[serde(skip)]
    pub lacks: BTreeMap<ShardRef, ComparedCopies>,
    /// When each replicated shard's last full comparison ended; until then, when this leader first saw it.
    #[serde(skip)]
    pub compared: BTreeMap<ShardRef, Instant>,
    /// The points that this task's comparisons have read.
    #[serde(skip)]
    pub compared_points: u64,
}

/// Written by the backup scheduler, and by a final backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The node report tells the other tasks to take part in it.
    #[serde(rename = "set", default)]
    pub running: Option<BackupId>,
    /// What the running backup waits for, or why there is none.
    #[serde(rename = "sets", default)]
    pub waits: String,
    /// The backups in the store.
    #[serde(default)]
    pub kept: Option<BackupSummary>,
    /// The text of `backups_need_attention`.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The scheduled times that passed without a backup, over all terms of this task.
    #[serde(skip)]
    pub missed: u64,
}

/// Written by the restore job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// What the restore does or waits for; empty without one.
    #[serde(rename = "restore", default)]
    pub activity: String,
    /// The text of `restore_fails`.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// The controller leaves these collections alone while their replicas are filled.
    #[serde(skip)]
    pub filling: BTreeSet<CollectionName>,
    /// Restored and all collections of the last restore.
    #[serde(skip)]
    pub progress: Option<(usize, usize)>,
}

/// Written by the scheduler of backup verifications.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VerificationStatus {
    /// How old the verifications are.
    #[serde(rename = "proofs", default)]
    pub ages: Option<VerificationAges>,
    /// What the next verification waits for, or why the last one had no result.
    #[serde(rename = "proof", default)]
    pub waits: String,
    /// The text of `verification_fails`.
    #[serde(skip)]
    pub alarm: Option<String>,
    /// Its texts of `backups_need_attention`.
    #[serde(skip)]
    pub attention: Vec<String>,
    /// The doubted packs for which every backup has been read again. Retention waits for any other.
    #[serde(skip)]
    pub checked_packs: std::collections::BTreeSet<String>,
}

/// Written by the canary.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CanaryStatus {
    /// The last canary that this task ran.
    #[serde(rename = "canary", default)]
    pub last: Option<Outcome>,
    /// Why no canary has run since.
    #[serde(skip)]
    pub rests: Option<String>,
}

/// The cluster as the controller saw it last.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// All collections, shards and copies.
    pub view: ClusterView,
    /// The same in figures.
    pub report: ClusterReport,
    /// How many copies there are, of how many.
    pub copies: Copies,
    /// When.
    pub at: Timestamp,
}

/// Since when copies are missing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Repair {
    /// Since when, while some are.
    pub since: Option<Instant>,
    /// For how long they were, the last time.
    pub last: Option<Duration>,
}

impl Repair {
    /// Takes in whether every shard has all its copies now.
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

/// How the backups in the store stand, as the controller that makes them saw them last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The newest in which every collection is complete.
    pub newest: Option<BackupId>,
    /// The scheduled times that passed without a backup since this task started.
    pub missed: u64,
    /// All that there are.
    #[serde(default)]
    pub all: Vec<Backup>,
}
