//! Plans a manual restore: the next step, what it may delete, and what it may replace.
//!
//! The cluster keeps serving, so the job touches no other collection until all of its own are restored. It creates them
//! under unused names and marks them with its token. Aliases change at the end, after which the restored collections
//! are never deleted.
//!
//! Restoring in place during writes would leave replicas permanently diverged: Qdrant 1.19 has no write lock.

use derive_more::Display;

use crate::backup::restore::disaster_recovery::{
    CollectionUuids, MAX_CORRUPT_BACKUP_ATTEMPTS, lost_collections_among,
};
use crate::backup::restore::replicas::COLLECTIONS_PER_BATCH;
use crate::ids::Token;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::{JobCollectionState, NameTakeover, RestoreJob, RestoreJobState};
use crate::repair::cluster_view::ClusterView;

/// The next step of a manual restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// The restore job has finished or failed.
    Ended,
    /// Record that these collections are being restored, before any of them is created.
    MarkCollectionsRestoring(Vec<CollectionName>),
    /// Restore or resume these collections.
    RestoreCollections(Vec<CollectionName>),
    /// Check the restored collections once more before assigning aliases.
    RecheckRestoredCollections,
    /// Remove the job's token from the restored collections' metadata, and assign the aliases.
    AssignAliases,
    /// Delete these collections, then fail the job with this reason.
    RollBack(Vec<CollectionName>, String),
}

/// Derives the next step from the job's record.
pub fn next_job_step(job: &RestoreJob) -> JobStep {
    match &job.state {
        RestoreJobState::Finished | RestoreJobState::Failed(_) => JobStep::Ended,
        RestoreJobState::AssigningAliases => JobStep::AssignAliases,
        RestoreJobState::RollingBack(why) => {
            let begun = job
                .collections
                .iter()
                .filter(|(_, p)| p.state != JobCollectionState::NotStarted);
            JobStep::RollBack(begun.map(|(name, _)| name.clone()).collect(), why.clone())
        }
        RestoreJobState::Running => {
            // Finish partially restored collections before starting new ones, so that only a few exist at a time.
            let batch = |desired| {
                let pieces = job
                    .collections
                    .iter()
                    .filter(|(_, piece)| piece.state == desired);
                let names: Vec<_> = pieces
                    .map(|(name, _)| name.clone())
                    .take(COLLECTIONS_PER_BATCH)
                    .collect();
                (!names.is_empty()).then_some(names)
            };
            match (
                batch(JobCollectionState::Restoring),
                batch(JobCollectionState::NotStarted),
            ) {
                (Some(names), _) => JobStep::RestoreCollections(names),
                (None, Some(names)) => JobStep::MarkCollectionsRestoring(names),
                (None, None) => JobStep::RecheckRestoredCollections,
            }
        }
    }
}

/// Returns the restore job with collection `name` in state `at`.
pub fn with_collection_state(
    job: &RestoreJob,
    name: &CollectionName,
    at: JobCollectionState,
) -> RestoreJob {
    let mut job = job.clone();
    if let Some(piece) = job.collections.get_mut(name) {
        piece.state = at;
    }
    job
}

/// Returns the restore job with a new state. Ending a job clears the fields that older releases cannot read.
pub fn with_job_state(job: &RestoreJob, state: RestoreJobState) -> RestoreJob {
    let mut job = RestoreJob {
        state,
        ..job.clone()
    };
    if job.has_ended() {
        job.source_store = None;
        job.collections
            .values_mut()
            .for_each(|piece| piece.existing_collection = None);
    }
    job
}

/// Returns the restore job after its backup was found corrupt. The job is rolled back after [`MAX_CORRUPT_BACKUP_ATTEMPTS`] failures.
pub fn with_backup_corrupt(job: &RestoreJob, why: &str) -> RestoreJob {
    let mut job = job.clone();
    job.times_found_corrupt = job.times_found_corrupt.saturating_add(1);
    if job.times_found_corrupt >= MAX_CORRUPT_BACKUP_ATTEMPTS
        && job.state == RestoreJobState::Running
    {
        job.state = RestoreJobState::RollingBack(why.to_owned());
    }
    job
}

/// Returns the restore job after an operator cancels it. If aliases are being assigned, its collections are kept.
///
/// # Errors
/// The job has already ended.
pub fn with_job_cancelled(job: &RestoreJob, by: &str) -> Result<RestoreJob, &'static str> {
    let state = match job.state {
        RestoreJobState::Running | RestoreJobState::RollingBack(_) => {
            RestoreJobState::RollingBack(format!("cancelled by {by}"))
        }
        RestoreJobState::AssigningAliases => RestoreJobState::Failed(format!(
            "cancelled by {by} while aliases were being assigned; the restored collections are kept"
        )),
        RestoreJobState::Finished | RestoreJobState::Failed(_) => {
            return Err("the restore has already ended");
        }
    };
    Ok(with_job_state(job, state))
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
    /// The collection's metadata does not hold this job's token ([`crate::records::MARK`]).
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
}

/// Checks that the job may delete one of its own collections. `mark` is the collection's [`crate::records::MARK`],
/// freshly read.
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
    match job.collections.get(name).map(|piece| &piece.state) {
        None | Some(JobCollectionState::NotStarted) => {
            return Err(CollectionDeletionRefusal::NotStartedByJob);
        }
        Some(JobCollectionState::Done { .. }) if !undoing => {
            return Err(CollectionDeletionRefusal::CollectionRestored);
        }
        Some(JobCollectionState::Done { .. } | JobCollectionState::Restoring) => {}
    }
    match mark == Some(&job.token) {
        true => Ok(()),
        false => Err(CollectionDeletionRefusal::NoJobToken),
    }
}

/// Checks that the restore job may delete the existing collection `old`, which the restored collection `piece`
/// replaces. `uuid` and `mark` are those of `old`, freshly read.
///
/// # Errors
/// [`CollectionDeletionRefusal`].
pub fn may_replace_collection(
    job: &RestoreJob,
    piece: &CollectionName,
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
        .any(|piece| !matches!(piece.state, JobCollectionState::Done { .. }))
    {
        return Err(CollectionDeletionRefusal::NotAllRestored);
    }
    if job.collections.contains_key(old) || mark == Some(&job.token) {
        return Err(CollectionDeletionRefusal::CreatedByThisJob);
    }
    let Some(piece) = job.collections.get(piece) else {
        return Err(CollectionDeletionRefusal::NotStartedByJob);
    };
    match &piece.name_takeover {
        // Without a uuid, the old collection is indistinguishable from a recreated one.
        NameTakeover::ReplaceExisting { uuid: desired }
            if piece.existing_name() == old && !desired.is_empty() =>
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
        .map(|(name, piece)| match &piece.state {
            JobCollectionState::Done { uuid } => (name, Some(uuid)),
            _ => (name, None),
        });
    lost_collections_among(view, uuids, made)
}
