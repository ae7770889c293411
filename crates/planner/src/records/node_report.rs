//! The node report that a task returns to other tasks, and its heartbeat record in the store.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use crate::names::ShardRef;
use crate::records::backup::ids::BackupId;
use crate::records::verification::VerificationReport;
use crate::records::{Image, RescueStatus};

/// The desired state of the service, according to the ECS API.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DesiredServiceState {
    /// `family:revision` of the primary deployment. Revisions are only compared for equality, never ordered by number.
    pub revision: String,
    /// The desired count.
    #[serde(rename = "tasks")]
    pub task_count: u32,
    /// A task of the desired revision is missing, but ECS is not starting one because `maximumPercent` leaves no room.
    /// A running task must stop first.
    #[serde(default)]
    #[serde(rename = "full")]
    pub is_blocked_by_maximum_percent: bool,
    /// ECS stops no task for failed health checks: the grace period is unlimited, and there is no deployment or surplus.
    #[serde(skip)]
    pub keeps_unready_tasks: bool,
    /// The ids of the primary ECS deployment and of this task's deployment; `None` if the task role is not allowed to
    /// call `DescribeTasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployments: Option<EcsDeploymentIds>,
}

/// The ids of the primary deployment and of the task's own deployment. They can differ even if the revisions are equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EcsDeploymentIds {
    /// The deployment that ECS is rolling out.
    pub primary: String,
    /// The deployment that launched this task.
    pub own: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScaleInProtectionState {
    /// ECS has confirmed the protection, and it has not expired.
    #[serde(rename = "held")]
    Active,
    /// Protection was not requested, or has been released.
    Off,
    /// Protection was requested, but ECS refused or did not respond.
    #[serde(rename = "refused")]
    RequestFailed,
    /// ECS has repeatedly refused protection because protected tasks block a deployment.
    #[serde(rename = "blocked")]
    DeploymentBlocked,
}

/// If tasks report different stages, the later one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStage {
    /// No member can be reached, and they do not count as lost yet.
    AwaitingLostMembers,
    /// Too few members are left for Raft to commit.
    AwaitingQuorum,
    RecoveringQuorum,
    /// A new generation is being formed and restored from the store.
    Restoring,
    /// A stage of a later release.
    #[serde(other)]
    Unknown,
}

/// An upload that has not run into any of its task's deadlines, and therefore makes progress or waits its turn.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunningUpload {
    pub backup: BackupId,
    pub shard: ShardRef,
}

/// The part of a node report that describes the task's capabilities and its state within the ECS service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeDetails {
    /// `family:revision` of the task definition.
    #[serde(default)]
    pub revision: Option<String>,
    /// The task's Qdrant version, such as `1.19.0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "qdrant")]
    pub qdrant_version: Option<String>,
    #[serde(flatten)]
    pub image: Image,
    /// A write log that reaches this time, in Unix milliseconds by the task's clock, lacks at most its last seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_due: Option<u64>,
    /// Why writes fail for a lack of members, and when the recovery begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// How far the recovery from a loss of members is, as far as this task can tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_stage: Option<RecoveryStage>,
    /// The task's Qdrant can connect to both TLS and plaintext peers.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[serde(rename = "mixes_tls")]
    pub supports_mixed_tls_peers: bool,
    /// How often the task has restarted its Qdrant after an exit, which may have damaged its replicas.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "restarts")]
    pub qdrant_restarts: u64,
    /// The bytes of backup data served since the task started. The leader uses it to track a restore's progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "served")]
    pub backup_bytes_served: Option<u64>,
    /// The task is reading this replica for a backup, or waiting for its turn to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_upload: Option<RunningUpload>,
    /// When ECS created the task, in Unix milliseconds on the ECS clock.
    #[serde(default)]
    #[serde(rename = "created")]
    pub task_created_unix_ms: Option<u64>,
    /// The cluster size (number of tasks) in this task's configuration.
    #[serde(default)]
    #[serde(rename = "size")]
    pub configured_cluster_size: Option<u32>,
    /// The service's desired state from the task's latest ECS API call.
    #[serde(default)]
    #[serde(rename = "wanted")]
    pub desired_service: Option<DesiredServiceState>,
    /// The desired count, if the ECS API response did not identify the desired revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "undecided")]
    pub desired_count_without_revision: Option<u32>,
    /// The task has been admitted to serve. This stays set while only its Qdrant keeps it from serving.
    #[serde(default)]
    #[serde(rename = "ready")]
    pub is_admitted_to_serve: bool,
    /// The state of the task's scale-in protection; `None` if protection is not in use.
    #[serde(default)]
    #[serde(rename = "protection")]
    pub scale_in_protection: Option<ScaleInProtectionState>,
    /// The task has received a stop signal.
    #[serde(default)]
    #[serde(rename = "ending")]
    pub is_stopping: bool,
    /// An operator has ordered the task to be replaced. The controller drains it, and it then stops.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub wants_replacement: bool,
    /// Set by the leader: its verdict on the cluster, which the other tasks export as their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<crate::records::verdict::State>,
    /// The task is stopping but briefly keeps serving clients that still have its address. It stays in Raft meanwhile,
    /// because a removed Qdrant returns errors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "lingers")]
    pub is_serving_while_stopping: Option<bool>,
    /// Set by the leader: the task with a hung Qdrant that is allowed to report unready, because replacing it loses no
    /// data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "unready")]
    pub hung_task_allowed_unready: Option<TaskId>,
    /// How long the task's Qdrant has been closed to clients, in milliseconds. It will acknowledge no further writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "shut")]
    pub closed_to_clients_for_ms: Option<u64>,
    /// The Raft commit index of the task's Qdrant.
    #[serde(default)]
    #[serde(rename = "commit")]
    pub commit_index: Option<u64>,
    /// Whether the task's probe writes have failed to commit until the missing peers count as lost.
    #[serde(default)]
    pub quorum_lost: bool,
    /// Why the task's data is not being served, and what the task is waiting for.
    #[serde(rename = "plight", default)]
    pub recovery: RecoveryStatus,
    /// The task's backup verification activity.
    #[serde(rename = "proof", default)]
    pub verification: VerificationReport,
    /// The task's disk and memory usage and its alarms.
    #[serde(rename = "strain", default)]
    pub resources: NodeResources,
    /// The result of the task's inspection of its own Qdrant.
    #[serde(default, skip_serializing_if = "NodeHealth::is_empty")]
    pub health: NodeHealth,
    /// What an operator needs to know if Qdrant cannot run.
    #[serde(default, skip_serializing_if = "RescueStatus::is_empty")]
    pub rescue: RescueStatus,
}

/// The results of a task's health checks on its own Qdrant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Why Qdrant is not serving even though it responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "fault")]
    pub not_serving_reason: Option<String>,
    /// Qdrant's view of the states of all replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
    /// The local replicas that Raft lists as Active but that Qdrant could not load.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[serde(rename = "unloaded")]
    pub replicas_failed_to_load: BTreeSet<ShardRef>,
}

impl NodeHealth {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One node's view of the states of all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// The Raft commit index at which the replica states were read; `None` if entries were applied during the read.
    #[serde(rename = "commit")]
    pub commit_index: Option<u64>,
    /// A hash of the collection, shard, peer and state of every replica.
    pub digest: String,
}

/// A task's disk and memory usage, in bytes, and its alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeResources {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_size: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<u64>,
    /// The memory in use that is not backed by files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used: Option<u64>,
    /// The task is so loaded that its clients are affected, so it takes part in fewer replica moves.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[serde(rename = "busy")]
    pub is_overloaded: bool,
    /// The names of the active alarms. They are strings because a newer image may define other alarms.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<String>,
}

impl NodeResources {
    /// The disk's usage, if it is measured.
    pub fn disk(&self) -> Option<Usage> {
        let (total_bytes, free) = self.disk_size.zip(self.disk_free)?;
        let used_bytes = total_bytes.saturating_sub(free);
        Some(Usage {
            used_bytes,
            total_bytes,
        })
    }
}

pub(super) fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

/// The status of a task that holds data but cannot proceed on its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecoveryStatus {
    /// Why Qdrant cannot run with the data on this disk. Setting it requests permission to quarantine the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cannot_run")]
    pub qdrant_cannot_run_reason: Option<String>,
    /// A local reason why this task cannot start quorum recovery, so that another surviving peer may go first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cannot_claim")]
    pub cannot_claim_reason: Option<String>,
    /// The task reset its Raft state for a claim that failed. It can no longer vote in its generation, and its data has
    /// not changed since.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    #[serde(rename = "begun")]
    pub raft_was_reset: bool,
    /// The task cannot help to form a quorum, because its Raft state is damaged, its Qdrant must not run, or its address
    /// has changed. Qdrant starts at a new address only after a quorum has recorded the change.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub cannot_vote: bool,
    /// The task has begun to rejoin with its data, and cannot commit: it is no running voter, or its probe write fails.
    /// The members may list its peer already, but it still has replicas of the previous generation.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub rejoins_without_commits: bool,
    /// The task's own open quorum recovery claim, as read back from the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "claims")]
    pub open_claim: Option<RecoveryClaim>,
    /// The quorum recovery claim that caused the task to stop its Qdrant. Qdrant stays stopped until the claim succeeds
    /// or fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "rests_for")]
    pub stopped_for_recovery_claim: Option<Token>,
}

/// A quorum recovery claim, as reported by its claimant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecoveryClaim {
    #[serde(rename = "claim")]
    pub claimed_generation: GenerationId,
    /// The formed generation that precedes the claimed one.
    #[serde(rename = "previous")]
    pub previous_generation: GenerationId,
    /// The peers that keep their data, with their tasks.
    #[serde(deserialize_with = "by_peer")]
    pub survivors: BTreeMap<PeerId, TaskId>,
}

/// A task's self-reported state, in `members/<task>.json` and in `/v1/hello`.
#[derive(
    Clone,
    Copy,
    Debug,
    derive_more::Display,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The task holds no Qdrant data of any generation.
    #[display("empty")]
    Empty,
    /// The task has claimed a generation that is not formed yet.
    #[display("claiming")]
    Claiming,
    /// The task is joining a formed generation for the first time.
    #[display("joining")]
    Joining,
    /// The task belongs to a formed generation.
    #[display("a member")]
    Member,
    /// The task's generation can no longer commit, and the task holds no collections, or older ones than the store.
    #[display("stuck")]
    Stuck,
    /// The task holds data but is not serving it, because it is fenced, blocked or waiting.
    #[display("holding data that it does not serve")]
    HoldsData,
}

/// `members/<task>.json`, overwritten by its own task at every heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatRecord {
    pub format: u32,
    /// A counter that the task increments with every heartbeat.
    #[serde(rename = "beat")]
    pub counter: u64,
    /// The task's self-reported state.
    pub state: NodeState,
    /// The address at which the task serves `/v1/hello` and Qdrant's API.
    pub address: IpAddr,
    /// The generation that the task belongs to or is joining.
    pub generation: Option<GenerationId>,
    /// The disk holds quarantined data, so the task does not count as empty for the total-loss rule (R7).
    #[serde(rename = "aside")]
    pub has_quarantined_data: bool,
    /// The peer id of the task's Qdrant, if it has one.
    pub peer_id: Option<PeerId>,
    /// The voters in the task's Raft state. A heartbeat that a release before 0.5.0 has left in the store may lack them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub voters: BTreeSet<PeerId>,
    /// The index of the last Raft entry that the task's Qdrant has applied, if it has a Raft state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_index: Option<u64>,
    /// The Availability Zone.
    pub zone: Option<String>,
    /// `family:revision` of the task definition.
    pub revision: Option<String>,
}

/// The response to `GET /v1/hello`, which identifies the task at an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeReport {
    pub format: u32,
    /// The service that the task belongs to.
    pub service: String,
    /// The id of the store that the task uses; `None` if the store is unreadable or has no identity yet.
    pub store_id: Option<StoreId>,
    /// The id of the reporting task.
    pub task: TaskId,
    /// The task's self-reported state.
    pub state: NodeState,
    /// The generation that the task belongs to or is joining.
    pub generation: Option<GenerationId>,
    #[serde(rename = "aside", default)]
    pub has_quarantined_data: bool,
    /// The URI at which the task's Qdrant listens for peers.
    #[serde(rename = "uri")]
    pub peer_uri: String,
    /// The task's Qdrant considers itself the leader. This proves nothing (conformance.rs), but a join through a live
    /// leader succeeds, whereas a join without a leader blocks for ten seconds.
    #[serde(default)]
    #[serde(rename = "leads")]
    pub is_leader: bool,
    /// The task has confirmed that its data belongs to the current cluster (R6). Only then can other tasks rely on it
    /// to confirm theirs.
    #[serde(default)]
    #[serde(rename = "verified")]
    pub is_membership_verified: bool,
    /// The peers in the task's Raft configuration; empty unless it is a member.
    #[serde(default)]
    #[serde(rename = "peers")]
    pub raft_peers: BTreeSet<PeerId>,
    /// The peer id on the task's disk.
    #[serde(default)]
    pub peer_id: Option<PeerId>,
    /// The task's Qdrant responded in the last iteration and has no fault.
    #[serde(default)]
    #[serde(rename = "serves")]
    pub is_serving: bool,
    /// The task's Availability Zone.
    #[serde(default)]
    pub zone: Option<String>,
    /// The peers that responded to the task's latest probes.
    #[serde(default)]
    #[serde(rename = "hears")]
    pub reachable_peers: BTreeSet<PeerId>,
    /// Set by the leader: every shard is fully replicated on reachable peers.
    #[serde(rename = "whole", default)]
    pub is_fully_replicated: bool,
    /// Set by the leader: the backup that is in progress.
    #[serde(rename = "set", default, skip_serializing_if = "Option::is_none")]
    pub running_backup: Option<BackupId>,
    /// The task's capabilities and its state within the ECS service.
    #[serde(flatten)]
    pub details: NodeDetails,
}

/// Deserializes a map keyed by peer id. JSON keys are strings, and serde does not parse them as numbers inside a
/// flattened field.
fn by_peer<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<PeerId, TaskId>, D::Error> {
    let by_text = BTreeMap::<String, TaskId>::deserialize(from)?.into_iter();
    let by_peer = by_text.map(|(peer, task)| peer.parse().map(|peer| (PeerId(peer), task)));
    by_peer
        .collect::<Result<_, _>>()
        .map_err(serde::de::Error::custom)
}

/// The usage and total size of a disk or of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub used_bytes: u64,
    pub total_bytes: u64,
}

impl Usage {
    /// The fraction in use; 0 if the size is zero.
    pub fn used_fraction(self) -> f64 {
        match self.total_bytes {
            0 => 0.0,
            size => self.used_bytes as f64 / size as f64,
        }
    }

    pub fn free_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.used_bytes)
    }
}
