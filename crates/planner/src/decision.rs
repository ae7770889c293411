//! The output of [`crate::decide`]: what one iteration of the reconcile loop does, and why.

mod alarm;
mod fault;
mod reason;

pub use alarm::Alarm;
pub use fault::Fault;
pub use reason::Reason;
use reason::message_with_admitted_task;

use core::fmt;
use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::ids::{GenerationId, PeerId, TaskId};
use crate::observation::LogPosition;
use crate::records::{
    Admission, ClaimMode, ClusterIdentity, NodeState, RecoveryStatus, StoppedForRecoveryClaim,
};

/// One iteration's decision. It contains at most one action; `reason` and `alarms` explain why nothing more is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub phase: Phase,
    pub action: Action,
    pub reason: Reason,
    /// Problems that need an operator's attention.
    pub alarms: Vec<Alarm>,
    /// The state that this task reports to other tasks until the next iteration.
    pub reported_state: NodeState,
    /// The generation that this task reports to other tasks.
    pub generation: Option<GenerationId>,
    /// Qdrant must be suspended, because its peer may have been removed without its knowledge.
    pub suspend_qdrant: bool,
    /// Whether to renew the lease of this task's claim with the next heartbeat.
    pub renew_claim_lease: bool,
    /// Make a probe write to check whether Raft still commits.
    pub make_probe_write: bool,
    /// Find the end of this generation's write log, which is at least this task's position.
    pub read_log_after: Option<LogPosition>,
    /// The store is newer than this task's data, and so than any that it has quarantined before. The task does not report
    /// that quarantine, which would keep the others from restoring the store.
    pub hides_quarantine: bool,
    /// Whether the load balancer may send traffic to this task.
    pub ready: Result<(), NotReady>,
    /// Whether to report to other tasks that no Raft write has committed on this node for the loss timeout.
    pub quorum_lost: bool,
    /// The last known commit index, to report to other tasks.
    pub commit_index: Option<u64>,
    /// The recovery details to report while this task's data is not being served.
    pub recovery_status: RecoveryStatus,
}

/// A task's lifecycle phase.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Discovering other tasks and checking whether it may bootstrap a cluster.
    #[display("discovering")]
    Discovering,
    /// Waiting for another task, or for missing information.
    #[display("waiting")]
    Waiting,
    /// Bootstrapping a generation that it has claimed.
    #[display("founding")]
    Bootstrapping,
    /// Joining a formed generation.
    #[display("joining")]
    Joining,
    #[display("member")]
    Member,
    /// Forming a new generation with the other survivors of a quorum loss, keeping its data.
    #[display("regrouping")]
    RecoveringQuorum,
    /// Qdrant is stopped because the cluster continues without this node.
    #[display("fenced")]
    Fenced,
    #[display("blocked")]
    NeedsOperator,
}

/// An action for the entrypoint to execute. Every action is idempotent. Destructive actions carry the precondition
/// to recheck just before execution (see [`crate::destruction`]).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Do nothing in this iteration.
    Wait,
    /// Claim the next generation for a new, empty cluster: record the claim on disk (stage `Founding`) with a new
    /// token, then create the store identity and the claim in the store.
    ClaimBootstrap {
        /// The generation number to claim.
        number: u64,
        /// The formed generation that the new one follows.
        previous: Option<GenerationId>,
        /// Whether the new cluster starts empty (`Found`) or from the backups (`Restore`).
        mode: ClaimMode,
    },
    /// Claim a generation for quorum recovery: record the claim on disk with a new token, then create it in the store.
    ClaimQuorumRecovery {
        /// The generation number to claim.
        number: u64,
        /// The generation that lost its quorum.
        previous: GenerationId,
        /// The peers that keep their data, including this one.
        survivors: BTreeMap<PeerId, TaskId>,
        /// The unreachable peers.
        missing: BTreeSet<PeerId>,
        /// The last commit index known to this node.
        commit: u64,
        /// The survivors whose data may be stale, because they were stopped while others accepted writes.
        behind: BTreeSet<PeerId>,
    },
    /// Retry writing the store identity and the claim recorded on disk, because they are missing from the store.
    RetryClaimWrite,
    /// Record the outcome `abandoned` for an open claim.
    AbandonClaim {
        /// The claimed generation number.
        number: u64,
        /// A human-readable reason.
        why: String,
    },
    /// Record the outcome `formed` for this task's claim.
    RecordGenerationFormed,
    /// Record on disk that this task is a full member of this generation.
    RecordMembership(ClusterIdentity),
    /// Start Qdrant as the first peer of the generation that this task has claimed.
    StartBootstrap,
    /// Mark the disk as joining this generation, and start Qdrant with the member at `via` as its bootstrap peer.
    StartJoiner {
        /// The generation, as read from the peer's cluster metadata.
        formed: ClusterIdentity,
        /// The address of the member to join through.
        via: IpAddr,
        /// The peer's URI for `--bootstrap`.
        uri: String,
    },
    /// Start Qdrant as an existing member, with the data and Raft state on this disk.
    StartMember,
    /// Record on disk that this peer has left the old generation, and start Qdrant with `--reinit` as the only voter
    /// of the claimed one.
    ReinitAsSoleVoter,
    /// Record on disk that Qdrant is stopped for a quorum recovery led by another task, then stop it immediately.
    StopForQuorumRecovery(StoppedForRecoveryClaim),
    /// Remove a failed quorum recovery claim from the disk. Only valid if the Raft state was not reset.
    ClearFailedRecoveryClaim,
    /// Mark the disk as rejoining, and start Qdrant with `--reinit` and the member at `via` as its bootstrap peer. This
    /// keeps the data and resets the Raft state.
    StartRejoin {
        /// The generation, as read from the peer's cluster metadata.
        formed: ClusterIdentity,
        /// The address of the member to rejoin through.
        via: IpAddr,
        /// The peer's URI for `--bootstrap`.
        uri: String,
    },
    /// Complete a rejoin: drop the local replicas that a member in `settled` also holds, because they may have missed
    /// writes, then record on disk that this task is a full member.
    FinishRejoin {
        /// The generation that was rejoined.
        formed: ClusterIdentity,
        /// The stable members whose replicas are at least as recent as the local ones.
        settled: BTreeSet<PeerId>,
    },
    /// Write the cluster identity to the cluster metadata and wait for the commit.
    PublishClusterIdentity(ClusterIdentity),
    /// Clear the on-disk `restore` flag, because the restore has finished.
    ClearRestoreFlag,
    /// Rewrite the store identity and this generation's claim and outcome in a store that has lost them.
    RecreateStoreRecords(ClusterIdentity),
    /// Kill Qdrant with SIGKILL, because it must stop serving immediately.
    KillQdrant,
    /// Make Qdrant replace its view of the cluster with a Raft snapshot from the leader.
    RequestRaftSnapshot,
    /// Delete Qdrant's files and the record of their generation (the data label) from the disk.
    DeleteLocalData(DiscardReason),
    /// Quarantine Qdrant's files and remove the record of their generation (the data label).
    Quarantine(QuarantineReason),
}

/// Why data is quarantined. Quarantine deletes nothing, but the task starts over as an empty node.
#[derive(Clone, Debug, Display, PartialEq, Eq, Hash)]
pub enum QuarantineReason {
    /// A newer generation has replaced the one that this disk's data belongs to.
    #[display("generation {newer} supersedes it")]
    GenerationSuperseded {
        /// The generation that replaced this disk's.
        newer: GenerationId,
    },
    /// This peer was removed, and every shard is fully replicated without it.
    #[display("the leader at {leader} reports that the cluster is complete without it")]
    PeerRemoved {
        /// The address of the leader that reports the cluster as fully replicated without this peer.
        leader: IpAddr,
    },
    /// Qdrant cannot run with the data, and the controller permits the quarantine.
    #[display("the leader at {leader} permits it")]
    PermittedByController {
        /// The address of the leader whose cluster metadata holds the permission.
        leader: IpAddr,
    },
}

/// Why a disk is wiped.
#[derive(Clone, Debug, Display, PartialEq, Eq, Hash)]
pub enum DiscardReason {
    /// The claim was abandoned, so no data on this disk was ever served.
    #[display("the claim to generation {generation} was abandoned")]
    ClaimAbandoned {
        /// The abandoned claim.
        generation: GenerationId,
    },
    /// Another task claimed the same generation number first.
    #[display("the claim to generation {generation} lost to another")]
    LostClaimRace {
        /// The generation that this task tried to claim.
        generation: GenerationId,
    },
    /// The disk holds no collections, and its Qdrant must not run again.
    #[display("the disk holds no collections")]
    NoCollections,
}

/// Why the load balancer gets a 503.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NotReady {
    NotMember,
    /// Qdrant's own `/readyz` has not returned 200 yet.
    QdrantNotReady,
    /// Qdrant has a fault, or its replica states are not yet confirmed to match the leader's.
    HealthUnconfirmed,
    /// Qdrant is a Raft learner, not a voter yet.
    Learner,
    /// The controller lets new members become ready one at a time, and has not admitted this one yet.
    NotAdmitted(Option<Admission>),
    BelowInitialSize {
        /// The number of reachable members, including this task.
        members: usize,
        /// The number of members required.
        desired: usize,
    },
    /// The generation started with a restore that is not known to have finished.
    Restoring,
    /// Qdrant is hung, and the controller confirms that ECS can replace this task without data loss.
    QdrantHung,
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMember => f.write_str("this node is not a member of the cluster"),
            Self::QdrantNotReady => f.write_str("Qdrant on this node is not ready"),
            Self::HealthUnconfirmed => f.write_str(
                "this node has not yet confirmed that its Qdrant is healthy and has the same replica states as the \
                 leader",
            ),
            Self::Learner => f.write_str("Qdrant on this node is not a Raft voter yet"),
            Self::NotAdmitted(grant) => {
                f.write_str("this node is waiting for the leader's permission to serve")?;
                message_with_admitted_task(f, grant.as_ref())
            }
            Self::BelowInitialSize { members, desired } => {
                write!(f, "the cluster is still forming: it has {members} of {desired} members")
            }
            Self::QdrantHung => f.write_str(
                "Qdrant on this node is hung, and all its shards have replicas on other nodes",
            ),
            Self::Restoring => f.write_str(
                "restoring: the backups are not yet fully restored into this cluster",
            ),
        }
    }
}
