//! The status of this task, written by the reconcile loop and the jobs, and read by the control port for
//! `/v1/status`, `/v1/hello`, `/readyz` and `/livez`.

mod backups;
mod canary;
mod jobs;
mod known_alarms;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use planner::alarms::ActiveAlarm;
use planner::cluster::view::Peer as PeerSeen;
use planner::ids::{GenerationId, PeerId, StoreId, TaskId};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::{FORMAT, NodeDetails, NodeReport, NodeState};
use qdrant_api::Role;
use serde::{Deserialize, Serialize};

pub(crate) use self::backups::{Backup, BackupBytes, summary};
pub(crate) use self::canary::Outcome;
pub(crate) use self::canary::{Step, StepName};
pub(crate) use self::jobs::{
    BackupStatus, BackupSummary, CanaryStatus, ComparisonStatus, ControllerStatus, Planning,
    RestoreStatus, VerificationStatus, WriteLogStatus,
};
use crate::platform::vitals::{LoadHistory, Vitals};
use crate::runtime::signals::InterJobSignals;

/// The body of `/v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Status {
    /// The format version of this body.
    pub format: u32,
    /// Version of the entrypoint.
    pub version: String,
    /// The name of the ECS service.
    pub service: String,
    /// The cluster's id, once known.
    #[schema(value_type = Option<String>)]
    pub store_id: Option<StoreId>,
    #[schema(value_type = String)]
    pub task: TaskId,
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The URI at which peers reach the local Qdrant.
    pub uri: String,
    /// The task's Availability Zone.
    pub zone: Option<String>,
    /// Details for the node report, such as revision, task protection and readiness.
    #[serde(rename = "said", default)]
    #[schema(value_type = Object)]
    pub details: NodeDetails,
    /// The lifecycle phase, such as `joining` or `stopping`.
    pub phase: String,
    #[serde(rename = "reason")]
    pub phase_reason: String,
    #[serde(rename = "since")]
    #[schema(value_type = String)]
    pub phase_since: Timestamp,
    /// The cluster generation that the task belongs to.
    #[schema(value_type = Option<Object>)]
    pub generation: Option<GenerationId>,
    /// The state that the task reports to other tasks.
    #[schema(value_type = String)]
    pub state: NodeState,
    /// Data of an earlier generation was quarantined on this disk.
    #[serde(rename = "aside")]
    pub has_quarantined_data: bool,
    /// The node report omits that data.
    #[serde(skip)]
    pub hides_quarantine: bool,
    /// The local Qdrant's Raft peer id.
    #[schema(value_type = Option<u64>)]
    pub peer_id: Option<PeerId>,
    /// The Raft role that the local Qdrant reports. It can be outdated, for example during a partition.
    #[serde(rename = "role")]
    #[schema(value_type = Option<String>)]
    pub raft_role: Option<Role>,
    /// Whether the local Qdrant is a Raft voter; `None` while it does not respond.
    pub is_voter: Option<bool>,
    /// The local data is verified to belong to the current cluster.
    #[serde(default)]
    #[serde(rename = "verified")]
    pub is_membership_verified: bool,
    /// The peers that the local Qdrant lists.
    pub peers: Vec<Peer>,
    /// Whether `/readyz` returns 200.
    pub ready: bool,
    /// Why the task is not ready, or `ready`.
    pub ready_reason: String,
    /// The texts of the active alarms.
    #[serde(rename = "alarms")]
    pub alarm_texts: Vec<String>,
    /// The `name` and `text` of each active alarm.
    #[serde(rename = "raised", deserialize_with = "known_alarms::deserialize")]
    #[schema(value_type = Vec<Object>)]
    pub active_alarms: Vec<ActiveAlarm>,
    /// The task's memory, disk and other resource usage.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub vitals: Vitals,
    /// Further observations for the metrics and the status page.
    #[serde(skip)]
    pub observations: Observations,
    /// The number of log lines that were dropped because standard output was blocked.
    #[serde(default)]
    pub lost_log_lines: usize,
    /// The state of the Qdrant process.
    #[serde(rename = "child")]
    pub qdrant_process: serde_json::Value,
    /// The oldest Qdrant version among the members. Backup files must be compatible with that version.
    #[serde(skip, default = "unseen")]
    pub oldest_qdrant_version: Observed<String>,
    /// The peers that responded to this task's last probe.
    #[serde(default)]
    #[serde(rename = "hears")]
    #[schema(value_type = Vec<u64>)]
    pub reachable_peers: BTreeSet<PeerId>,
    /// When Qdrant was closed to clients for the final backup.
    #[serde(skip)]
    pub closed_to_clients_at: Option<Instant>,
    /// The reconcile loop's latest decision and the observations behind it, as JSON.
    pub decision: serde_json::Value,
    #[serde(flatten)]
    pub controller: ControllerStatus,
    #[serde(flatten)]
    pub comparison: ComparisonStatus,
    #[serde(flatten)]
    pub backups: BackupStatus,
    #[serde(flatten)]
    pub write_log: WriteLogStatus,
    #[serde(flatten)]
    pub restore: RestoreStatus,
    #[serde(flatten)]
    pub verification: VerificationStatus,
    #[serde(flatten)]
    pub canary: CanaryStatus,
}

fn unseen() -> Observed<String> {
    Observed::Unknown("not included in a remote node's status".to_owned())
}

impl Status {
    /// The time of the newest state that the store can give, as the leader knows it.
    pub(crate) fn recoverable_until(&self) -> Option<planner::time::Utc> {
        let newest = self.backups.summary.as_ref()?.newest_complete;
        (newest.map(|it| it.time())).max(self.write_log.recoverable_until)
    }

    /// Raft's commit index in the last iteration of the reconcile loop.
    pub(crate) fn commit_index(&self) -> Option<u64> {
        self.observations.raft.as_ref().map(|it| it.commit_index)
    }

    /// The process id of Qdrant, if it is running.
    pub(crate) fn qdrant_pid(&self) -> Option<u64> {
        self.qdrant_process.get("pid")?.as_u64()
    }

    /// The status before the first iteration of the reconcile loop.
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
            phase_reason: "the node is still starting".to_owned(),
            phase_since: Timestamp::now(),
            generation: None,
            // Assume that the disk holds data until it has been inspected.
            state: NodeState::HoldsData,
            has_quarantined_data: false,
            hides_quarantine: false,
            peer_id: None,
            raft_role: None,
            is_voter: None,
            peers: Vec::new(),
            ready: false,
            ready_reason: "the node is still starting".to_owned(),
            is_membership_verified: false,
            alarm_texts: Vec::new(),
            active_alarms: Vec::new(),
            vitals: Default::default(),
            observations: Default::default(),
            lost_log_lines: 0,
            reachable_peers: Default::default(),
            oldest_qdrant_version: Observed::Unknown("the node is still starting".to_owned()),
            closed_to_clients_at: None,
            qdrant_process: serde_json::Value::Null,
            decision: serde_json::Value::Null,
            controller: ControllerStatus::default(),
            comparison: ComparisonStatus::default(),
            backups: BackupStatus::default(),
            write_log: WriteLogStatus::default(),
            restore: RestoreStatus::default(),
            verification: VerificationStatus::default(),
            canary: CanaryStatus::default(),
        }
    }

    /// The result of the last canary run, if this task is currently the controller.
    pub fn latest_canary(&self) -> Option<&Outcome> {
        self.canary
            .last
            .as_ref()
            .filter(|_| self.controller.cluster.is_some())
    }
}

/// The latest observations, for the control port.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The task has been admitted to serve, and is unready only because its Qdrant cannot.
    pub is_admitted_but_cannot_serve: bool,
    /// The node reports of the service's other tasks, at confirmed addresses.
    pub other_node_reports: Arc<BTreeMap<IpAddr, NodeReport>>,
    /// The highest formed generation in the store, if it is known.
    pub highest_formed_generation: Option<GenerationId>,
    /// What that generation may lack, if it began with a quorum recovery.
    pub past_recovery: Option<String>,
    /// When this task last knew of a generation that was being restored from the store.
    pub restoring_at: Option<Instant>,
    /// Whether backups are switched on.
    pub makes_backups: bool,
    /// Alarms about this task's resources, such as disk and memory.
    pub resource_alarms: Vec<ActiveAlarm>,
    pub optimizer_alarm: Option<ActiveAlarm>,
    pub load: LoadHistory,
    /// Clients are competing for the task's CPU.
    pub is_busy_with_clients: bool,
    /// The local Qdrant's Raft status; `None` while it does not respond.
    pub raft: Option<Raft>,
    /// The other peers and their liveness; `None` while the local Qdrant cannot list them.
    pub peers: Option<Arc<BTreeMap<PeerId, PeerSeen>>>,
    /// The latency of the last heartbeat write to the store.
    pub heartbeat_write_latency: Option<Duration>,
    /// The number of addresses in the last DNS answer; `None` if DNS discovery is not configured.
    pub dns_address_count: Option<Observed<usize>>,
    /// The bytes that this task has read and stored for backups.
    pub backup_bytes: Option<BackupBytes>,
}

/// The Raft status that a Qdrant node reports.
#[derive(Clone, Debug)]
pub struct Raft {
    pub term: u64,
    pub commit_index: u64,
    pub commit_index_changed_at: Instant,
    /// The number of committed entries that are not applied yet.
    pub unapplied_entries: u64,
    /// The Raft leader according to this node.
    pub leader: Option<PeerId>,
    /// The number of current peers to which the last Raft message could not be sent.
    pub peers_with_send_failures: usize,
}

/// A peer as Qdrant lists it.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Peer {
    #[schema(value_type = u64)]
    pub id: PeerId,
    pub uri: String,
}

/// What the reconcile loop, the jobs and the control port share.
#[derive(Clone, Debug)]
pub(crate) struct SharedState {
    pub status: Status,
    pub signals: InterJobSignals,
    /// When an iteration of the reconcile loop last started, or finished collecting its observations.
    pub last_loop_progress_at: Instant,
}

impl SharedState {
    /// Whether the reconcile loop has made progress within `limit`. Its calls to DNS, the store and peers all have
    /// deadlines, so this is false only if the loop itself is stuck.
    pub(crate) fn is_reconcile_loop_alive(&self, limit: Duration) -> bool {
        self.last_loop_progress_at.elapsed() < limit
    }

    /// Sets the signal together with what is shown.
    pub(crate) fn set_fully_replicated(&mut self, is_fully_replicated: bool) {
        self.signals.controller.is_fully_replicated = is_fully_replicated;
        self.status.controller.is_fully_replicated = is_fully_replicated;
    }

    /// Sets the signal together with what is shown.
    pub(crate) fn set_running_backup(&mut self, backup: Option<BackupId>) {
        self.signals.backup.is_running = backup.is_some();
        self.status.backups.running = backup;
    }
}

impl Status {
    /// The body of `/v1/hello`.
    pub(crate) fn node_report(&self) -> NodeReport {
        let raft_peers = match self.state {
            NodeState::Member => self.peers.iter().map(|peer| peer.id).collect(),
            _ => Default::default(),
        };
        let is_leader = self.state == NodeState::Member && self.raft_role == Some(Role::Leader);
        NodeReport {
            format: FORMAT,
            service: self.service.clone(),
            store_id: self.store_id.clone(),
            task: self.task.clone(),
            state: self.state,
            generation: self.generation.clone(),
            has_quarantined_data: self.has_quarantined_data && !self.hides_quarantine,
            peer_uri: self.uri.clone(),
            is_leader,
            is_membership_verified: self.is_membership_verified,
            raft_peers,
            peer_id: self.peer_id,
            is_serving: self.is_voter.is_some() && self.details.health.not_serving_reason.is_none(),
            zone: self.zone.clone(),
            reachable_peers: self.reachable_peers.clone(),
            is_fully_replicated: self.controller.is_fully_replicated,
            running_backup: self.backups.running,
            details: NodeDetails {
                is_admitted_to_serve: self.ready
                    || (self.observations.is_admitted_but_cannot_serve
                        && !self.details.is_stopping),
                closed_to_clients_for_ms: self.closed_to_clients_at.map(|at| {
                    let since = at.elapsed().as_millis();
                    u64::try_from(since).unwrap_or(u64::MAX)
                }),
                verdict: is_leader.then(|| self.own_verdict(None).state),
                ..self.details.clone()
            },
        }
    }
}
