//! The reasons why a repair action is not allowed now.

use core::fmt;
use core::time::Duration;

use crate::cluster::liveness::DeathUnconfirmedReason;
use crate::cluster::view::Transfer;
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardRef, Zone};
use crate::records::Admission;
use crate::release::NeedsPatches;
use crate::repair::shortage::CapacityShortage;

/// Why an action is not allowed now. This is not an error: the next iteration checks again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The controller is paused.
    Paused {
        /// The operator or job that requested the pause.
        owner: String,
        /// The reason given for the pause.
        reason: String,
    },
    RaftNotCommitting,
    RaftCommitStatusUnknown(String),
    /// The peer status is too old for an irreversible action.
    PeerStatusTooOld(Duration),
    OutvotingNeedsPatches(NeedsPatches),
    /// A collection could not be read; `None` means the collection list.
    CollectionUnreadable(Option<CollectionName>, String),
    /// The collection is being restored or resharded.
    CollectionBusy(CollectionName),
    /// The action would interfere with a transfer in progress.
    TransferInProgress {
        /// The shard being transferred.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// The peer is not a Raft member.
    NoSuchPeer(PeerId),
    StillInRaft(PeerId),
    /// The shard, replica or transfer no longer exists.
    NotFound,
    PeerAlive(PeerId),
    /// The peer's entrypoint still responds.
    PeerHungNotDead(PeerId),
    /// The peer is unreachable but not confirmed dead.
    PeerNotConfirmedDead(PeerId, DeathUnconfirmedReason),
    /// No Active replica would remain on a live peer.
    LastReplica(ShardRef),
    /// Another replica is Active on a peer that may come back.
    ReplicaMayReturn(ShardRef, PeerId),
    WouldUnderReplicate(ShardRef),
    /// Comparisons have not yet found the shard's replicas identical.
    ReplicasNotConfirmedEqual(ShardRef),
    /// No majority of independent replicas disagrees with this peer's replica on a point.
    NotOutvoted(PeerId),
    /// A value on this peer's replica is not saved in the store.
    PointNotSavedInStore(PeerId),
    /// A backup is running and may need the replica.
    BackingUp,
    /// The peer still holds this many replicas.
    HoldsReplicas(PeerId, usize),
    PeerUnavailableOrLeaving(PeerId),
    /// A required waiting period has not ended.
    TooSoon {
        /// The remaining wait.
        left: Duration,
    },
    /// A shard that was lost with the peer is not recorded as lost yet.
    LossNotRecorded(ShardRef),
    /// Too few live voters would remain.
    TooFewVoters,
    /// The action is for a voter and the peer is a learner, or vice versa.
    WrongRaftRole(PeerId),
    NotDraining(PeerId),
    NotStopping(PeerId),
    /// The peer is shutting down but still serves clients.
    StillServingClients(PeerId),
    /// The source peer is not alive or has no Active replica.
    SourceUnusable(PeerId),
    /// The source replica is missing data that another replica has.
    SourceMissingData(PeerId),
    /// The target is not a live voter, is leaving the cluster, or already holds the shard.
    TargetIneligible(PeerId),
    /// The target's free disk space or memory would fall below its reserve.
    TargetLacksCapacity(PeerId),
    /// The replicas of this peer do not fit on the peers that remain.
    RemainingPeersLackCapacity(PeerId, CapacityShortage),
    /// An optional move cannot be checked against the target's disk, because the shard is not measured.
    ShardSizeUnknown(ShardRef),
    /// The shard has missing or unhealthy replicas, which must be repaired first.
    ShardNeedsRepairFirst(ShardRef),
    /// The move would worsen the spread across zones; `None` if a zone is unknown.
    WorsensZoneSpread(Option<Zone>),
    /// The transfer needs no abort or restart: both peers are alive and it is making progress.
    TransferHealthy,
    /// The replication factor is already at least the requested one.
    ReplicationFactorReached,
    /// The controller cannot read its admission and drain orders from the cluster metadata.
    AdmissionAndDrainUnreadable(String),
    /// Another permission is outstanding, and only one is granted at a time.
    AdmissionOutstanding(Admission),
    OtherTaskDraining(TaskId),
    NoReasonToDrain,
    /// The task is not a peer, or its peer is dead.
    NotAMember(TaskId),
    /// The service cannot spare a task.
    TasksNotReady {
        ready: usize,
        desired: usize,
    },
    TooFewTasksWouldRemain,
    /// The replica's current peer has ECS task protection, and no possible target does.
    TargetsLackTaskProtection,
    /// The permission being revoked is not currently granted.
    NoAdmissionToWithdraw,
    /// The task is not waiting for this permission.
    NotAwaitingAdmission(TaskId),
    /// This peer is unreachable but still in Raft, and may have just quarantined its data.
    UnreachablePeerStillInRaft(PeerId),
    /// If another empty peer joined and then failed, the peers that hold data or are ready would not form a quorum.
    JoinWouldRiskQuorum {
        /// Peers that hold data or are ready.
        settled: usize,
        /// All Raft members.
        listed: usize,
    },
    /// ECS would stop this task as soon as it became healthy, because all other tasks are protected.
    EcsWouldStopTaskOnceReady(TaskId),
    /// The number of ready tasks already exceeds the desired count.
    TooManyReadyTasks {
        /// Tasks that are ready.
        ready: usize,
        /// The desired task count.
        desired: usize,
    },
}

pub(crate) fn transfer_in_progress_refusal(name: &CollectionName, transfer: &Transfer) -> Refusal {
    Refusal::TransferInProgress {
        shard: ShardRef {
            collection: name.clone(),
            shard: transfer.shard,
        },
        from: transfer.from,
        to: transfer.to,
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused { owner, reason } => write!(f, "paused by {owner}: {reason}"),
            Self::RaftNotCommitting => f.write_str("Raft is not committing entries"),
            Self::RaftCommitStatusUnknown(why) => {
                write!(f, "cannot tell whether Raft is committing entries: {why}")
            }
            Self::OutvotingNeedsPatches(why) => {
                write!(f, "overwriting them {why}, or write those points again")
            }
            Self::PeerStatusTooOld(age) => {
                write!(f, "the node status is stale ({} ms old)", age.as_millis())
            }
            Self::CollectionUnreadable(Some(name), why) => {
                write!(f, "collection {name} could not be read: {why}")
            }
            Self::CollectionUnreadable(None, why) => {
                write!(f, "the collections could not be listed: {why}")
            }
            Self::CollectionBusy(name) => {
                write!(f, "collection {name} is being restored or resharded")
            }
            Self::TransferInProgress { shard, from, to } => {
                write!(
                    f,
                    "a transfer of {shard} from peer {from} to {to} is in progress"
                )
            }
            Self::NoSuchPeer(peer) => write!(f, "peer {peer} is not a Raft member"),
            Self::StillInRaft(peer) => write!(f, "peer {peer} is still a Raft member"),
            Self::NotFound => f.write_str("the shard, replica or transfer no longer exists"),
            Self::PeerAlive(peer) => write!(f, "peer {peer} is alive"),
            Self::PeerHungNotDead(peer) => {
                write!(f, "the entrypoint of peer {peer} still responds")
            }
            Self::PeerNotConfirmedDead(peer, why) => write!(f, "peer {peer} may be alive: {why}"),
            Self::LastReplica(shard) => {
                write!(
                    f,
                    "shard {shard} has no other Active replica on a reachable node"
                )
            }
            Self::ReplicaMayReturn(shard, peer) => {
                write!(
                    f,
                    "the replica of {shard} on peer {peer} may still come back"
                )
            }
            Self::WouldUnderReplicate(shard) => {
                write!(f, "shard {shard} would be under-replicated")
            }
            Self::BackingUp => f.write_str("a running backup may need the replica"),
            Self::ReplicasNotConfirmedEqual(shard) => {
                write!(
                    f,
                    "the replicas of {shard} have not been verified as identical"
                )
            }
            Self::NotOutvoted(peer) => write!(
                f,
                "no majority of independent replicas outvotes peer {peer}"
            ),
            Self::PointNotSavedInStore(peer) => {
                write!(f, "the values on peer {peer} are not saved in the store")
            }
            Self::HoldsReplicas(peer, replicas) => {
                write!(f, "peer {peer} still holds {replicas} replicas")
            }
            Self::PeerUnavailableOrLeaving(peer) => write!(
                f,
                "peer {peer} is unavailable or about to leave the cluster"
            ),
            Self::TooSoon { left } => write!(f, "the waiting period ends in {} s", left.as_secs()),
            Self::LossNotRecorded(shard) => {
                write!(f, "the loss of {shard} has not been recorded yet")
            }
            Self::TooFewVoters => f.write_str("too few live Raft voters would remain"),
            Self::WrongRaftRole(peer) => write!(
                f,
                "the Raft role of peer {peer} (voter or learner) does not match the action"
            ),
            Self::NotDraining(peer) => write!(f, "peer {peer} is not being drained"),
            Self::NotStopping(peer) => write!(f, "peer {peer} is not shutting down"),
            Self::StillServingClients(peer) => {
                write!(
                    f,
                    "peer {peer} is still serving clients that have cached its address"
                )
            }
            Self::SourceUnusable(peer) => {
                write!(f, "peer {peer} has no Active replica to transfer from")
            }
            Self::SourceMissingData(peer) => {
                write!(
                    f,
                    "the replica on peer {peer} is missing data that another replica has"
                )
            }
            Self::TargetIneligible(peer) => write!(f, "peer {peer} is not an eligible target"),
            Self::TargetLacksCapacity(peer) => {
                write!(f, "not enough free disk space or memory on peer {peer}")
            }
            Self::RemainingPeersLackCapacity(peer, shortage) => {
                write!(f, "the replicas of peer {peer} do not fit: {shortage}")
            }
            Self::ShardSizeUnknown(shard) => write!(f, "the size of shard {shard} is unknown"),
            Self::ShardNeedsRepairFirst(shard) => {
                write!(f, "shard {shard} has missing or unhealthy replicas")
            }
            Self::WorsensZoneSpread(Some(zone)) => {
                write!(f, "zone {zone} already has enough replicas of the shard")
            }
            Self::WorsensZoneSpread(None) => {
                f.write_str("the zone of the source or target node is unknown")
            }
            Self::TransferHealthy => f.write_str("the transfer is healthy and making progress"),
            Self::AdmissionAndDrainUnreadable(why) => write!(
                f,
                "the admission and drain state cannot be read from the cluster \
                metadata: {why}"
            ),
            Self::AdmissionOutstanding(grant) => {
                write!(
                    f,
                    "node {} has permission to {}; other nodes wait their turn",
                    grant.task.0, grant.kind
                )
            }
            Self::OtherTaskDraining(task) => write!(f, "node {} is being drained", task.0),
            Self::NoReasonToDrain => f.write_str("there is no reason to drain the node"),
            Self::NotAMember(task) => write!(f, "node {task} is not a live member of the cluster"),
            Self::TasksNotReady { ready, desired } => {
                write!(f, "only {ready} of {desired} tasks are ready")
            }
            Self::TooFewTasksWouldRemain => f.write_str(
                "too few tasks would remain for the replicas; force a new deployment, which starts the new task first",
            ),
            Self::TargetsLackTaskProtection => {
                f.write_str("no node that could take the replica has ECS task protection")
            }
            Self::NoAdmissionToWithdraw => f.write_str("that permission is not currently granted"),
            Self::NotAwaitingAdmission(task) => {
                write!(f, "node {} is not waiting for that permission", task.0)
            }
            Self::UnreachablePeerStillInRaft(peer) => {
                write!(
                    f,
                    "peer {peer} is unreachable and has not been removed from Raft yet"
                )
            }
            Self::JoinWouldRiskQuorum { settled, listed } => write!(
                f,
                "only {settled} of {listed} nodes hold data or are ready, so adding another would put the quorum at risk"
            ),
            Self::EcsWouldStopTaskOnceReady(task) => write!(
                f,
                "ECS would stop task {} as soon as it became ready: the desired count is reached and no other task has been drained yet",
                task.0
            ),
            Self::TooManyReadyTasks { ready, desired } => {
                write!(
                    f,
                    "{ready} tasks are already ready and the desired count is {desired}"
                )
            }
            Self::ReplicationFactorReached => {
                f.write_str("the replication factor is already at least that high")
            }
        }
    }
}
