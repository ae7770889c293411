//! How a step of a restore ended.

use planner::names::CollectionName;
use planner::obstacle::Obstacle;
use planner::records::backup::ids::BackupId;

use crate::log::chain;

/// Why a step came to nothing.
#[derive(Debug)]
pub(super) enum Failed {
    /// Nothing can be said against the backup: again, after a while. For people.
    Wait(String),
    /// Somebody else has been at it since it was begun: what we know of it holds no longer. For people.
    Overtaken(String),
    /// Qdrant does not make this collection as the backup describes it. For people.
    Refused(String),
    /// Its bytes were read here and are wrong: it has a number of tries. For people.
    Set(BackupId, String),
}

pub(super) type Done<T> = Result<T, Failed>;

impl Failed {
    pub(super) fn words(self) -> String {
        match self {
            Self::Wait(why) | Self::Overtaken(why) | Self::Refused(why) | Self::Set(_, why) => why,
        }
    }
}

/// An error of unknown kind says nothing against the backup.
impl From<anyhow::Error> for Failed {
    fn from(error: anyhow::Error) -> Self {
        Self::Wait(format!("{error:#}"))
    }
}

impl From<Obstacle> for Failed {
    fn from(obstacle: Obstacle) -> Self {
        Self::Wait(obstacle.into())
    }
}

impl From<Failed> for anyhow::Error {
    fn from(failed: Failed) -> Self {
        Self::msg(failed.words())
    }
}

pub(super) fn wait(error: &(dyn std::error::Error + 'static)) -> Failed {
    Failed::Wait(chain(error))
}

/// What Qdrant refuses says nothing of the bytes: an older backup would be refused the same.
pub(super) fn named(name: &CollectionName, error: &qdrant_api::Error) -> Failed {
    Failed::Wait(format!("{name}: {}", chain(error)))
}

/// The same while the empty collection is made: there a bad request is about what the backup describes.
pub(super) fn not_made(name: &CollectionName, error: &qdrant_api::Error) -> Failed {
    match error.code() {
        Some(400 | 422) => Failed::Refused(named(name, error).words()),
        _ => named(name, error),
    }
}
