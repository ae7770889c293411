//! The changes that the controller can make, and the reasons for them.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef, Zone};
use crate::records::{Admission, DrainOrder, DrainReason};

/// One change to the cluster. Each has a precondition in [`crate::repair::guard`] that is checked again just before
/// execution. Each is safe to retry, because Qdrant harmlessly rejects a change that is already applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RepairAction {
    /// Qdrant's `abort_transfer`.
    AbortTransfer {
        /// The shard being transferred.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// Qdrant's `restart_transfer`, switching from a snapshot transfer to `stream_records`.
    RestartTransferAsStream {
        /// The shard being transferred.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// Qdrant's `drop_replica`. Qdrant itself refuses to drop the last replica.
    DropReplica {
        /// The shard that loses a replica.
        shard: ShardRef,
        /// The peer that holds the replica.
        peer: PeerId,
    },
    /// Records that these shards are lost. No replica or peer changes.
    RecordLostShards {
        /// The dead peer that held the shards' last replicas.
        peer: PeerId,
        /// The lost shards.
        shards: BTreeSet<ShardRef>,
    },
    /// Removes a dead peer from Raft once it has no replicas. Never uses `force`.
    RemoveDeadPeer {
        /// The dead voter.
        peer: PeerId,
    },
    /// Removes a dead peer from Raft although Qdrant still lists replicas on it, all of which are recorded as lost.
    /// Qdrant only allows this with `force`.
    RemovePeerWithLostShards {
        /// The dead peer.
        peer: PeerId,
    },
    /// Removes the replicas that Qdrant still lists on a peer that was excluded from Raft by quorum recovery. Each
    /// shard has a healthy replica elsewhere or is recorded as lost. Qdrant only allows this as a forced peer removal.
    RemoveReplicasOutsideRaft {
        /// The former member.
        peer: PeerId,
    },
    /// Removes a dead Raft learner.
    RemoveDeadLearner {
        /// The dead learner.
        peer: PeerId,
    },
    /// Removes a live peer from Raft once it is shutting down and has no replicas left.
    RemoveStoppingPeer {
        /// The peer that is shutting down.
        peer: PeerId,
    },
    /// Qdrant's `replicate_shard`: creates a replica on another peer.
    Replicate {
        /// The shard to replicate.
        shard: ShardRef,
        /// The source peer, which has an Active replica.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// Qdrant's `move_shard`: creates a replica on the target, then drops the one on the source.
    MoveReplica {
        /// The shard to move.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// Grants a task permission to join, serve or quarantine its data, by recording it in the cluster metadata.
    Admit(Admission),
    /// Revokes a task's permission by clearing it from the cluster metadata.
    WithdrawAdmission(Admission),
    /// Records in the cluster metadata that a task's replicas must move to other tasks.
    Drain(DrainOrder),
    /// Records in the cluster metadata that a task is fully drained, so ECS may stop it.
    LetEcsStop(DrainOrder),
    /// Records in the cluster metadata that a drained task has received new replicas and needs task protection again.
    ReprotectDrainedTask(DrainOrder),
    /// Clears the drain order from the cluster metadata.
    EndDrain(DrainOrder),
    /// Raises a collection's replication factor. Qdrant only changes the setting; it creates no replicas.
    RaiseReplicationFactor {
        /// The collection to update.
        collection: CollectionName,
        /// The new replication factor.
        factor: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairReason {
    /// The source of a transfer is dead.
    SourceDead,
    /// The target of a transfer is dead.
    TargetDead,
    /// The target of a transfer is shutting down.
    TargetStopping,
    /// A snapshot transfer targets an older Qdrant version than its source.
    TargetRunsOlderQdrant,
    /// A transfer has made no progress for this long.
    TransferStalled(Duration),
    /// The peer is dead and the shard has another Active replica.
    ReplicaOnDeadPeer,
    PeerDead,
    /// Quorum recovery excluded the peer, but Qdrant still lists replicas on it.
    PeerOutsideRaft,
    /// The peers with the last replicas have been dead for `ENTRYPOINT_LOST_COPY_TIMEOUT`.
    ShardsPermanentlyLost,
    /// Only one healthy replica is left.
    OneLivingReplica,
    TooFewReplicas {
        /// Replicas that are healthy, recovering, or on a peer that may come back.
        present: usize,
        /// The desired number of replicas.
        desired: usize,
    },
    /// The replica has failed to become Active for the given duration, which is `Duration::MAX` if it is not loaded.
    ReplicaStaysInactive(Duration),
    /// The shard has an extra replica, because a replica came back after it had been replaced.
    ExtraReplica,
    Draining,
    /// The peer's task is shutting down.
    Stopping,
    /// One zone has at least two more replicas of the shard than another.
    SpreadOverZones {
        /// The zone with more replicas.
        from: Zone,
        /// The zone with fewer replicas.
        to: Zone,
    },
    /// A collection's replicas are unevenly spread. Holds its replica counts on the source and the target peer.
    BalanceCollection(u32, u32),
    /// The peers' total replica counts are uneven. Holds the counts on the source and the target peer.
    BalanceReplicaCount(u32, u32),
    /// The source peer's replicas need much more disk space than the target's.
    BalanceDiskUsage,
    /// The collection's replication factor, given here, is below the one configured for the service.
    ReplicationFactorTooLow(u32),
    /// A new peer can join safely: even if it fails, the peers that hold data or are ready still form a quorum.
    JoinKeepsQuorum {
        /// Peers that hold data or are ready.
        settled: usize,
        /// All Raft members.
        listed: usize,
    },
    /// Every shard is fully replicated, as far as the number of peers allows.
    FullyReplicated {
        /// Tasks that are ready.
        ready: usize,
    },
    /// Replicas are missing, but the controller cannot replace them now.
    ReplicatedAsFarAsPossible {
        /// Tasks that are ready.
        ready: usize,
    },
    /// The task's Qdrant cannot run with its data, and its shards have healthy replicas elsewhere. Holds the reason why
    /// it cannot run.
    QdrantCannotRunWithData(String),
    /// A task must be drained. Holds the reason.
    TaskMustDrain(DrainReason),
    DrainNoLongerNeeded,
    /// The peer is hung or unreachable, so it cannot be drained.
    PeerUnreachable,
    /// The draining task has no replicas left.
    Drained,
    /// The drained task has received new replicas.
    DrainedTaskHasReplicas,
    /// ECS has still not stopped the drained task after the given duration.
    NotStoppedByEcs(Duration),
    /// The task has used its permission to join, serve or quarantine its data.
    AdmissionUsed,
    /// The permission no longer applies to the task.
    AdmissionObsolete,
    TaskNotSeen(Duration),
    /// The task has not used its permission for the given duration, so another task gets a turn.
    AdmissionTimedOut(Duration),
}

impl RepairAction {
    /// The shard, source and target of the transfer that this action starts, if any.
    pub fn transfer_to_start(&self) -> Option<(&ShardRef, PeerId, PeerId)> {
        match self {
            Self::Replicate { shard, from, to } | Self::MoveReplica { shard, from, to } => {
                Some((shard, *from, *to))
            }
            _ => None,
        }
    }

    /// Whether the action is irreversible because it removes a replica or a peer.
    pub fn is_irreversible(&self) -> bool {
        matches!(
            self,
            Self::DropReplica { .. }
                | Self::RemoveDeadPeer { .. }
                | Self::RemovePeerWithLostShards { .. }
                | Self::RemoveReplicasOutsideRaft { .. }
                | Self::RemoveDeadLearner { .. }
                | Self::RemoveStoppingPeer { .. }
        )
    }

    /// Whether the action only updates a permission or a drain order, without changing a replica or a peer.
    pub fn is_admission_or_drain(&self) -> bool {
        matches!(
            self,
            Self::Admit(_)
                | Self::WithdrawAdmission(_)
                | Self::Drain(_)
                | Self::LetEcsStop(_)
                | Self::ReprotectDrainedTask(_)
                | Self::EndDrain(_)
        )
    }
}

impl fmt::Display for RepairAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AbortTransfer { shard, from, to } => {
                write!(f, "abort the transfer of {shard} from peer {from} to {to}")
            }
            Self::RestartTransferAsStream { shard, from, to } => {
                write!(
                    f,
                    "restart the transfer of {shard} from peer {from} to {to} with stream_records"
                )
            }
            Self::DropReplica { shard, peer } => {
                write!(f, "drop the replica of {shard} on peer {peer}")
            }
            Self::RecordLostShards { peer, shards } => {
                write!(
                    f,
                    "record the loss of shards whose last replica was on peer {peer}:"
                )?;
                shards.iter().try_for_each(|shard| write!(f, " {shard}"))
            }
            Self::RemoveDeadPeer { peer } => write!(f, "remove peer {peer}"),
            Self::RemovePeerWithLostShards { peer } => {
                write!(f, "force-remove peer {peer} and its lost replicas")
            }
            Self::RemoveReplicasOutsideRaft { peer } => {
                write!(
                    f,
                    "remove the leftover replicas of peer {peer}, which is no longer a Raft member"
                )
            }
            Self::RemoveDeadLearner { peer } => write!(f, "remove Raft learner {peer}"),
            Self::RemoveStoppingPeer { peer } => write!(f, "remove stopping peer {peer}"),
            Self::Replicate { shard, from, to } => {
                write!(f, "replicate {shard} from peer {from} to {to}")
            }
            Self::MoveReplica { shard, from, to } => {
                write!(f, "move {shard} from peer {from} to {to}")
            }
            Self::Admit(grant) => write!(f, "allow node {} to {}", grant.task.0, grant.kind),
            Self::WithdrawAdmission(grant) => {
                write!(
                    f,
                    "clear the permission for node {} to {}",
                    grant.task.0, grant.kind
                )
            }
            Self::Drain(leaving) => {
                write!(f, "drain node {}", leaving.task.0)
            }
            Self::LetEcsStop(leaving) => {
                write!(f, "allow ECS to stop task {}", leaving.task.0)
            }
            Self::ReprotectDrainedTask(leaving) => {
                write!(f, "re-enable task protection for task {}", leaving.task.0)
            }
            Self::EndDrain(leaving) => {
                write!(f, "clear the drain request for node {}", leaving.task.0)
            }
            Self::RaiseReplicationFactor { collection, factor } => {
                write!(
                    f,
                    "raise the replication factor of {collection} to {factor}"
                )
            }
        }
    }
}

impl fmt::Display for RepairReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SourceDead => f.write_str("the source node is dead"),
            Self::TargetDead => f.write_str("the target node is dead"),
            Self::TargetStopping => f.write_str("the target node is shutting down"),
            Self::TargetRunsOlderQdrant => f.write_str("the target runs an older Qdrant version than the source"),
            Self::TransferStalled(lasted) => write!(f, "no progress for {} s", lasted.as_secs()),
            Self::ReplicaOnDeadPeer => f.write_str("the node is dead and the shard has another Active replica"),
            Self::PeerDead => f.write_str("the node is dead"),
            Self::PeerOutsideRaft => f.write_str("quorum recovery excluded the node"),
            Self::ShardsPermanentlyLost => f.write_str("the node has stopped, or did not return in time"),
            Self::OneLivingReplica => f.write_str("only one healthy replica is left"),
            Self::TooFewReplicas { present, desired } => write!(f, "{present} of {desired} replicas"),
            Self::ReplicaStaysInactive(lasted) if *lasted == Duration::MAX => {
                f.write_str("the target replica is not loaded")
            }
            Self::ReplicaStaysInactive(lasted) => {
                write!(
                    f,
                    "the target replica has not become Active in {} s",
                    lasted.as_secs()
                )
            }
            Self::ExtraReplica => {
                f.write_str("an unreachable replica came back after it was replaced, so the shard has an extra one")
            }
            Self::Draining => f.write_str("the node is being drained"),
            Self::Stopping => f.write_str("the node is shutting down"),
            Self::SpreadOverZones { from, to } => {
                write!(f, "zone {from} has more replicas of the shard than zone {to}")
            }
            Self::BalanceCollection(from, to) => {
                write!(f, "rebalancing: the source has {from} replicas of the collection, the target {to}")
            }
            Self::BalanceReplicaCount(from, to) => write!(f, "rebalancing: the source has {from} replicas, the target {to}"),
            Self::BalanceDiskUsage => write!(f, "rebalancing: the source uses more disk space than the target"),
            Self::ReplicationFactorTooLow(factor) => write!(f, "currently {factor}"),
            Self::JoinKeepsQuorum { settled, listed } => {
                write!(f, "{settled} of {listed} nodes hold data or are ready")
            }
            Self::FullyReplicated { ready } => write!(f, "{ready} nodes are ready and no replica is missing"),
            Self::ReplicatedAsFarAsPossible { ready } => write!(
                f,
                "{ready} nodes are ready and the missing replicas cannot be replaced now"
            ),
            Self::QdrantCannotRunWithData(why) => write!(
                f,
                "Qdrant cannot run with this data ({why}), and all of its shards have a healthy replica elsewhere"
            ),
            Self::TaskMustDrain(why) => write!(f, "{why}"),
            Self::DrainNoLongerNeeded => f.write_str("the drain is no longer needed"),
            Self::PeerUnreachable => f.write_str("the node is unresponsive and cannot be drained"),
            Self::DrainedTaskHasReplicas => f.write_str("the drained node has received new replicas"),
            Self::Drained => f.write_str("the node has no replicas left"),
            Self::NotStoppedByEcs(lasted) => {
                write!(f, "ECS has not stopped the drained task in {} s", lasted.as_secs())
            }
            Self::AdmissionUsed => f.write_str("the node has used the permission"),
            Self::AdmissionObsolete => f.write_str("the permission no longer applies to the node"),
            Self::TaskNotSeen(lasted) => {
                write!(f, "the node has not been seen for {} s", lasted.as_secs())
            }
            Self::AdmissionTimedOut(lasted) => {
                write!(f, "the node has not used the permission in {} s", lasted.as_secs())
            }
        }
    }
}

/// An action together with its reason.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display("{action} ({reason})")]
pub struct PlannedAction {
    pub action: RepairAction,
    pub reason: RepairReason,
}
