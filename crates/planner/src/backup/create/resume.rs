//! Decides whether to finish or abort a backup that has a plan but no manifest.
//!
//! Aborting writes a tombstone, which takes precedence over any manifest or part that a former controller or a slow
//! task still writes. Two controllers therefore never disagree for long about the state of a backup.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::backup::create::manifest::upload_result;
use crate::backup::create::plan::{eligible_source_replicas, is_source_lost};
use crate::cluster::liveness::Liveness;
use crate::cluster::view::ClusterView;
use crate::ids::GenerationId;
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{
    BackupPlan, BackupTrigger, PlannedCollection, ShardUploadOutcome, UploadResultRecord,
};
use crate::time::Utc;

/// A backup that makes no progress for this long is aborted, and after half of it, it ends without the missing shards.
/// One that makes progress takes as long as its data needs.
pub const MAX_BACKUP_STALL: Duration = Duration::from_secs(60 * 60);
/// The time in which the tasks resume their uploads after an election.
const RESUMPTION_GRACE: Duration = Duration::from_secs(60);

/// An unfinished backup and the current state of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct UnfinishedBackup<'a> {
    /// The stored plan of the backup.
    pub plan: &'a BackupPlan,
    /// The records of the shard uploads that have ended so far.
    pub upload_results: &'a [UploadResultRecord],
    /// The result of [`BackupProgress::stalled_for`].
    pub stalled_for: Duration,
    /// The newest backup in the store, excluding manual backups.
    pub newest_automatic_backup: BackupId,
    pub current_generation: &'a GenerationId,
    /// The current peers and replicas.
    pub view: &'a ClusterView,
}

/// What one controller has seen of a backup's progress.
#[derive(Clone, Copy, Debug)]
pub struct BackupProgress {
    /// The time since this controller started or adopted the backup.
    pub followed_for: Duration,
    /// The time since it last saw an upload running, if it has.
    pub since_running_upload: Option<Duration>,
}

impl BackupProgress {
    /// How long the backup has made no progress. The wall clock counts too, so that elections do not prolong it forever.
    pub fn stalled_for(
        self,
        plan: &BackupPlan,
        results: &[UploadResultRecord],
        now: Utc,
    ) -> Duration {
        let ends = results.iter().filter_map(|it| match &it.outcome {
            ShardUploadOutcome::Stored(stored) => Some(stored.ended),
            ShardUploadOutcome::Failed(_) => None,
        });
        // A time in the future comes from a wrong clock.
        let ends = ends.filter(|ended| *ended <= now);
        let by_wall_clock = ends.max().map(|ended| now.since(ended));
        let by_wall_clock =
            by_wall_clock.unwrap_or(now.since(plan.planned_at).max(self.followed_for));
        match self.since_running_upload {
            Some(since) => since.min(by_wall_clock),
            None if self.followed_for < RESUMPTION_GRACE => self.followed_for,
            None => by_wall_clock,
        }
    }
}

/// Whether a task that responds reports an upload for this backup.
pub fn has_running_upload(plan: &BackupPlan, view: &ClusterView) -> bool {
    let alive = view
        .peers
        .values()
        .filter(|it| it.liveness == Liveness::Alive);
    let mut uploads = alive.filter_map(|it| it.details.running_upload.as_ref());
    uploads.any(|it| it.backup == plan.backup)
}

/// What to do with an unfinished backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumeDecision {
    /// Wait for the remaining shard uploads, which need no further instructions, and write the manifest.
    Finish,
    /// Abort the backup by writing a tombstone.
    Abandon(AbandonReason),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbandonReason {
    PlannedInOtherGeneration,
    /// Its manifest would say that no write came after it, but the cluster serves again.
    InterruptedFinalBackup,
    /// The backup has made no progress for this long.
    Stalled(Duration),
    NewerBackupPlanned {
        /// The ID of the newer backup.
        by: BackupId,
    },
    NoCompletableCollection(Vec<(CollectionName, IncompleteCollectionCause)>),
}

/// Why a collection can no longer be completed in a backup.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum IncompleteCollectionCause {
    #[display("already incomplete when the backup was planned")]
    IncompleteInPlan,
    #[display("deleted during the backup")]
    DeletedDuringBackup,
    /// The source of a shard reported a failure.
    #[display("the upload of shard {} failed", _0.shard)]
    UploadFailed(ShardRef),
    /// The source replica of a shard is missing or not Active, or its task is stopping.
    #[display("the source replica of shard {} is no longer available", _0.shard)]
    SourceReplicaLost(ShardRef),
}

/// Why the running cluster must not add anything to this plan, whatever has been uploaded.
pub fn why_obsolete(plan: &BackupPlan, current_generation: &GenerationId) -> Option<AbandonReason> {
    if plan.provenance.generation != *current_generation {
        return Some(AbandonReason::PlannedInOtherGeneration);
    }
    (plan.trigger == BackupTrigger::Final).then_some(AbandonReason::InterruptedFinalBackup)
}

/// Decides whether an unfinished backup can still be completed, or must be aborted.
pub fn finish_or_abandon(backup: UnfinishedBackup<'_>) -> ResumeDecision {
    if let Some(reason) = why_obsolete(backup.plan, backup.current_generation) {
        return ResumeDecision::Abandon(reason);
    }
    if backup.newest_automatic_backup > backup.plan.backup {
        return ResumeDecision::Abandon(AbandonReason::NewerBackupPlanned {
            by: backup.newest_automatic_backup,
        });
    }
    if backup.stalled_for > MAX_BACKUP_STALL {
        return ResumeDecision::Abandon(AbandonReason::Stalled(backup.stalled_for));
    }
    let mut lost = Vec::new();
    for planned in &backup.plan.collections {
        match loss(&backup, planned) {
            None => return ResumeDecision::Finish,
            Some(loss) => lost.push((planned.name.clone(), loss)),
        }
    }
    ResumeDecision::Abandon(AbandonReason::NoCompletableCollection(lost))
}

/// Whether the backup has lost a collection together with a source replica or its task, and a new plan could complete
/// that collection from other replicas.
pub fn can_retry_from_other_replicas(backup: UnfinishedBackup<'_>) -> bool {
    let view = backup.view;
    backup.plan.collections.iter().any(|planned| {
        let source_lost = match loss(&backup, planned) {
            Some(IncompleteCollectionCause::SourceReplicaLost(_)) => true,
            // A stopping task may still report the failure of its upload.
            Some(IncompleteCollectionCause::UploadFailed(of)) => {
                let holder = planned.shard_sources.get(&of.shard);
                holder.is_some_and(|holder| is_source_lost(view, &of, holder))
            }
            Some(
                IncompleteCollectionCause::IncompleteInPlan
                | IncompleteCollectionCause::DeletedDuringBackup,
            )
            | None => false,
        };
        source_lost
            && view.collection(&planned.name).is_some_and(|collection| {
                let mut shards = collection.shards.values();
                shards.all(|shard| eligible_source_replicas(view, shard).next().is_some())
            })
    })
}

/// Why a collection can no longer be completed in the backup, if that is certain. In uncertain cases, the backup
/// continues until it times out.
fn loss(
    backup: &UnfinishedBackup<'_>,
    planned: &PlannedCollection,
) -> Option<IncompleteCollectionCause> {
    if !planned.missing_data.is_empty() {
        return Some(IncompleteCollectionCause::IncompleteInPlan);
    }
    let all = backup.view.collections.known()?;
    match all.get(&planned.name) {
        None => return Some(IncompleteCollectionCause::DeletedDuringBackup),
        Some(Observed::Unknown(_)) => return None,
        Some(Observed::Known(_)) => {}
    }
    planned.shard_sources.iter().find_map(|(shard, holder)| {
        let of = ShardRef {
            collection: planned.name.clone(),
            shard: *shard,
        };
        let replica = || backup.view.shard(&of)?.replicas.get(&holder.peer);
        let uploaded = upload_result(
            backup.upload_results,
            planned.directory_index,
            *shard,
            holder,
        );
        let good = match uploaded.map(|part| &part.outcome) {
            Some(ShardUploadOutcome::Failed(_)) => {
                return Some(IncompleteCollectionCause::UploadFailed(of));
            }
            // After the upload the task may stop, but the replica must still be Active.
            Some(ShardUploadOutcome::Stored(_)) => {
                replica().is_some_and(|replica| replica.is_active())
            }
            None => !is_source_lost(backup.view, &of, holder),
        };
        (!good).then_some(IncompleteCollectionCause::SourceReplicaLost(of))
    })
}

impl fmt::Display for AbandonReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PlannedInOtherGeneration => {
                f.write_str("the backup was planned in another generation")
            }
            Self::InterruptedFinalBackup => {
                f.write_str("it is a final backup, and the cluster has started again")
            }
            Self::Stalled(time) => {
                write!(f, "timed out after {} s without progress", time.as_secs())
            }
            Self::NewerBackupPlanned { by } => write!(f, "superseded by backup {by}"),
            Self::NoCompletableCollection(lost) => {
                f.write_str("no collection can be completed any more")?;
                lost.iter()
                    .try_for_each(|(name, loss)| write!(f, "; {name}: {loss}"))
            }
        }
    }
}
