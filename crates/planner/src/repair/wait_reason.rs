//! The reasons why a repair waits.

use core::fmt;
use core::time::Duration;

use crate::cluster::liveness::Liveness;
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardRef};
use crate::records::Admission;
use crate::repair::action::RepairAction;
use crate::repair::refusal::Refusal;
use crate::repair::shortage::CapacityShortage;
use crate::repair::under_replication::MissingReplicas;

/// A reason why the controller is holding back an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    AllChangesBlocked(Refusal),
    /// A requested action is not visible in the cluster state yet.
    ActionNotVisibleYet {
        /// The requested action.
        action: RepairAction,
        /// The time since the request.
        age: Duration,
    },
    PreconditionFailed {
        /// The refused action.
        action: RepairAction,
        /// The precondition that failed.
        why: Refusal,
    },
    /// An action has failed and is backing off.
    BackingOff {
        /// The failed action.
        action: RepairAction,
        /// Consecutive failures.
        failures: u32,
        /// The remaining backoff.
        left: Duration,
    },
    /// A transfer in progress blocks other transfers.
    TransferInProgress {
        /// The shard being transferred.
        shard: ShardRef,
        /// The source peer.
        from: PeerId,
        /// The target peer.
        to: PeerId,
    },
    /// A collection could not be read; `None` means the collection list.
    CollectionUnreadable(Option<CollectionName>, String),
    /// A collection is skipped because it is being restored or resharded.
    CollectionBusy(CollectionName),
    /// A peer is hung or unreachable.
    PeerUnresponsive {
        /// The affected peer.
        peer: PeerId,
        /// The failure detector's assessment.
        liveness: Liveness,
        /// The number of replicas that the peer holds.
        replicas: usize,
    },
    /// A peer's zone is unknown, so zone balancing skips it.
    ZoneUnknown(PeerId),
    /// Qdrant still lists replicas on a peer that quorum recovery excluded from Raft.
    ReplicasOutsideRaft {
        /// The former member.
        peer: PeerId,
        /// The number of replicas that Qdrant lists on the former member.
        replicas: usize,
    },
    /// A dead peer stays in Raft because it holds the last replica of some shards.
    DeadPeerHoldsLastReplicas {
        /// The dead peer.
        peer: PeerId,
        /// The shards that have no other healthy replica.
        shards: Vec<ShardRef>,
        /// The time until the shards are declared lost.
        left: Duration,
    },
    /// No live peer has an Active replica of the shard.
    NoSource(ShardRef),
    /// No peer can take another replica of the shard.
    NoTarget(ShardRef),
    /// Replicas fit on none of the peers that could take them.
    NoCapacity(CapacityShortage),
    /// Zone spreading and rebalancing wait until this shard is measured.
    ShardSizeUnknown(ShardRef),
    /// Zone spreading and rebalancing wait for up to the grace period until this peer responds or is removed.
    MovesAwaitUnresponsivePeer(PeerId),
    /// Replication waits for the replacement task, to avoid creating a replica that would have to move again.
    RepairAwaitsReplacementTask {
        /// The under-replicated shard.
        shard: ShardRef,
        /// The maximum remaining wait.
        left: Duration,
    },
    /// Rebalancing waits for a replacement task, which will take its share of the load.
    RebalanceAwaitsReplacementTask {
        /// The maximum remaining wait.
        left: Duration,
    },
    /// Zone spreading, rebalancing and dropping extra replicas wait until the running backup ends.
    BackupRunning,
    /// A transfer waits until a backup has read its source.
    SourceBackingUp {
        shard: ShardRef,
        peer: PeerId,
    },
    /// Zone spreading and rebalancing wait until disaster recovery ends.
    DisasterRecovery,
    /// The controller cannot read its admission and drain orders from the cluster metadata, so it issues no new ones.
    AdmissionAndDrainUnreadable(String),
    /// The controller has already permitted a task to join, serve or quarantine its data, and permits one at a time.
    AdmissionOutstanding(Admission),
    /// New tasks may not become ready until the cluster is fully replicated.
    ReadinessAwaitsReplication {
        /// The under-replicated shard or unreadable collection.
        what: MissingReplicas,
        /// The maximum remaining wait if no repair makes progress.
        left: Duration,
    },
    /// Rebalancing waits until the given draining task has stopped or, if `None`, until there are no surplus tasks.
    SurplusTaskToStop(Option<TaskId>),
    /// Extra replicas are dropped only after the cluster has been stable and the replicas have been compared.
    ExtraReplicasNotYetDroppable {
        /// The minimum remaining wait.
        left: Duration,
    },
    /// There are more tasks than desired, but this has not lasted long enough to drain one.
    SurplusTaskDrainDelay {
        /// The remaining wait.
        left: Duration,
    },
    /// A task blocks a deployment, but another task is missing, still joining or not ready yet.
    ReplacementNotReady,
    /// Tasks report that they block a deployment, but this has not lasted long enough to drain one.
    BlockedDeploymentDrainDelay {
        /// The remaining wait.
        left: Duration,
    },
    /// A replica on a live peer is not Active: a transfer is recovering it, or Qdrant will start one.
    ReplicaRecovering {
        /// The affected shard.
        shard: ShardRef,
        /// The peer that holds the replica.
        peer: PeerId,
        /// How long the replica has been in a state other than Active.
        inactive_for: Duration,
    },
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllChangesBlocked(why) => write!(f, "all changes are blocked: {why}"),
            Self::ActionNotVisibleYet { action, age } => {
                write!(f, "requested {} s ago and not visible yet: {action}", age.as_secs())
            }
            Self::PreconditionFailed { action, why } => write!(f, "cannot {action}: {why}"),
            Self::BackingOff {
                action,
                failures,
                left,
            } => write!(
                f,
                "failed {failures} times, retrying in {} s: {action}",
                left.as_secs()
            ),
            Self::TransferInProgress { shard, from, to } => write!(
                f,
                "waiting for the transfer of {shard} from peer {from} to {to} to finish"
            ),
            Self::CollectionUnreadable(Some(name), why) => {
                write!(f, "collection {name} could not be read: {why}")
            }
            Self::CollectionUnreadable(None, why) => write!(f, "the collections could not be listed: {why}"),
            Self::CollectionBusy(name) => {
                write!(
                    f,
                    "collection {name} is left alone while it is being restored or resharded"
                )
            }
            Self::PeerUnresponsive {
                peer,
                liveness,
                replicas,
            } => {
                write!(f, "peer {peer} has been {liveness}")?;
                match replicas {
                    0 => Ok(()),
                    1 => f.write_str("; it holds 1 replica"),
                    replicas => write!(f, "; it holds {replicas} replicas"),
                }
            }
            Self::ZoneUnknown(peer) => {
                write!(
                    f,
                    "the zone of peer {peer} is unknown, so zone balancing skips it"
                )
            }
            Self::ReplicasOutsideRaft { peer, replicas } => write!(
                f,
                "{replicas} replicas are still listed on peer {peer}, which is no longer a Raft member"
            ),
            Self::DeadPeerHoldsLastReplicas { peer, shards, left } => {
                write!(f, "peer {peer} is dead and held the last replica of")?;
                shards.iter().try_for_each(|shard| write!(f, " {shard}"))?;
                write!(f, "; the data will be declared lost in {} s", left.as_secs())
            }
            Self::NoSource(shard) => {
                write!(f, "shard {shard} has no Active replica on a reachable node")
            }
            Self::NoTarget(shard) => write!(f, "no node can take another replica of {shard}"),
            Self::NoCapacity(shortage) => shortage.fmt(f),
            Self::MovesAwaitUnresponsivePeer(peer) => {
                write!(f, "rebalancing waits until peer {peer} responds or is removed")
            }
            Self::ShardSizeUnknown(shard) => {
                write!(f, "rebalancing waits until the size of shard {shard} is known")
            }
            Self::RepairAwaitsReplacementTask { shard, left } => write!(
                f,
                "replication of {shard} waits up to {} s for the replacement task",
                left.as_secs()
            ),
            Self::RebalanceAwaitsReplacementTask { left } => write!(
                f,
                "rebalancing waits up to {} s for the replacement task",
                left.as_secs()
            ),
            Self::BackupRunning => f.write_str("rebalancing waits until the running backup has ended"),
            Self::SourceBackingUp { shard, peer } => write!(f, "{shard} cannot be copied from peer {peer} while a backup reads it there"),
            Self::DisasterRecovery => f.write_str("rebalancing waits until disaster recovery has ended"),
            Self::AdmissionAndDrainUnreadable(why) => write!(f, "new nodes are not admitted because the admission and drain state \
                cannot be read from the cluster metadata: {why}"),
            Self::AdmissionOutstanding(grant) => {
                write!(f, "node {} has permission to {}; other nodes wait their turn", grant.task.0, grant.kind)
            }
            Self::ReadinessAwaitsReplication { what, left } => {
                f.write_str("new nodes cannot become ready yet: ")?;
                match what {
                    MissingReplicas::UnderReplicatedShard(shard) => write!(f, "shard {shard} is under-replicated")?,
                    MissingReplicas::CollectionUnreadable(Some(name)) => write!(f, "collection {name} could not be read")?,
                    MissingReplicas::CollectionUnreadable(None) => {
                        f.write_str("the collections could not be listed")?
                    }
                }
                write!(
                    f,
                    "; they are admitted anyway after another {} s without repair progress",
                    left.as_secs()
                )
            }
            Self::SurplusTaskToStop(Some(task)) => {
                write!(f, "rebalancing waits until drained node {} has stopped", task.0)
            }
            Self::SurplusTaskToStop(None) => {
                f.write_str("rebalancing waits until the service has scaled in to its desired count")
            }
            Self::ExtraReplicasNotYetDroppable { left } => write!(
                f,
                "extra replicas will be dropped once the cluster has been stable for another {} s and two comparisons in a row find the replicas identical",
                left.as_secs()
            ),
            Self::SurplusTaskDrainDelay { left } => write!(
                f,
                "the service has more tasks than desired; one will be drained if that lasts another {} s",
                left.as_secs()
            ),
            Self::ReplacementNotReady => f.write_str(
                "a protected task blocks the deployment; it will be drained once all desired tasks have joined and are ready",
            ),
            Self::BlockedDeploymentDrainDelay { left } => write!(
                f,
                "protected tasks block the deployment; one will be drained if that lasts another {} s",
                left.as_secs()
            ),
            Self::ReplicaRecovering {
                shard,
                peer,
                inactive_for,
            } if *inactive_for == Duration::MAX => {
                write!(f, "the replica of {shard} on peer {peer} is not loaded")
            }
            Self::ReplicaRecovering {
                shard,
                peer,
                inactive_for,
            } => write!(
                f,
                "the replica of {shard} on peer {peer} has been recovering for {} s",
                inactive_for.as_secs()
            ),
        }
    }
}
