//! The errors of a restore step.

use planner::names::CollectionName;
use planner::obstacle::Obstacle;
use planner::records::backup::ids::BackupId;
use planner::restore::wait_reason::{DecisionReason, WaitReason};

use crate::log::error_chain;

/// Why a step failed. Each variant carries a message for the operator.
#[derive(Clone, Debug)]
pub(super) enum StepError {
    /// A transient error that does not count against the backup. The step is retried.
    Transient(WaitReason),
    /// Disaster recovery cannot continue until the cause is fixed or an operator decides. The step is retried.
    NeedsOperatorDecision(DecisionReason),
    /// Another controller or a client changed the state during the step, so the step's observations are stale.
    StateChangedConcurrently(String),
    /// Qdrant rejects the collection's configuration from the backup.
    CollectionConfigRejected(String),
    /// A task has no room for the data. A manual restore is rolled back; disaster recovery retries the step.
    NoCapacity(String),
    /// This task read the backup's data and found it corrupt. This counts toward the backup's retry limit.
    BackupCorrupt(BackupId, String),
    /// Disaster recovery no longer tries this fold of the collection.
    ReplayGivenUp(String),
}

pub(super) type StepResult<T> = Result<T, StepError>;

impl StepError {
    pub(super) fn into_message(self) -> String {
        match self {
            Self::Transient(why) => why.to_string(),
            Self::NeedsOperatorDecision(why) => why.to_string(),
            Self::StateChangedConcurrently(why)
            | Self::CollectionConfigRejected(why)
            | Self::NoCapacity(why)
            | Self::ReplayGivenUp(why)
            | Self::BackupCorrupt(_, why) => why,
        }
    }
}

/// An unclassified error does not count against the backup.
impl From<anyhow::Error> for StepError {
    fn from(error: anyhow::Error) -> Self {
        WaitReason::CallFailed(format!("{error:#}")).into()
    }
}

impl From<Obstacle> for StepError {
    fn from(obstacle: Obstacle) -> Self {
        WaitReason::PreconditionFailed(obstacle).into()
    }
}

impl From<WaitReason> for StepError {
    fn from(why: WaitReason) -> Self {
        Self::Transient(why)
    }
}

impl From<DecisionReason> for StepError {
    fn from(why: DecisionReason) -> Self {
        Self::NeedsOperatorDecision(why)
    }
}

impl From<StepError> for anyhow::Error {
    fn from(failed: StepError) -> Self {
        Self::msg(failed.into_message())
    }
}

pub(super) fn transient(error: &(dyn std::error::Error + 'static)) -> StepError {
    WaitReason::CallFailed(error_chain(error)).into()
}

/// An error from Qdrant does not mean that the backup is corrupt: an older backup would fail in the same way.
pub(super) fn qdrant_error(name: &CollectionName, error: &qdrant_api::Error) -> StepError {
    let why = format!("{name}: {}", error_chain(error));
    match is_out_of_capacity(&why) {
        true => StepError::NoCapacity(why),
        false => WaitReason::CallFailed(why).into(),
    }
}

/// Whether Qdrant's error is one of the patches `disk-reserve` and `request-limits` about room, or ENOSPC.
pub(super) fn is_out_of_capacity(error: &str) -> bool {
    let signs = [
        "not enough disk space",
        "not enough memory mappings",
        "No space left on device",
    ];
    signs.iter().any(|sign| error.contains(sign))
}

/// Like [`qdrant_error`], for a request that creates a collection. A 400 or 422 means that Qdrant rejects the
/// configuration, unless it lacks the room.
pub(super) fn collection_creation_error(
    name: &CollectionName,
    error: &qdrant_api::Error,
) -> StepError {
    match (qdrant_error(name, error), error.code()) {
        (StepError::Transient(WaitReason::CallFailed(why)), Some(400 | 422)) => {
            StepError::CollectionConfigRejected(why)
        }
        (other, _) => other,
    }
}
