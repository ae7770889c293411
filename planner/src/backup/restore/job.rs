//! Plans a manual restore: the next step, what it may delete, and what it may replace.
//!
//! The cluster keeps serving, so the job touches no other collection until all of its own are restored. It creates them
//! under unused names and marks them with its token. Aliases change at the end, after which the restored collections
//! are never deleted.
//!
//! Restoring in place during writes would leave replicas permanently diverged: Qdrant 1.19 has no write lock.

use derive_more::Display;

use crate::backup::restore::everything::{TRIES, Uuids, lost_among};
use crate::backup::restore::replicas::BATCH;
use crate::ids::Token;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::{JobCollectionState, NameChange, RestoreJob, RestoreJobState};
use crate::repair::cluster_view::ClusterView;

/// The next step of a manual restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// The restore job has finished or failed.
    Over,
    /// Record that these collections are being restored, before any of them is created.
    Begin(Vec<CollectionName>),
    /// Restore or resume these collections.
    Make(Vec<CollectionName>),
    /// Check the restored collections once more before assigning aliases.
    Check,
    /// Remove the job's token from the restored collections' metadata, and assign the aliases.
    Name,
    /// Delete these collections, then fail the job with this reason.
    Undo(Vec<CollectionName>, String),
}

/// Derives the next step from the job's record.
pub fn next_job_step(job: &RestoreJob) -> JobStep {
    match &job.state {
        RestoreJobState::Finished | RestoreJobState::Failed(_) => JobStep::Over,
        RestoreJobState::Naming => JobStep::Name,
        RestoreJobState::Undoing(why) => {
            let begun = job
                .pieces
                .iter()
                .filter(|(_, p)| p.at != JobCollectionState::Waiting);
            JobStep::Undo(begun.map(|(name, _)| name.clone()).collect(), why.clone())
        }
        RestoreJobState::Running => {
            // Finish partially restored collections before starting new ones, so that only a few exist at a time.
            let batch = |wanted| {
                let pieces = job.pieces.iter().filter(|(_, piece)| piece.at == wanted);
                let names: Vec<_> = pieces.map(|(name, _)| name.clone()).take(BATCH).collect();
                (!names.is_empty()).then_some(names)
            };
            match (
                batch(JobCollectionState::Making),
                batch(JobCollectionState::Waiting),
            ) {
                (Some(names), _) => JobStep::Make(names),
                (None, Some(names)) => JobStep::Begin(names),
                (None, None) => JobStep::Check,
            }
        }
    }
}

/// Returns the restore job with collection `name` in state `at`.
pub fn moved(job: &RestoreJob, name: &CollectionName, at: JobCollectionState) -> RestoreJob {
    let mut job = job.clone();
    if let Some(piece) = job.pieces.get_mut(name) {
        piece.at = at;
    }
    job
}

/// Returns the restore job with a new state. Ending a job clears the fields that older releases cannot read.
pub fn in_state(job: &RestoreJob, state: RestoreJobState) -> RestoreJob {
    let mut job = RestoreJob {
        state,
        ..job.clone()
    };
    if job.is_over() {
        job.source = None;
        job.pieces
            .values_mut()
            .for_each(|piece| piece.present = None);
    }
    job
}

/// Returns the restore job after its backup was found corrupt. The job is rolled back after [`TRIES`] failures.
pub fn failed(job: &RestoreJob, why: &str) -> RestoreJob {
    let mut job = job.clone();
    job.tries = job.tries.saturating_add(1);
    if job.tries >= TRIES && job.state == RestoreJobState::Running {
        job.state = RestoreJobState::Undoing(why.to_owned());
    }
    job
}

/// Returns the restore job after an operator cancels it. If aliases are being assigned, its collections are kept.
///
/// # Errors
/// The job has already ended.
pub fn cancelled(job: &RestoreJob, by: &str) -> Result<RestoreJob, &'static str> {
    let state = match job.state {
        RestoreJobState::Running | RestoreJobState::Undoing(_) => {
            RestoreJobState::Undoing(format!("cancelled by {by}"))
        }
        RestoreJobState::Naming => RestoreJobState::Failed(format!(
            "cancelled by {by} while aliases were being assigned; the restored collections are kept"
        )),
        RestoreJobState::Finished | RestoreJobState::Failed(_) => {
            return Err("the restore has already ended");
        }
    };
    Ok(in_state(job, state))
}

/// Why a restore job must not delete or replace a collection.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum JobMustKeep {
    /// The job is assigning aliases or has ended.
    #[display("the restore can no longer be rolled back")]
    Over,
    /// The collection is not part of the job, or the job has not started on it.
    #[display("the restore did not create it")]
    NotOurs,
    /// The collection is fully restored.
    #[display("it is already restored")]
    Done,
    /// The collection's metadata does not hold this job's token ([`crate::records::MARK`]).
    #[display(
        "the collection's metadata does not contain this restore's marker, so the restore did not create it"
    )]
    NoMark,
    /// The request did not ask to replace the collection.
    #[display("the restore request did not ask to replace the collection")]
    NotAsked,
    /// Some of the job's collections are not restored yet.
    #[display("not all collections are restored yet")]
    Early,
    /// The collection's uuid has changed since the request.
    #[display("the collection was recreated after the restore was requested")]
    Another,
    /// The collection is one of the job's own.
    #[display("this restore created it")]
    Restored,
}

/// Checks that the job may delete one of its own collections. `mark` is the collection's [`crate::records::MARK`],
/// freshly read.
///
/// # Errors
/// [`JobMustKeep`].
pub fn may_delete(
    job: &RestoreJob,
    name: &CollectionName,
    mark: Option<&Token>,
) -> Result<(), JobMustKeep> {
    let undoing = match job.state {
        RestoreJobState::Running => false,
        RestoreJobState::Undoing(_) => true,
        RestoreJobState::Naming | RestoreJobState::Finished | RestoreJobState::Failed(_) => {
            return Err(JobMustKeep::Over);
        }
    };
    match job.pieces.get(name).map(|piece| &piece.at) {
        None | Some(JobCollectionState::Waiting) => return Err(JobMustKeep::NotOurs),
        Some(JobCollectionState::Done { .. }) if !undoing => return Err(JobMustKeep::Done),
        Some(JobCollectionState::Done { .. } | JobCollectionState::Making) => {}
    }
    match mark == Some(&job.token) {
        true => Ok(()),
        false => Err(JobMustKeep::NoMark),
    }
}

/// Checks that the restore job may delete the existing collection `old`, which the restored collection `piece`
/// replaces. `uuid` and `mark` are those of `old`, freshly read.
///
/// # Errors
/// [`JobMustKeep`].
pub fn may_replace(
    job: &RestoreJob,
    piece: &CollectionName,
    old: &CollectionName,
    uuid: &str,
    mark: Option<&Token>,
) -> Result<(), JobMustKeep> {
    if job.state != RestoreJobState::Naming {
        return Err(JobMustKeep::Early);
    }
    if job
        .pieces
        .values()
        .any(|piece| !matches!(piece.at, JobCollectionState::Done { .. }))
    {
        return Err(JobMustKeep::Early);
    }
    if job.pieces.contains_key(old) || mark == Some(&job.token) {
        return Err(JobMustKeep::Restored);
    }
    let Some(piece) = job.pieces.get(piece) else {
        return Err(JobMustKeep::NotOurs);
    };
    match &piece.then {
        // Without a uuid, the old collection is indistinguishable from a recreated one.
        NameChange::Replace { uuid: wanted } if piece.subject() == old && !wanted.is_empty() => {
            match wanted == uuid {
                true => Ok(()),
                false => Err(JobMustKeep::Another),
            }
        }
        NameChange::Nothing
        | NameChange::Name
        | NameChange::Switch
        | NameChange::Replace { .. } => Err(JobMustKeep::NotAsked),
    }
}

/// The job's collections that are missing, were replaced, or have a shard without a live Active replica. They are
/// restored again before any alias points to them.
///
/// # Errors
/// The state of a collection is unknown.
pub fn lost(
    view: &ClusterView,
    uuids: &Uuids,
    job: &RestoreJob,
) -> Result<Vec<CollectionName>, Obstacle> {
    let made = job.pieces.iter().map(|(name, piece)| match &piece.at {
        JobCollectionState::Done { uuid } => (name, Some(uuid)),
        _ => (name, None),
    });
    lost_among(view, uuids, made)
}
