//! The reasons for a decision, with the messages shown in the log and in `entrypoint status`.

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;

use crate::decision::Fault;
use crate::ids::{GenerationId, TaskId};
use crate::records::backup::ids::BackupId;
use crate::records::{Admission, OLDEST_SUPPORTED_RELEASE};

/// Why an iteration of the reconcile loop acted or waited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// No cluster has ever existed, and nothing prevents this task from bootstrapping one.
    MayBootstrap,
    /// All members of the last generation are dead and no backup exists.
    MayBootstrapAfterTotalLoss(GenerationId),
    /// Backups exist, and the last generation is either dead or has no record in the store.
    MayRestore(Option<GenerationId>),
    /// The last generation shut down cleanly with this final backup.
    MayRestoreFinalBackup(GenerationId, BackupId),
    /// This disk's generation shut down with this final backup, so its data can only run in a new generation.
    GenerationShutDownCleanly(BackupId),
    /// DNS has not yet returned enough consistent responses to rule out an existing cluster.
    DnsNotSettled(String),
    /// The task at this address has not reported that it is empty.
    OtherTaskMayHoldData(IpAddr, String),
    /// This address responds, but not with a valid node report.
    NodeReportUnreadable(IpAddr, String),
    /// This live task runs a release from which there is no rolling update.
    TaskTooOld(TaskId),
    StoreUnreadable(String),
    /// The store is readable, but its contents do not yet allow a decision.
    StoreInconclusive(String),
    /// This task's claim failed, so it backs off to let another task try.
    BackoffAfterFailedClaim(String),
    /// Another task holds a claim and is renewing its lease.
    BootstrapInProgress(TaskId, u64),
    /// The claimant has not renewed its lease within the claim timeout.
    ClaimLeaseExpired(TaskId, u64),
    /// The store records a cluster, but none of its members is reachable.
    NoMemberReachable {
        /// The formed generation.
        generation: GenerationId,
        /// How long all its members have been unreachable.
        unreachable: Duration,
        /// The event that restarted the timer, or another reason why the decision is delayed.
        hindrance: Option<String>,
    },
    /// The local Qdrant is running but does not respond yet.
    QdrantStarting,
    QdrantStopped,
    /// Qdrant responds but is not serving.
    QdrantNotServing(Fault),
    /// The local Qdrant has exited, and the restart backoff has not elapsed.
    QdrantRestartBackoff(String),
    /// This task joins through the confirmed member at this address.
    JoiningThroughMember(IpAddr),
    /// Members are reachable, but none of them is the leader.
    NoLeader,
    /// The controller admits new tasks one at a time, and has not admitted this one yet.
    NotAdmitted(Option<Admission>),
    /// The controller's permission record could not be read, so this task cannot tell whether it may join.
    AdmissionUnreadable,
    /// Qdrant has joined Raft but is not a voter yet.
    Learner,
    HealthyMember,
    /// The cluster identity must be written to the cluster metadata.
    MustPublishClusterIdentity,
    /// The restore into this generation has finished, so the on-disk `restore` flag can be cleared.
    RestoreFinished,
    /// The claimant's Qdrant has elected itself, so the claim can be marked as formed.
    ClaimantBecameLeader,
    /// The store confirms that the generation this task claimed has been formed.
    StoreConfirmsClaimFormed,
    /// The store has lost the records of this task's generation.
    GenerationRecordsLost,
    ClaimAbandoned,
    /// Another task's claim must be abandoned, because this task's generation is still running.
    OwnGenerationRunning(TaskId, u64),
    /// Another task claimed the same generation number first.
    LostClaimRace,
    ClaimNotInStore,
    /// The preconditions of this task's claim no longer hold.
    ClaimNoLongerAllowed(String),
    GenerationSuperseded(GenerationId),
    /// Neither the store, a member nor DNS confirms that the local data belongs to the current cluster.
    MembershipUnverified(String),
    RemovedFromCluster(String),
    /// Qdrant's consensus thread has stopped, and the cause is not known yet.
    ConsensusStopped,
    /// Raft cannot commit, and this disk holds no collections.
    NoQuorumAndNoData,
    /// Quorum is lost, and the store has more than any survivor.
    StoreIsNewer,
    /// Quorum is lost, and this task is the most up-to-date survivor.
    MayClaimQuorumRecovery,
    /// Another survivor has claimed the next generation. Qdrant is stopped so that its replicas accept no writes that
    /// the other replicas would miss.
    StoppedForQuorumRecovery(TaskId, u64),
    /// This task's claim is in the store, but these survivors have not stopped Qdrant yet.
    SurvivorsNotStoppedYet(Vec<TaskId>),
    /// Another survivor of the quorum loss must rejoin before this task does.
    OtherSurvivorRejoinsFirst(TaskId),
    /// The generation to rejoin is formed, but none of its members is reachable.
    NextGenerationUnreachable(GenerationId),
    /// Qdrant cannot run with the data on this disk. The controller lets only one task at a time quarantine its data.
    QuarantineNotPermitted(String, Option<Admission>),
    /// The controller permits this task to quarantine its data.
    QuarantinePermitted,
    SeeAlarm,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MayBootstrap => {
                f.write_str("bootstrapping: no cluster has existed yet, and all discovered nodes are empty")
            }
            Self::MayBootstrapAfterTotalLoss(lost) => {
                write!(
                    f,
                    "every member of generation {} is dead and no backup exists", lost.number
                )
            }
            Self::MayRestore(Some(lost)) => write!(
                f,
                "every member of generation {} is dead; restoring the backups into a new generation", lost.number
            ),
            Self::MayRestore(None) => f.write_str(
                "backups exist, but the cluster that made them is neither recorded nor reachable; restoring them into a new cluster",
            ),
            Self::MayRestoreFinalBackup(ended, backup) => write!(
                f,
                "generation {} shut down with final backup {backup}; restoring it into a new generation", ended.number
            ),
            Self::GenerationShutDownCleanly(backup) => write!(
                f,
                "the generation that this disk belongs to shut down with final backup {backup}; the data can only be \
                 used in a new generation"
            ),
            Self::DnsNotSettled(what) => write!(f, "waiting for DNS to settle: {what}"),
            Self::OtherTaskMayHoldData(address, what) => write!(f, "the node at {address} may hold data: {what}"),
            Self::NodeReportUnreadable(address, what) => {
                write!(
                    f,
                    "{address} responds without a valid node report: {what}"
                )
            }
            Self::TaskTooOld(task) => write!(
                f,
                "node {task} runs a release older than {OLDEST_SUPPORTED_RELEASE}, so this node does not start: deploy \
                 {OLDEST_SUPPORTED_RELEASE} first, and this release once that update has ended"
            ),
            Self::StoreUnreadable(why) => write!(f, "the store cannot be read: {why}"),
            Self::StoreInconclusive(why) => write!(f, "cannot determine the state of the store: {why}"),
            Self::BackoffAfterFailedClaim(why) => {
                write!(
                    f,
                    "this node's claim failed ({why}); letting other nodes try first"
                )
            }
            Self::BootstrapInProgress(task, number) => {
                write!(f, "node {task} is bringing up generation {number}")
            }
            Self::ClaimLeaseExpired(task, number) => {
                write!(
                    f,
                    "node {task} has stopped renewing its claim to generation {number}"
                )
            }
            Self::NoMemberReachable {
                generation,
                unreachable,
                hindrance,
            } => {
                write!(
                    f,
                    "no member of the current generation {} is reachable (no activity for {:.0} s",
                    generation.number,
                    unreachable.as_secs_f64()
                )?;
                match hindrance {
                    Some(what) => write!(f, "; {what})"),
                    None => f.write_str(")"),
                }
            }
            Self::QdrantStarting => f.write_str("Qdrant is starting"),
            Self::QdrantNotServing(fault) => write!(f, "Qdrant is not serving: {fault}"),
            Self::QdrantStopped => f.write_str("Qdrant is not running"),
            Self::QdrantRestartBackoff(why) => write!(f, "Qdrant restarts after a backoff: {why}"),
            Self::JoiningThroughMember(address) => write!(f, "joining through the member at {address}"),
            Self::NotAdmitted(grant) => {
                f.write_str("this node is waiting for the leader's permission to join")?;
                message_with_admitted_task(f, grant.as_ref())
            }
            Self::AdmissionUnreadable => {
                f.write_str("cannot determine whether the leader permits this node to join")
            }
            Self::NoLeader => f.write_str("members are reachable, but there is no leader yet"),
            Self::Learner => f.write_str("Qdrant has joined but is not a voter yet"),
            Self::HealthyMember => f.write_str("in the cluster"),
            Self::MustPublishClusterIdentity => f.write_str("publishing the current generation in the cluster metadata"),
            Self::RestoreFinished => f.write_str("the restore into this cluster is finished"),
            Self::ClaimantBecameLeader => {
                f.write_str("Qdrant has elected itself leader, so the generation can be formed")
            }
            Self::StoreConfirmsClaimFormed => f.write_str("the generation is formed"),
            Self::GenerationRecordsLost => f.write_str("the store has lost the records of this generation"),
            Self::ClaimAbandoned => f.write_str("this node's claim was abandoned"),
            Self::OwnGenerationRunning(task, number) => {
                write!(
                    f,
                    "node {task} has claimed generation {number} while the current generation is still running"
                )
            }
            Self::LostClaimRace => f.write_str("another node has claimed this generation"),
            Self::ClaimNotInStore => f.write_str("this node's claim is not in the store yet"),
            Self::ClaimNoLongerAllowed(what) => write!(f, "this node's claim is no longer allowed: {what}"),
            Self::GenerationSuperseded(newer) => write!(f, "generation {newer} has superseded this node's generation"),
            Self::MembershipUnverified(what) => {
                write!(
                    f,
                    "cannot confirm that the local data belongs to the current cluster: {what}"
                )
            }
            Self::RemovedFromCluster(what) => write!(f, "this node is no longer part of the cluster: {what}"),
            Self::ConsensusStopped => {
                f.write_str("Qdrant's consensus thread has stopped; check Qdrant's log for the cause")
            }
            Self::NoQuorumAndNoData => {
                f.write_str("Raft cannot commit, and this node holds no collections")
            }
            Self::StoreIsNewer => f.write_str(
                "the store has newer data than the surviving nodes; an empty task restores it, and this node then \
                 quarantines its data",
            ),
            Self::MayClaimQuorumRecovery => f.write_str(
                "quorum is lost, and this node is the survivor with the highest commit index",
            ),
            Self::StoppedForQuorumRecovery(task, number) => write!(
                f,
                "node {task} has claimed generation {number} for quorum recovery; Qdrant stays stopped until that \
                 generation is formed or the claim is abandoned"
            ),
            Self::SurvivorsNotStoppedYet(tasks) => {
                f.write_str("waiting for the other survivors to stop Qdrant:")?;
                tasks.iter().try_for_each(|task| write!(f, " {task}"))
            }
            Self::OtherSurvivorRejoinsFirst(task) => {
                write!(f, "waiting for surviving node {task} to rejoin first")
            }
            Self::NextGenerationUnreachable(generation) => write!(
                f,
                "waiting to rejoin generation {}, but none of its members is reachable", generation.number
            ),
            Self::QuarantineNotPermitted(why, grant) => {
                write!(
                    f,
                    "Qdrant cannot run with the data on this disk ({why}); waiting for the leader's permission to quarantine it"
                )?;
                message_with_admitted_task(f, grant.as_ref())
            }
            Self::QuarantinePermitted => f.write_str("the leader permits this node to quarantine its data"),
            Self::SeeAlarm => f.write_str("see the alarm"),
        }
    }
}

/// Appends the task that currently holds the controller's permission, if any, to the message.
pub(super) fn message_with_admitted_task(
    f: &mut fmt::Formatter<'_>,
    grant: Option<&Admission>,
) -> fmt::Result {
    match grant {
        Some(grant) => write!(f, "; currently node {} may {}", grant.task.0, grant.kind),
        None => Ok(()),
    }
}
