//! Plans a manual restore: the next step, what it may delete, and what it may replace.
//!
//! The cluster keeps serving, so the job touches no other collection until all of its own are restored, unless it is to
//! keep their names ([`super::protection`]). It creates its collections under unused names and marks them with its
//! token. Aliases change at the end, after which the restored collections are never deleted.

use derive_more::Display;

use crate::cluster::view::ClusterView;
use crate::ids::Token;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::{
    JobCollectionState, NameTakeover, Operation, OperationPhase, PutBack, RestoreJob,
    RestoreJobState, RestoreKind, RestorePhase, UndoBackup,
};
use crate::restore::disaster_recovery::{
    CollectionUuids, MAX_CORRUPT_BACKUP_ATTEMPTS, lost_collections_among,
};
use crate::restore::protection::has_names_to_close;
use crate::restore::put_back;
use crate::restore::replicas::COLLECTIONS_PER_BATCH;
use crate::restore::rollback::with_job_aborted;
use crate::time::Utc;

/// The next step of a manual restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// The restore job has finished or failed.
    Ended,
    /// Make the job's backup from earlier ones and the write log up to this time.
    Fold(Utc),
    /// Restore shards into their live collections ([`super::lost_shards`]).
    RestoreLostShards,
    /// [Prepare](super::preparation) the rest, then close the collections that give up their names.
    CloseReplacedCollections,
    /// Make the undo backup.
    BackUpReplacedCollections,
    /// Record that these collections are being restored, before any of them is created.
    MarkCollectionsRestoring(Vec<CollectionName>),
    /// Restore or resume these collections.
    RestoreCollections(Vec<CollectionName>),
    /// Check the restored collections once more before assigning aliases.
    RecheckRestoredCollections,
    /// Count or insert the next points that the live collection lacks ([`super::put_back`]).
    PutPointsBack(PutBack),
    /// Delete the temporary collection, and end the job.
    EndPutBack,
    /// Remove the job's token from the restored collections' metadata, and assign the aliases.
    AssignAliases,
    /// Delete these collections. Then restore the undo backup if that is needed, or fail the job with this reason.
    RollBack(Vec<CollectionName>, String),
}

/// Derives the next step from the job's record.
pub fn next_job_step(job: &RestoreJob) -> JobStep {
    match job.phase() {
        RestorePhase::Restoring => match job.kind() {
            RestoreKind::PointInTime(until) => JobStep::Fold(until),
            RestoreKind::LostShards => JobStep::RestoreLostShards,
            RestoreKind::Backup | RestoreKind::Upload => next_step_from_backup(job),
        },
        RestorePhase::AssigningAliases => JobStep::AssignAliases,
        RestorePhase::RollingBack(why) => {
            let names = job.unfinished_collections().cloned().collect();
            JobStep::RollBack(names, why.message().to_owned())
        }
        RestorePhase::RestoringUndoBackup(_) => batch(job, &JobCollectionState::Restoring)
            .map_or(JobStep::AssignAliases, JobStep::RestoreCollections),
        RestorePhase::Finished | RestorePhase::Failed(_) => JobStep::Ended,
    }
}

fn next_step_from_backup(job: &RestoreJob) -> JobStep {
    let needs_backup = job.undo_backup == Some(UndoBackup::Pending);
    if has_names_to_close(job) {
        return JobStep::CloseReplacedCollections;
    }
    if job.keeps_names && needs_backup {
        return JobStep::BackUpReplacedCollections;
    }
    // Finish partially restored collections before starting new ones, so that only a few exist at a time.
    let restoring = batch(job, &JobCollectionState::Restoring);
    match (restoring, batch(job, &JobCollectionState::NotStarted)) {
        (Some(names), _) => JobStep::RestoreCollections(names),
        (None, Some(names)) => JobStep::MarkCollectionsRestoring(names),
        // As late as possible, because the replaced collections still take writes.
        (None, None) if needs_backup => JobStep::BackUpReplacedCollections,
        (None, None) => match &job.put_back {
            None => JobStep::RecheckRestoredCollections,
            Some(_) if put_back::is_done(job) => JobStep::EndPutBack,
            Some(progress) => JobStep::PutPointsBack(progress.clone()),
        },
    }
}

/// The first collections in this state, if there are any.
fn batch(job: &RestoreJob, state: &JobCollectionState) -> Option<Vec<CollectionName>> {
    let targets = (job.collections.iter()).filter(|(_, target)| target.state == *state);
    let names = targets.map(|(name, _)| name.clone());
    let names: Vec<_> = names.take(COLLECTIONS_PER_BATCH).collect();
    (!names.is_empty()).then_some(names)
}

/// Returns the restore job with collection `name` in state `at`.
pub fn with_collection_state(
    job: &RestoreJob,
    name: &CollectionName,
    at: JobCollectionState,
) -> RestoreJob {
    let mut job = job.clone();
    if let Some(target) = job.collections.get_mut(name) {
        target.state = at;
    }
    job
}

/// Returns the restore job with a new state. Ending a job opens its names, and clears what only a running job needs.
pub fn with_job_state(job: &RestoreJob, state: RestoreJobState) -> RestoreJob {
    let mut job = RestoreJob {
        state,
        ..job.clone()
    };
    if job.state == RestoreJobState::AssigningAliases && !job.closed.is_empty() {
        let replaced: Vec<_> = job.replaced_collections().cloned().collect();
        job.closed.extend(replaced);
    }
    if job.has_ended() {
        (job.source_store, job.undo_backup, job.keeps_names) = (None, None, false);
        (job.until, job.lost_shards, job.put_back) = (None, None, None);
        job.further_losses.clear();
        job.closed.clear();
        for target in job.collections.values_mut() {
            target.existing_collection = None;
            target.aliases.clear();
        }
    }
    job
}

/// Returns the job as it has ended, if the late write of a deposed leader has taken it back to an earlier step.
pub fn with_recorded_end(job: &RestoreJob, record: &Operation) -> Option<RestoreJob> {
    let state = match record.phase {
        OperationPhase::Finished => RestoreJobState::Finished,
        OperationPhase::Failed => RestoreJobState::Failed(record.outcome.clone()),
        OperationPhase::Waiting | OperationPhase::Running => return None,
    };
    Some(with_job_state(job, state))
}

/// Whether `found` is the late write of a deposed leader, given what this leader has last `written` in its term. A new
/// job after an end and a cancellation stand, because a deposed leader may have told its client that they are accepted.
pub fn is_late_write(written: &RestoreJob, found: &RestoreJob) -> bool {
    use RestoreJobState::{AssigningAliases, Failed, RollingBack, Running};
    if found.token != written.token {
        return !written.has_ended();
    }
    let is_cancellation = matches!(
        (&written.state, &found.state),
        (Running, RollingBack(_)) | (AssigningAliases, Failed(_))
    ) && *found == with_job_state(written, found.state.clone());
    found != written && !is_cancellation
}

/// Returns the restore job after its backup was found corrupt. The job is rolled back after [`MAX_CORRUPT_BACKUP_ATTEMPTS`] failures.
pub fn with_backup_corrupt(job: &RestoreJob, why: &str) -> RestoreJob {
    let mut job = job.clone();
    job.times_found_corrupt = job.times_found_corrupt.saturating_add(1);
    match job.times_found_corrupt >= MAX_CORRUPT_BACKUP_ATTEMPTS {
        true => with_job_aborted(&job, why),
        false => job,
    }
}

/// Why a restore job must not delete or replace a collection.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum CollectionDeletionRefusal {
    /// The job is assigning aliases or has ended.
    #[display("the restore can no longer be rolled back")]
    JobFinishingOrEnded,
    /// The collection is not part of the job, or the job has not started on it.
    #[display("the restore did not create it")]
    NotStartedByJob,
    #[display("it is already restored")]
    CollectionRestored,
    /// The collection's metadata does not hold this job's token.
    #[display(
        "the collection's metadata does not contain this restore's marker, so the restore did not create it"
    )]
    NoJobToken,
    #[display("the restore request did not ask to replace the collection")]
    ReplaceNotRequested,
    /// Some of the job's collections are not restored yet.
    #[display("not all collections are restored yet")]
    NotAllRestored,
    /// The collection's uuid has changed since the request.
    #[display("the collection was recreated after the restore was requested")]
    UuidChanged,
    #[display("this restore created it")]
    CreatedByThisJob,
    #[display("it has not been backed up yet")]
    NotBackedUp,
    #[display("it still takes writes")]
    OpenToClients,
}

/// Checks that the job may delete one of its own collections. `mark` is the token in its metadata, freshly read.
///
/// # Errors
/// [`CollectionDeletionRefusal`].
pub fn may_delete_own_collection(
    job: &RestoreJob,
    name: &CollectionName,
    mark: Option<&Token>,
) -> Result<(), CollectionDeletionRefusal> {
    let undoing = match job.state {
        RestoreJobState::Running => false,
        RestoreJobState::RollingBack(_) => true,
        RestoreJobState::AssigningAliases
        | RestoreJobState::Finished
        | RestoreJobState::Failed(_) => {
            return Err(CollectionDeletionRefusal::JobFinishingOrEnded);
        }
    };
    match job.collections.get(name).map(|target| &target.state) {
        None | Some(JobCollectionState::NotStarted) => {
            return Err(CollectionDeletionRefusal::NotStartedByJob);
        }
        Some(JobCollectionState::Done { .. }) if !undoing && !put_back::is_done(job) => {
            return Err(CollectionDeletionRefusal::CollectionRestored);
        }
        Some(JobCollectionState::Done { .. } | JobCollectionState::Restoring) => {}
    }
    match mark == Some(&job.token) {
        true => Ok(()),
        false => Err(CollectionDeletionRefusal::NoJobToken),
    }
}

/// Checks that the restore job may delete the existing collection `old`, which the restored collection `target_name`
/// replaces. `uuid` and `mark` are those of `old`, freshly read.
///
/// # Errors
/// [`CollectionDeletionRefusal`].
pub fn may_replace_collection(
    job: &RestoreJob,
    target_name: &CollectionName,
    old: &CollectionName,
    uuid: &str,
    mark: Option<&Token>,
) -> Result<(), CollectionDeletionRefusal> {
    if job.state != RestoreJobState::AssigningAliases {
        return Err(CollectionDeletionRefusal::NotAllRestored);
    }
    if job
        .collections
        .values()
        .any(|target| !matches!(target.state, JobCollectionState::Done { .. }))
    {
        return Err(CollectionDeletionRefusal::NotAllRestored);
    }
    if job.undo_backup == Some(UndoBackup::Pending) {
        return Err(CollectionDeletionRefusal::NotBackedUp);
    }
    if job.collections.contains_key(old) || mark == Some(&job.token) {
        return Err(CollectionDeletionRefusal::CreatedByThisJob);
    }
    let Some(target) = job.collections.get(target_name) else {
        return Err(CollectionDeletionRefusal::NotStartedByJob);
    };
    match &target.name_takeover {
        // Without a uuid, the old collection is indistinguishable from a recreated one.
        NameTakeover::ReplaceExisting { uuid: desired }
            if target.existing_name() == old && !desired.is_empty() =>
        {
            match desired == uuid {
                true => Ok(()),
                false => Err(CollectionDeletionRefusal::UuidChanged),
            }
        }
        NameTakeover::NoTakeover
        | NameTakeover::AliasUnusedOriginalName
        | NameTakeover::SwitchAlias
        | NameTakeover::ReplaceExisting { .. } => {
            Err(CollectionDeletionRefusal::ReplaceNotRequested)
        }
    }
}

/// A restored collection that a client has deleted or recreated.
pub fn deleted_by_client<'a>(
    job: &'a RestoreJob,
    uuids: &CollectionUuids,
) -> Option<&'a CollectionName> {
    let mut targets = job.collections.iter();
    let deleted = targets.find(|(name, target)| match &target.state {
        JobCollectionState::Done { uuid } => uuids.get(*name) != Some(uuid),
        JobCollectionState::NotStarted | JobCollectionState::Restoring => false,
    });
    deleted.map(|(name, _)| name)
}

/// The job's collections that are missing, were replaced, or have a shard without a live Active replica. They are
/// restored again before any alias points to them.
///
/// # Errors
/// The state of a collection is unknown.
pub fn collections_to_restore_again(
    view: &ClusterView,
    uuids: &CollectionUuids,
    job: &RestoreJob,
) -> Result<Vec<CollectionName>, Obstacle> {
    let made = job
        .collections
        .iter()
        .map(|(name, target)| match &target.state {
            JobCollectionState::Done { uuid } => (name, Some(uuid)),
            _ => (name, None),
        });
    lost_collections_among(view, uuids, made)
}
