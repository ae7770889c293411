//! Compares releases of Qdrant.
//!
//! A Qdrant opens files of its own release and of earlier ones. That it opens those of a later one nobody
//! promises, so files go from newer to older only where somebody has seen that it works.

use core::cmp::Ordering;

use semver::Version;

use crate::ids::TaskId;
use crate::obstacle::Obstacle;

/// Stands for a release that is not known: it cannot be compared with any.
pub const UNKNOWN: &str = "unknown";

/// Whether `one` is an older release than `other`; `None`: one of them is not known.
pub fn is_older(one: Option<&str>, other: Option<&str>) -> Option<bool> {
    let read = |release: Option<&str>| Version::parse(release?).ok();
    let (one, other) = (read(one)?, read(other)?);
    Some(one.cmp_precedence(&other) == Ordering::Less)
}

/// The oldest Qdrant of these tasks, each with what it says that it runs.
///
/// # Errors
/// A task that does not say it, or there is none; for people.
pub fn oldest<'a>(
    tasks: impl IntoIterator<Item = (&'a TaskId, Option<&'a str>)>,
) -> Result<String, Obstacle> {
    let mut oldest: Option<&str> = None;
    for (task, runs) in tasks {
        let unknown = || format!("task {} does not say which Qdrant it runs", task.0);
        let runs = runs.ok_or_else(unknown)?;
        let older = match oldest {
            None => is_older(Some(runs), Some(runs)).map(|_| true),
            Some(oldest) => is_older(Some(runs), Some(oldest)),
        };
        if older.ok_or_else(unknown)? {
            oldest = Some(runs);
        }
    }
    let none = || "no task says which Qdrant it runs".into();
    oldest.map(str::to_owned).ok_or_else(none)
}
