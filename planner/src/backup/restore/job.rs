//! A restore that a person asked for: the next step, what it may delete, and what it may replace.
//!
//! It works beside collections that are served, so nothing that it did not make itself is touched before
//! all is made: what it makes has another name, or one that nobody had, and carries its mark. Names and
//! aliases change at the end, and from then on nothing is thrown away any more.
//!
//! A restore in place, under writers, would leave copies that differ for ever: Qdrant 1.19 has no
//! lock against writes.

use derive_more::Display;

use crate::backup::restore::everything::{TRIES, Uuids, lost_among};
use crate::backup::restore::replicas::BATCH;
use crate::ids::Token;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::{JobCollectionState, NameChange, RestoreJob, RestoreJobState};
use crate::repair::cluster_view::ClusterView;

/// What a job does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// Nothing.
    Over,
    /// Record that these collections are being restored, before any of them is created.
    Begin(Vec<CollectionName>),
    /// Restore or resume these collections.
    Make(Vec<CollectionName>),
    /// All are made: a last look, and then names may be given.
    Check,
    /// Names and aliases are given, and the mark is taken off.
    Name,
    /// What was made of these goes, and then the job has failed for this reason.
    Undo(Vec<CollectionName>, String),
}

/// What comes next, by the record.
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
            // Half-restored collections come first, so that few exist at a time.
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

/// The job once this piece is so far.
pub fn moved(job: &RestoreJob, name: &CollectionName, at: JobCollectionState) -> RestoreJob {
    let mut job = job.clone();
    if let Some(piece) = job.pieces.get_mut(name) {
        piece.at = at;
    }
    job
}

/// The job in this state.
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

/// The job once bytes of its backup were read here and found to be wrong, and why.
pub fn failed(job: &RestoreJob, why: &str) -> RestoreJob {
    let mut job = job.clone();
    job.tries = job.tries.saturating_add(1);
    if job.tries >= TRIES && job.state == RestoreJobState::Running {
        job.state = RestoreJobState::Undoing(why.to_owned());
    }
    job
}

/// The job once a person has called it off. While names are given, what was made is not thrown away any
/// more: it stays as it is.
///
/// # Errors
/// It is over; for people.
pub fn called_off(job: &RestoreJob, by: &str) -> Result<RestoreJob, &'static str> {
    let state = match job.state {
        RestoreJobState::Running | RestoreJobState::Undoing(_) => {
            RestoreJobState::Undoing(format!("called off by {by}"))
        }
        RestoreJobState::Naming => RestoreJobState::Failed(format!(
            "called off by {by} while names were given: what was restored stays"
        )),
        RestoreJobState::Finished | RestoreJobState::Failed(_) => return Err("it is over"),
    };
    Ok(in_state(job, state))
}

/// Why something is left alone.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum JobMustKeep {
    /// The job is not one that throws anything away now.
    #[display("the job throws nothing away any more")]
    Over,
    /// The job does not make it, or has not begun to.
    #[display("the job did not make it")]
    NotOurs,
    /// It is complete.
    #[display("it is restored")]
    Done,
    /// It has no mark, or another job's: somebody else made it.
    #[display("it does not carry the job's mark: somebody else made it")]
    NoMark,
    /// The job was not told to replace it.
    #[display("the job was not told to replace it")]
    NotAsked,
    /// Not everything is restored.
    #[display("not everything is restored")]
    Early,
    /// It is another collection than the one that was to be replaced.
    #[display("it is another collection than the one that was to be replaced")]
    Another,
    /// It is what the job has made.
    #[display("it is what the job has made")]
    Restored,
}

/// May the job throw away what there is of a collection that it makes? `mark` is what the collection
/// itself says ([`crate::records::MARK`]), read just before.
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

/// May the job delete the collection that one of its pieces replaces? `old` is that collection's name
/// and `uuid` and `mark` what it says of itself, read just before.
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
        // An old collection without a uuid cannot be told from another one.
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

/// The collections of a job that are not there, are others than those that were made, or have a shard
/// without a living Active copy, although they were made: before anybody is led to them they are made again.
///
/// # Errors
/// What could not be read; for people.
pub fn lost(
    view: &ClusterView,
    there: &Uuids,
    job: &RestoreJob,
) -> Result<Vec<CollectionName>, Obstacle> {
    let made = job.pieces.iter().map(|(name, piece)| match &piece.at {
        JobCollectionState::Done { uuid } => (name, Some(uuid)),
        _ => (name, None),
    });
    lost_among(view, there, made)
}
