//! The alarms that a membership decision can raise.

use crate::alarms::AlarmName;
use crate::decision::Fault;
use crate::ids::{GenerationId, TaskId};
use crate::records::ClaimMode;
use core::fmt;
use core::time::Duration;

/// A problem that needs an operator's attention. Its message states what is wrong, where, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// The disk holds Qdrant data but no record of its generation (the data label).
    DataWithoutLabel,
    /// The store belongs to another service, stack or cluster.
    StoreOfOtherCluster(String),
    /// Confirmed members disagree with each other, or with the store, about the current cluster.
    ClusterIdentityConflict(String),
    /// A generation is permanently lost or has no record in the store, and a new one replaces it.
    ClusterLost {
        /// The lost generation; `None` if only its backups remain.
        lost: Option<GenerationId>,
        /// Whether the new generation starts empty or from the backups.
        mode: ClaimMode,
    },
    /// The cluster is lost or has no record in the store, and restoring its backups needs an operator.
    RestoreNeedsOperator {
        /// The lost generation; `None` if only its backups remain.
        lost: Option<GenerationId>,
        /// Why the restore is not automatic.
        why: &'static str,
    },
    /// This peer was removed from the cluster while it held data. The data is kept.
    RemovedWithData,
    /// This task's bootstrap claim was lost or abandoned after a client created collections on it. The data is kept.
    ClaimFailedWithData,
    /// An address has been responding without a valid node report for the claim timeout.
    NodeReportUnreadable(String),
    /// The current generation does not descend from the one on this disk.
    DiskGenerationNotAncestor(String),
    /// This node holds data, but too few voters remain for Raft to commit.
    QuorumLost {
        /// The generation that lost its quorum.
        generation: GenerationId,
        /// The number of reachable voters, including this task.
        answering: usize,
        /// The number of Raft peers.
        voters: usize,
        /// Whether quorum recovery is starting, or what blocks it.
        next: String,
    },
    /// The survivors of a quorum loss are forming a new generation with their data.
    QuorumRecovery {
        /// The generation that lost its quorum.
        lost: GenerationId,
        /// The tasks that carry their data into the new generation.
        survivors: Vec<TaskId>,
        /// The number of dead peers, or 0 if another task leads the recovery and this one has not counted them.
        missing: usize,
    },
    /// This peer reset its Raft state for a generation that was never formed, and cannot return to its old one.
    QuorumRecoveryFails(String),
    /// Qdrant is stopped for a quorum recovery led by another task, and the outcome is unknown.
    StoppedForQuorumRecovery {
        /// The claimant.
        task: TaskId,
        /// The claimed generation number.
        number: u64,
        /// Why the outcome is unknown.
        why: String,
    },
    /// This node must rejoin a generation that has no leader.
    RejoinAwaitsLeader {
        /// The generation to rejoin.
        generation: GenerationId,
        /// Why the survivors cannot recover automatically.
        why: String,
    },
    /// The store lost the running generation's records, and conflicting records prevent recreating them.
    GenerationRecordsLost(GenerationId),
    /// The cluster is lost, and quarantined data on this task prevents bootstrapping a new one.
    QuarantineBlocksBootstrap,
    /// Qdrant cannot run with the data on this disk. The data is kept.
    QdrantCannotRunWithData(String),
    /// Qdrant responds but is not serving, while other nodes are.
    QdrantNotServing(Fault),
    /// This task failed to form the generation that it claimed.
    BootstrapFails(String),
    /// This task has not been a working member for three loss timeouts, and no other alarm explains why.
    NotAMember {
        /// How long the task has not been a working member.
        lasted: Duration,
        /// What the task is waiting for.
        reason: String,
    },
}

impl Alarm {
    /// Returns the matching entry in the alarm catalog.
    pub fn name(&self) -> AlarmName {
        match self {
            Self::DataWithoutLabel => AlarmName::DataForeign,
            Self::StoreOfOtherCluster(_) => AlarmName::StoreForeign,
            Self::ClusterIdentityConflict(_) | Self::DiskGenerationNotAncestor(_) => {
                AlarmName::ClustersContradict
            }
            Self::ClusterLost { .. } => AlarmName::ClusterLost,
            Self::RestoreNeedsOperator { .. } => AlarmName::RestoreWaits,
            Self::RemovedWithData | Self::ClaimFailedWithData => AlarmName::DataFenced,
            Self::NodeReportUnreadable(_) => AlarmName::NodeUnreadable,
            Self::QuorumLost { .. } => AlarmName::QuorumLost,
            Self::QuorumRecovery { .. } => AlarmName::QuorumRecovery,
            Self::QuorumRecoveryFails(_)
            | Self::StoppedForQuorumRecovery { .. }
            | Self::RejoinAwaitsLeader { .. } => AlarmName::QuorumRecoveryStuck,
            Self::GenerationRecordsLost(_) => AlarmName::StoreUnrecorded,
            Self::QuarantineBlocksBootstrap => AlarmName::QuarantineBlocks,
            Self::QdrantCannotRunWithData(_) => AlarmName::DataCannotRun,
            Self::QdrantNotServing(_) => AlarmName::NodeSilent,
            Self::BootstrapFails(_) => AlarmName::FoundingFails,
            Self::NotAMember { .. } => AlarmName::NotAMember,
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataWithoutLabel => f.write_str(
                "the storage directory holds Qdrant data that this service did not write; mount an empty volume, or move the data away",
            ),
            Self::StoreOfOtherCluster(what) => write!(
                f,
                "the store belongs to another service, stack or cluster ({what}); give each service its own store with ENTRYPOINT_STORE"
            ),
            Self::ClusterIdentityConflict(what) => write!(
                f,
                "possible split brain: found two conflicting clusters ({what}); this task takes no action until you stop the wrong one"
            ),
            Self::ClusterLost { lost, mode } => {
                match lost {
                    Some(lost) => write!(f, "generation {} was lost with all its members", lost.number)?,
                    None => f.write_str("the store has no record of a cluster")?,
                }
                f.write_str(match mode {
                    ClaimMode::Restore => {
                        " and backups exist: restoring the latest backups into a new cluster; writes that the store does not have are lost"
                    }
                    ClaimMode::Bootstrap | ClaimMode::QuorumRecovery => {
                        " and no backup exists: starting an empty cluster"
                    }
                })
            }
            Self::RestoreNeedsOperator { lost, why } => {
                match lost {
                    Some(lost) => write!(
                        f,
                        "generation {} was lost with all its members and backups exist", lost.number
                    )?,
                    None => f.write_str(
                        "the store holds backups but no record of the cluster that made them",
                    )?,
                }
                write!(
                    f,
                    ", but they are not restored automatically ({why}); choose a backup or fix the cause; the runbook says how to start empty instead"
                )
            }
            Self::RemovedWithData => f.write_str(
                "this node was removed from the cluster while its disk holds collections; the data is kept and Qdrant stays stopped; stop the task when you no longer need the data",
            ),
            Self::ClaimFailedWithData => f.write_str(
                "this task's claim to bootstrap a cluster was lost or abandoned, but its disk holds collections that a client created by connecting directly; the data is kept and Qdrant stays stopped; save the data if you need it, then stop the task",
            ),
            Self::NodeReportUnreadable(what) => write!(
                f,
                "an address responds without a valid node report ({what}), so this node waits; check whether the API key changed or another service uses the address"
            ),
            Self::QuorumLost {
                generation,
                answering,
                voters,
                next,
            } => write!(
                f,
                "generation {} has lost quorum: {answering} of {voters} voters are reachable; {next}", generation.number
            ),
            Self::QuorumRecovery {
                lost,
                survivors,
                missing,
            } => {
                write!(f, "generation {} has lost quorum", lost.number)?;
                if *missing > 0 {
                    write!(f, " ({missing} nodes are dead)")?;
                }
                f.write_str("; recovering with the data of the surviving nodes:")?;
                survivors
                    .iter()
                    .try_for_each(|task| write!(f, " {task}"))?;
                f.write_str("; the latest changes to collections and aliases may be lost, so check them")
            }
            Self::QuorumRecoveryFails(what) => write!(
                f,
                "quorum recovery is stuck: this task left its generation for a new one that was not formed ({what}); its data is kept and Qdrant stays stopped until the survivors agree; if they cannot, stop the tasks that block them, or restore from a backup"
            ),
            Self::StoppedForQuorumRecovery { task, number, why } => write!(
                f,
                "Qdrant is stopped because node {task} claimed generation {number} and the outcome is unknown ({why}); \
                 restore access to the store and to that node; if the claim is no longer in any store, that generation \
                 can never be formed, and `entrypoint rescue release` ends the wait"
            ),
            Self::RejoinAwaitsLeader { generation, why } => write!(
                f,
                "this node must rejoin generation {generation}, which has no leader, and the survivors cannot recover automatically ({why}); bring back a member of that generation, or see docs/runbook.md#quorum_recovery_stuck"
            ),
            Self::GenerationRecordsLost(generation) => write!(
                f,
                "the store was wiped while generation {generation} was running and now holds a conflicting record; move generations/ out of the store (docs/runbook.md#change-files-in-the-store), and the nodes will recreate their records"
            ),
            Self::QuarantineBlocksBootstrap => f.write_str(
                "no new cluster can be bootstrapped while this task holds quarantined data; save it with `entrypoint rescue download`, then stop the task",
            ),
            Self::QdrantCannotRunWithData(what) => write!(
                f,
                "Qdrant cannot run with the data on this disk ({what}); the data is kept, and is quarantined only after the leader confirms that each of its shards has an Active replica on a live node; if several tasks report this, do not stop them: `entrypoint rescue list` shows what they fail on"
            ),
            Self::QdrantNotServing(fault) => write!(
                f,
                "Qdrant on this node is not serving: {fault}. Its replicas count as unavailable until the entrypoint \
                 has repaired Qdrant"
            ),
            Self::BootstrapFails(what) => write!(
                f,
                "this node failed to bootstrap a new cluster ({what}) and abandoned its claim so that other nodes can try; check Qdrant's log, DNS and the store"
            ),
            Self::NotAMember { lasted, reason } => write!(
                f,
                "this node has not been a member of a working cluster for {:.0} s: {reason}",
                lasted.as_secs_f64()
            ),
            Self::DiskGenerationNotAncestor(what) => write!(
                f,
                "the cluster's generation history does not match this disk ({what}); Qdrant stays stopped and the data is kept; check the generation records in the store"
            ),
        }
    }
}
