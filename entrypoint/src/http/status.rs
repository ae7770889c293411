//! The status of this task, written by each round and read by the control port for `/v1/status`,
//! `/v1/hello`, `/readyz` and `/livez`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::Raised;
use planner::backup::verify::plan::VerificationAges;
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::names::{CollectionName, ShardRef};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::{FORMAT, NodeDetails, NodeReport, NodeState};
use planner::repair::cluster_view::{ClusterView, Peer as PeerSeen};
use planner::repair::missing_writes::ComparedCopies;
use planner::repair::report::ClusterReport;
use serde::{Deserialize, Serialize};

use crate::backup::BackupBytes;
use crate::canary::Outcome;
use crate::http::overview::Backup;
use crate::repair::count_copies::Copies;
use crate::vitals::Vitals;

/// The body of `/v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Version of this body.
    pub format: u32,
    /// Version of the entrypoint.
    pub version: String,
    /// Our service.
    pub service: String,
    /// The cluster's id, once known.
    pub store_id: Option<StoreId>,
    /// This task.
    pub task: TaskId,
    /// Its address.
    pub address: IpAddr,
    /// Its Qdrant's URI for peers.
    pub uri: String,
    /// Its Availability Zone.
    pub zone: Option<String>,
    /// What it says of its place in the service: revision, protection, readiness.
    #[serde(rename = "said", default)]
    pub details: NodeDetails,
    /// Where it stands.
    pub phase: String,
    /// Why.
    pub reason: String,
    /// Since when it stands there.
    pub since: Timestamp,
    /// Its generation.
    pub generation: Option<GenerationId>,
    /// What it says of itself to others.
    pub state: NodeState,
    /// Data of an earlier generation was quarantined on this disk.
    #[serde(rename = "aside")]
    pub quarantined: bool,
    /// Its peer id.
    pub peer_id: Option<PeerId>,
    /// Its role in Raft, as it believes (which proves nothing).
    pub role: Option<String>,
    /// Whether it votes.
    pub is_voter: Option<bool>,
    /// Its data was found to be the cluster's.
    #[serde(default)]
    pub verified: bool,
    /// The peers that its Qdrant lists.
    pub peers: Vec<Peer>,
    /// `/readyz` answers 200.
    pub ready: bool,
    /// Why not, or since it is.
    pub ready_reason: String,
    /// What a person must look at.
    pub alarms: Vec<String>,
    /// The same with their names in the list of alarms.
    #[serde(default)]
    pub raised: Vec<Raised>,
    /// Memory, disks and the like of this task.
    #[serde(default)]
    pub vitals: Vitals,
    /// How the last canary of this task went.
    #[serde(default)]
    pub canary: Option<Outcome>,
    /// What metrics and the page tell beside that.
    #[serde(skip)]
    pub seen: Seen,
    /// Log lines lost because standard output did not take them.
    #[serde(default)]
    pub lost_log_lines: usize,
    /// Our Qdrant process.
    pub child: serde_json::Value,
    /// The controller's plan, while this task's Qdrant leads.
    #[serde(default)]
    pub plan: serde_json::Value,
    /// The shards whose copies differ while nothing changes, as the controller's comparison found.
    #[serde(default)]
    pub divergence: serde_json::Value,
    /// Those of them that differ again and again, for the alarms.
    #[serde(skip)]
    pub diverged: Vec<String>,
    /// What the copies of a shard lack, as the comparison found since the controller last looked
    /// here.
    #[serde(skip)]
    pub lacks: BTreeMap<ShardRef, ComparedCopies>,
    /// When each replicated shard's last full comparison ended; until then, when this leader first saw it.
    #[serde(skip)]
    pub compared: BTreeMap<ShardRef, Instant>,
    /// The points that this task's comparisons have read.
    #[serde(skip)]
    pub compared_points: u64,
    /// What the controller cannot mend by itself, for the alarms.
    #[serde(skip)]
    pub concerns: Vec<Raised>,
    /// The backup that this task's controller is making.
    #[serde(rename = "set", default)]
    pub backup: Option<BackupId>,
    /// What it waits for in this, or why it makes none.
    #[serde(rename = "sets", default)]
    pub backups: String,
    /// How the backups stand, while this task's Qdrant leads.
    #[serde(default)]
    pub kept: Option<BackupSummary>,
    /// What a person must know of the clock that backups go by, for the alarms.
    #[serde(skip)]
    pub backups_wrong: Option<String>,
    /// What the restore does or waits for, while this task's Qdrant leads in a generation that began with
    /// one.
    #[serde(default)]
    pub restore: String,
    /// How old the verifications of backups are, while this task's Qdrant leads.
    #[serde(rename = "proofs", default)]
    pub verifications: Option<VerificationAges>,
    /// What the next verification waits for, or why the last came to nothing.
    #[serde(rename = "proof", default)]
    pub verification: String,
    /// What a person must know of them, for the alarms.
    #[serde(rename = "proofs_wrong", skip)]
    pub verifications_wrong: Option<String>,
    /// When the controller last said what it plans.
    #[serde(skip)]
    pub planned: Option<Instant>,
    /// What a person must know of the restore, for the alarms.
    #[serde(skip)]
    pub restore_wrong: Option<String>,
    /// The collection whose copies the restore is filling: the controller leaves it alone
    /// meanwhile.
    #[serde(skip)]
    pub filling: Option<CollectionName>,
    /// The oldest Qdrant among the members, which files of a backup have to suit.
    #[serde(skip, default = "unseen")]
    pub oldest_qdrant: Observed<String>,
    /// The controller sees every shard whole.
    #[serde(rename = "whole", default)]
    pub complete: bool,
    /// The peers that answered this task in its last look.
    #[serde(default)]
    pub hears: BTreeSet<PeerId>,
    /// Since when no client reaches our Qdrant any more, when everything ends.
    #[serde(skip)]
    pub shut: Option<Instant>,
    /// The last decision record.
    pub decision: serde_json::Value,
}

fn unseen() -> Observed<String> {
    Observed::Unknown("only its own task knows it".to_owned())
}

impl Status {
    /// Of a task that has not looked at anything yet.
    pub fn starting(service: &str, task: &TaskId, address: IpAddr, uri: &str) -> Self {
        Self {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            service: service.to_owned(),
            store_id: None,
            task: task.clone(),
            address,
            uri: uri.to_owned(),
            zone: None,
            details: NodeDetails::default(),
            phase: "starting".to_owned(),
            reason: "the first round has not ended".to_owned(),
            since: Timestamp::now(),
            generation: None,
            // Until the disk was looked at it may hold anything.
            state: NodeState::HoldsData,
            quarantined: false,
            peer_id: None,
            role: None,
            is_voter: None,
            peers: Vec::new(),
            ready: false,
            ready_reason: "the first round has not ended".to_owned(),
            verified: false,
            alarms: Vec::new(),
            raised: Vec::new(),
            vitals: Default::default(),
            canary: None,
            seen: Default::default(),
            lost_log_lines: 0,
            plan: serde_json::Value::Null,
            divergence: serde_json::Value::Null,
            diverged: Vec::new(),
            compared: BTreeMap::new(),
            compared_points: 0,
            lacks: Default::default(),
            concerns: Vec::new(),
            hears: Default::default(),
            backup: None,
            backups: String::new(),
            kept: None,
            backups_wrong: None,
            restore: String::new(),
            verifications: None,
            verification: String::new(),
            verifications_wrong: None,
            planned: None,
            restore_wrong: None,
            filling: None,
            oldest_qdrant: Observed::Unknown("the first round has not ended".to_owned()),
            complete: false,
            shut: None,
            child: serde_json::Value::Null,
            decision: serde_json::Value::Null,
        }
    }

    /// How the last canary went, while this task is the one that runs them.
    pub fn latest_canary(&self) -> Option<&Outcome> {
        self.canary.as_ref().filter(|_| self.seen.cluster.is_some())
    }
}

/// What was seen last, for metrics and the page. Nothing is decided by it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// What strains this task: its disk, its memory.
    pub strained: Vec<Raised>,
    /// What our Qdrant says of consensus; `None` while it does not answer.
    pub raft: Option<Raft>,
    /// The other nodes that it lists, and whether they live; `None` while nobody looks.
    pub peers: Option<Arc<BTreeMap<PeerId, PeerSeen>>>,
    /// The whole cluster, while this task's Qdrant leads.
    pub cluster: Option<Arc<Cluster>>,
    /// How long copies have been missing, and were the last time.
    pub repair: Repair,
    /// Since when there has been something to back up, as far as this task knows.
    pub filled: Option<Instant>,
    /// How long the last heartbeat took to be written into the store.
    pub store_write: Option<Duration>,
    /// How many addresses DNS has given; `None` where it is not asked.
    pub dns: Option<Observed<usize>>,
    /// What backups have cost on this task.
    pub backup_bytes: Option<BackupBytes>,
    /// So many collections of the last restore are done, of so many.
    pub restored: Option<(usize, usize)>,
    /// Why no canary runs, since the last one.
    pub canary_rests: Option<String>,
}

impl Seen {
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

    /// Another task is the controller: what this one counted is over.
    pub fn rest(&mut self) {
        (self.repair, self.filled, self.cluster) = Default::default();
    }
}

/// What a Qdrant says of consensus.
#[derive(Clone, Debug)]
pub struct Raft {
    /// The term.
    pub term: u64,
    /// The last entry known to be committed.
    pub commit: u64,
    /// When that last moved.
    pub committed: Instant,
    /// Committed entries that are not applied yet.
    pub pending: u64,
    /// Who leads, as it believes.
    pub leader: Option<PeerId>,
    /// Listed nodes to which it could not send its last message.
    pub failing: usize,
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

/// A peer as Qdrant lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// Its id.
    pub id: PeerId,
    /// Its URI.
    pub uri: String,
}

/// The status, and when the loop of PID 1 last turned.
#[derive(Clone, Debug)]
pub struct Board {
    /// What is said.
    pub status: Status,
    /// When a round last began or ended its look.
    pub turned: Instant,
}

impl Board {
    /// PID 1's loop is alive. A round waits for DNS, store and peers, each with its deadline, and
    /// says so at its beginning and after its look: only a loop that hangs for good is red.
    pub fn is_alive(&self, patience: Duration) -> bool {
        self.turned.elapsed() < patience
    }

    /// The body of `/v1/hello`.
    pub fn report(&self) -> NodeReport {
        let status = &self.status;
        let peers = match status.state {
            NodeState::Member => status.peers.iter().map(|peer| peer.id).collect(),
            _ => Default::default(),
        };
        NodeReport {
            format: FORMAT,
            service: status.service.clone(),
            store_id: status.store_id.clone(),
            task: status.task.clone(),
            state: status.state,
            generation: status.generation.clone(),
            quarantined: status.quarantined,
            uri: status.uri.clone(),
            leads: status.state == NodeState::Member && status.role.as_deref() == Some("Leader"),
            verified: status.verified,
            peers,
            peer_id: status.peer_id,
            serves: status.is_voter.is_some() && status.details.health.fault.is_none(),
            zone: status.zone.clone(),
            hears: status.hears.clone(),
            complete: status.complete,
            backup: status.backup,
            details: NodeDetails {
                ready: status.ready,
                shut: status.shut.map(|at| {
                    let since = at.elapsed().as_millis();
                    u64::try_from(since).unwrap_or(u64::MAX)
                }),
                ..status.details.clone()
            },
        }
    }
}
