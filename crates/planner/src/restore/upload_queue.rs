//! Decides which upload is a repeat of another, and how long one is remembered.
//!
//! Each restore discards the writes since the one before. A client whose request has timed out sends it again, so that
//! must get the outcome of the first. A client that has heard the outcome, and sends the file again, means it.

use crate::records::write_log::{Millis, millis};
use crate::records::{
    Operation, OperationPhase, QueuedUpload, RestoreJob, RestoreJobState, RestorePhase, UploadEnd,
};

/// A full queue refuses further uploads.
pub const MOST_WAITING: usize = 1000;
/// How long after an end that no client has heard a repeat may begin.
const UNHEARD_FOR: Millis = 15 * 60_000;
/// Qdrant's dashboard repeats a request within a second of any error. No person chooses a file that fast.
const BROWSER_RETRY: Millis = 2_000;
/// How long a repeat may take to send its file.
const LONGEST_TRANSFER: Millis = 6 * 3_600_000;

/// The upload that a request repeats, which has this `content` and `began` then. `queue` is in its order.
pub fn first_of<'a>(
    queue: &'a [QueuedUpload],
    content: &str,
    began: Millis,
) -> Option<&'a QueuedUpload> {
    let first = queue.iter().rfind(|it| it.content == content)?;
    let is_in_time = (first.end.as_ref()).is_none_or(|end| began < end.repeats_until);
    // Whoever uploads one file, another, and the first again, wants to end with the first.
    let is_overwritten =
        |it: &QueuedUpload| it.number > first.number && it.collection == first.collection;
    (is_in_time && !queue.iter().any(is_overwritten)).then_some(first)
}

/// Whether `job` is undoing `first`, whose record has no end yet. A request that joined it would be accepted in vain.
pub fn is_failing(first: &QueuedUpload, job: &RestoreJob) -> bool {
    use RestoreJobState::{Failed, RollingBack};
    first.end.is_none()
        && job.token == first.token
        && matches!(job.state, RollingBack(_) | Failed(_))
}

/// The end of an upload whose `job` has finished or is being undone. The store must have it before a client can rely on it,
/// or the next generation would restore the upload over that client's writes.
pub fn end_to_store(job: &RestoreJob) -> Option<Operation> {
    let why = match job.phase() {
        RestorePhase::Finished => return Some(job.into()),
        RestorePhase::RollingBack(why)
        | RestorePhase::RestoringUndoBackup(why)
        | RestorePhase::Failed(why) => why,
        RestorePhase::Restoring | RestorePhase::AssigningAliases => return None,
    };
    Some(Operation {
        phase: OperationPhase::Failed,
        outcome: why.message().to_owned(),
        ..job.into()
    })
}

/// Whether a repeat may get the outcome of `first`, now that its collection has this `uuid`. A success would be untrue of a
/// collection that has been deleted or replaced since.
pub fn outcome_stands(first: &QueuedUpload, uuid: Option<&str>) -> bool {
    (first.end.as_ref())
        .is_none_or(|end| end.failure.is_some() || (uuid.is_some() && end.uuid.as_deref() == uuid))
}

/// Returns the upload with the end of its restore, if `record` has one.
pub fn with_end(
    upload: &QueuedUpload,
    record: &Operation,
    uuid: Option<String>,
    (generation, now): (u64, Millis),
) -> Option<QueuedUpload> {
    let failure = match record.phase {
        OperationPhase::Waiting | OperationPhase::Running => return None,
        OperationPhase::Finished => None,
        OperationPhase::Failed => Some(record.outcome.clone()),
    };
    // A client that does not wait can see a failure in the record, before the queue has it.
    let repeats_until = match upload.is_answered {
        true => record.ended_at.map_or(now, millis),
        false => now + UNHEARD_FOR,
    };
    let end = UploadEnd {
        failure,
        uuid,
        generation,
        repeats_until,
    };
    Some(QueuedUpload {
        end: Some(end),
        ..upload.clone()
    })
}

/// Returns the upload after a client has been given its outcome, or its acceptance if it does not wait.
pub fn with_answer(upload: &QueuedUpload, is_browser: bool, now: Millis) -> QueuedUpload {
    let mut upload = upload.clone();
    upload.is_answered = true;
    if let Some(end) = &mut upload.end {
        let retries = is_browser && end.failure.is_some();
        end.repeats_until = now + if retries { BROWSER_RETRY } else { 0 };
    }
    upload
}

/// Whether no repeat can get this upload's outcome any more. A later generation may lack what it has restored.
pub fn is_forgotten(upload: &QueuedUpload, (generation, now): (u64, Millis)) -> bool {
    upload.end.as_ref().is_some_and(|end| {
        end.generation != generation || now > end.repeats_until.saturating_add(LONGEST_TRANSFER)
    })
}
