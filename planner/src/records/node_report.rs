//! The node report, with which a task answers others, and its heartbeat in the store.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::backup::verify::plan::VerificationReport;
use crate::ids::{GenerationId, PeerId, StoreId, TaskId, Token};
use crate::names::ShardRef;
use crate::records::backup::ids::BackupId;

/// What ECS wants of the service, as its API says.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WantedService {
    /// `family:revision` of the primary deployment. Compared by equality, never by number.
    pub revision: String,
    /// The desired count.
    pub tasks: u32,
    /// A task of the wanted revision is missing, ECS is starting none, and its `maximumPercent` leaves
    /// no room for one beside the tasks that run: one of them has to end first.
    #[serde(default)]
    pub full: bool,
    /// Absent where the task role may not call `DescribeTasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployments: Option<Deployments>,
}

/// The ids of two deployments of the service. They can differ although their revisions are the same.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deployments {
    /// The one that ECS rolls out.
    pub primary: String,
    /// The one that launched the task.
    pub own: String,
}

/// How task scale-in protection stands for one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protection {
    /// ECS has confirmed it and it has not expired.
    Held,
    /// Not asked for, or given back.
    Off,
    /// Asked for, and refused or not answered.
    Refused,
    /// Refused again and again because protected tasks block a deployment.
    Blocked,
}

/// What a task says of itself and of its place in the service, in its node report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeDetails {
    /// `family:revision` of its task definition.
    #[serde(default)]
    pub revision: Option<String>,
    /// The release of its Qdrant, such as `1.19.0`. Tasks of earlier images do not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qdrant: Option<String>,
    /// It takes shards into the backup repository, and restores them from there. Tasks of earlier images do not.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub repository: bool,
    /// It can restore from another cluster's store. Tasks of earlier images cannot.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub other_stores: bool,
    /// Its Qdrant can call peers with TLS and peers without.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub mixes_tls: bool,
    /// Its Qdrant has the write fence (patch 0005). Tasks of earlier images do not say it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub write_fence: bool,
    /// The bytes of backups that it has served since it started, by which the leader follows a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served: Option<u64>,
    /// When ECS created it, in milliseconds since 1970 by the clock of ECS, not of the task.
    #[serde(default)]
    pub created: Option<u64>,
    /// How many tasks its configuration wants.
    #[serde(default)]
    pub size: Option<u32>,
    /// What the ECS API told it lately.
    #[serde(default)]
    pub wanted: Option<WantedService>,
    /// So many tasks are wanted, as the ECS API told it, which does not say of which revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undecided: Option<u32>,
    /// The load balancer may send it traffic.
    #[serde(default)]
    pub ready: bool,
    /// How its task protection stands; `None` where there is none.
    #[serde(default)]
    pub protection: Option<Protection>,
    /// A signal has asked it to stop.
    #[serde(default)]
    pub ending: bool,
    /// It is being stopped, and clients that still have its address are answered for a moment more. A Qdrant that
    /// was taken out of Raft answers them with errors, so it stays in for so long. Earlier images do not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lingers: Option<bool>,
    /// It leads, and this task, whose Qdrant hangs, may say that it is not ready: nothing would be lost with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready: Option<TaskId>,
    /// For so many milliseconds no client has reached its Qdrant, and none will: what it acknowledged is all
    /// that it ever does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shut: Option<u64>,
    /// The last Raft entry that its Qdrant knows to be committed.
    #[serde(default)]
    pub commit: Option<u64>,
    /// Nothing that it wrote has committed for the loss time-out.
    #[serde(default)]
    pub quorum_lost: bool,
    /// Why its data does not serve, and what it waits for.
    #[serde(rename = "plight", default)]
    pub recovery: RecoveryStatus,
    /// What it does to verify backups.
    #[serde(rename = "proof", default)]
    pub verification: VerificationReport,
    /// How much room it has, and its alarms: for people.
    #[serde(rename = "strain", default)]
    pub resources: NodeResources,
    /// What it has found by inspecting its own Qdrant. Tasks of earlier images do not report it.
    #[serde(default, skip_serializing_if = "NodeHealth::is_empty")]
    pub health: NodeHealth,
}

/// What a task has found by inspecting its own Qdrant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Why Qdrant does not serve although it answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// Its view of the replica states.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
    /// Its replicas that Raft lists as Active and that Qdrant could not load.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unloaded: BTreeSet<ShardRef>,
}

impl NodeHealth {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One node's view of the states of all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// The commit index at which it was read; `None` if entries were applied meanwhile.
    pub commit: Option<u64>,
    /// A hash of every collection, shard, peer and state.
    pub digest: String,
}

/// What a task says of its room, in bytes, and of its alarms. Nothing is decided by it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeResources {
    /// The size of its disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_size: Option<u64>,
    /// What is free of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free: Option<u64>,
    /// The memory that it may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<u64>,
    /// What it uses of it that belongs to no file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_used: Option<u64>,
    /// The names of its alarms. Text, because a newer task may have others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<String>,
}

/// What a task with data says that cannot go on by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecoveryStatus {
    /// Its Qdrant cannot run with what is on its disk, for this reason: it asks for the permission
    /// to quarantine it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_run: Option<String>,
    /// Were it its turn to claim the next generation for the survivors, it could not, for this reason
    /// of its own: others may go before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_claim: Option<String>,
    /// Raft was begun anew here for a claim that came to nothing: it has no vote in its generation
    /// any more, and its data has not changed since.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub begun: bool,
    /// Its Raft state is damaged, or its address has changed: Qdrant starts there only after a quorum
    /// has recorded that, so it cannot be part of the quorum.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub cannot_vote: bool,
    /// It has claimed this generation for these survivors, as it has read in the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<RecoveryClaim>,
    /// Its Qdrant is stopped for this claim and stays so until it is decided.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rests_for: Option<Token>,
}

/// A claim by quorum recovery, in the word of its claimant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecoveryClaim {
    /// The generation that is claimed.
    pub claim: GenerationId,
    /// The formed one that it follows.
    pub previous: GenerationId,
    /// Who goes on.
    #[serde(deserialize_with = "by_peer")]
    pub survivors: BTreeMap<PeerId, TaskId>,
}

/// What a task says of itself, in `members/<task>.json` and in `/v1/hello`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// No Qdrant data of any generation here.
    Empty,
    /// Holds a claim that is not formed.
    Claiming,
    /// Is trying to join a formed generation and has not been in it yet.
    Joining,
    /// Belongs to a formed generation.
    Member,
    /// Belonged to a generation that cannot commit any more, and holds no collection.
    Stuck,
    /// Holds data and does not run it (fenced, blocked, waiting).
    HoldsData,
}

/// `members/<task>.json`, overwritten by its own task at every heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberRecord {
    /// Format of this record.
    pub format: u32,
    /// Counts up with every write.
    #[serde(rename = "beat")]
    pub heartbeat: u64,
    /// What the task is.
    pub state: NodeState,
    /// The task's address: where `/v1/hello` and Qdrant are asked.
    pub address: IpAddr,
    /// The generation that the task belongs to or joins.
    pub generation: Option<GenerationId>,
    /// Data was quarantined on this disk, so the task is not empty for the rule of total loss.
    #[serde(rename = "aside")]
    pub quarantined: bool,
    /// The peer id of its Qdrant, when it has one.
    pub peer_id: Option<PeerId>,
    /// The Availability Zone.
    pub zone: Option<String>,
    /// `family:revision` of the task definition.
    pub revision: Option<String>,
}

/// The answer of `GET /v1/hello`: who lives at an address.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeReport {
    /// Format of this record.
    pub format: u32,
    /// The service that the task belongs to.
    pub service: String,
    /// The store that the task sees, when it can be read and has been used.
    pub store_id: Option<StoreId>,
    /// The task.
    pub task: TaskId,
    /// What it is.
    pub state: NodeState,
    /// Its generation.
    pub generation: Option<GenerationId>,
    /// Data was quarantined on its disk.
    #[serde(rename = "aside", default)]
    pub quarantined: bool,
    /// Where its Qdrant listens for peers.
    pub uri: String,
    /// Its Qdrant believes that it leads. Proves nothing (docs/qdrant.md), but a join through a leader
    /// that lives is answered, and one without a leader costs ten seconds.
    #[serde(default)]
    pub leads: bool,
    /// It has found its data to be the cluster's. Whoever slept as well is no witness.
    #[serde(default)]
    pub verified: bool,
    /// The peers that its Qdrant lists; empty unless a member.
    #[serde(default)]
    pub peers: BTreeSet<PeerId>,
    /// The peer on its disk.
    #[serde(default)]
    pub peer_id: Option<PeerId>,
    /// Its Qdrant answered in the last iteration and has no fault.
    #[serde(default)]
    pub serves: bool,
    /// Its Availability Zone.
    #[serde(default)]
    pub zone: Option<String>,
    /// The peers that answered it in its last look.
    #[serde(default)]
    pub hears: BTreeSet<PeerId>,
    /// It leads, and every shard of every collection has all wanted copies on peers that answer.
    #[serde(rename = "whole", default)]
    pub complete: bool,
    /// It leads, and its controller is making this backup.
    #[serde(rename = "set", default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// What it says of its place in the service.
    #[serde(flatten)]
    pub details: NodeDetails,
}

/// Keys of JSON are text, and below a flattened field serde does not read them as numbers by itself.
fn by_peer<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<PeerId, TaskId>, D::Error> {
    let by_text = BTreeMap::<String, TaskId>::deserialize(from)?.into_iter();
    let by_peer = by_text.map(|(peer, task)| peer.parse().map(|peer| (PeerId(peer), task)));
    by_peer
        .collect::<Result<_, _>>()
        .map_err(serde::de::Error::custom)
}
