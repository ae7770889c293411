//! What differs between releases: Qdrant's versions and patches.
//!
//! Qdrant opens files written by its own or an earlier version. It does not guarantee to open those of a later one, so
//! data moves from a newer to an older version only where that has been tested.

mod build;

use core::cmp::Ordering;

use semver::Version;

pub use self::build::{Build, NeedsPatches, UnexpectedVersionOutput};
use crate::ids::TaskId;
use crate::obstacle::Obstacle;

/// The placeholder for an unknown version, which is not comparable with any other.
pub const UNKNOWN_VERSION: &str = "unknown";

/// Whether `one` is an older version than `other`; `None` if either is unknown.
pub fn is_older_version(one: Option<&str>, other: Option<&str>) -> Option<bool> {
    let read = |release: Option<&str>| Version::parse(release?).ok();
    let (one, other) = (read(one)?, read(other)?);
    Some(one.cmp_precedence(&other) == Ordering::Less)
}

/// Returns the oldest of the Qdrant versions that these tasks report.
///
/// # Errors
/// Fails if there are no tasks, or if a task reports no valid version.
pub fn oldest_qdrant_version<'a>(
    tasks: impl IntoIterator<Item = (&'a TaskId, Option<&'a str>)>,
) -> Result<String, Obstacle> {
    let mut oldest: Option<&str> = None;
    for (task, runs) in tasks {
        let unknown = || format!("node {} does not report its Qdrant version", task.0);
        let runs = runs.ok_or_else(unknown)?;
        let older = match oldest {
            None => is_older_version(Some(runs), Some(runs)).map(|_| true),
            Some(oldest) => is_older_version(Some(runs), Some(oldest)),
        };
        if older.ok_or_else(unknown)? {
            oldest = Some(runs);
        }
    }
    let none = || "no node reports its Qdrant version".into();
    oldest.map(str::to_owned).ok_or_else(none)
}
