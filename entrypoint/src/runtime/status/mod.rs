//! The status of this task, written by the reconcile loop and the jobs, and read by the control port for
//! `/v1/status`, `/v1/hello`, `/readyz` and `/livez`.

mod backups;
mod canary;
mod jobs;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::Raised;
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::observed::Observed;
use planner::records::{FORMAT, NodeDetails, NodeReport, NodeState};
use planner::repair::cluster_view::Peer as PeerSeen;
use serde::{Deserialize, Serialize};

pub(crate) use self::backups::{Backup, BackupBytes, summary};
pub use self::canary::Outcome;
pub(crate) use self::canary::{Step, StepName};
pub(crate) use self::jobs::{
    BackupStatus, BackupSummary, CanaryStatus, Cluster, ComparisonStatus, ControllerStatus,
    RestoreStatus, VerificationStatus,
};
use crate::platform::vitals::Vitals;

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
    /// What metrics and the page tell beside that.
    #[serde(skip)]
    pub seen: Seen,
    /// Log lines lost because standard output did not take them.
    #[serde(default)]
    pub lost_log_lines: usize,
    /// Our Qdrant process.
    pub child: serde_json::Value,
    /// The oldest Qdrant among the members, which files of a backup have to suit.
    #[serde(skip, default = "unseen")]
    pub oldest_qdrant: Observed<String>,
    /// A member that cannot restore from another cluster's store.
    #[serde(skip)]
    pub outdated_member: Option<TaskId>,
    /// The peers that answered this task in its last look.
    #[serde(default)]
    pub hears: BTreeSet<PeerId>,
    /// Since when no client reaches our Qdrant any more, when everything ends.
    #[serde(skip)]
    pub shut: Option<Instant>,
    /// The last decision record.
    pub decision: serde_json::Value,
    #[serde(flatten)]
    pub controller: ControllerStatus,
    #[serde(flatten)]
    pub comparison: ComparisonStatus,
    #[serde(flatten)]
    pub backups: BackupStatus,
    #[serde(flatten)]
    pub restore: RestoreStatus,
    #[serde(flatten)]
    pub verification: VerificationStatus,
    #[serde(flatten)]
    pub canary: CanaryStatus,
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
            seen: Default::default(),
            lost_log_lines: 0,
            hears: Default::default(),
            oldest_qdrant: Observed::Unknown("the first round has not ended".to_owned()),
            outdated_member: None,
            shut: None,
            child: serde_json::Value::Null,
            decision: serde_json::Value::Null,
            controller: ControllerStatus::default(),
            comparison: ComparisonStatus::default(),
            backups: BackupStatus::default(),
            restore: RestoreStatus::default(),
            verification: VerificationStatus::default(),
            canary: CanaryStatus::default(),
        }
    }

    /// How the last canary went, while this task is the one that runs them.
    pub fn latest_canary(&self) -> Option<&Outcome> {
        self.canary
            .last
            .as_ref()
            .filter(|_| self.controller.cluster.is_some())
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
    /// How long the last heartbeat took to be written into the store.
    pub store_write: Option<Duration>,
    /// How many addresses DNS has given; `None` where it is not asked.
    pub dns: Option<Observed<usize>>,
    /// What backups have cost on this task.
    pub backup_bytes: Option<BackupBytes>,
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
pub(crate) struct Board {
    /// What is said.
    pub status: Status,
    /// When a round last began or ended its look.
    pub turned: Instant,
}

impl Board {
    /// PID 1's loop is alive. A round waits for DNS, store and peers, each with its deadline, and
    /// says so at its beginning and after its look: only a loop that hangs for good is red.
    pub(crate) fn is_alive(&self, patience: Duration) -> bool {
        self.turned.elapsed() < patience
    }

    /// The body of `/v1/hello`.
    pub(crate) fn report(&self) -> NodeReport {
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
            complete: status.controller.complete,
            backup: status.backups.running,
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
