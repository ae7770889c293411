//! Decides how long the points that a repair has saved are kept, and which of them may be put back.

use crate::repair::content::{PointDigest, same_value};

/// Saved points are kept for this many full days after the day on which they were saved.
pub const RETENTION_DAYS: i32 = 7;

/// Whether points that were saved `days_ago` calendar days ago may be deleted. `None` is an unknown date.
pub fn is_expired(days_ago: Option<i32>) -> bool {
    days_ago.is_some_and(|days| days > RETENTION_DAYS)
}

/// Whether putting a saved point back undoes no later write: its `current` value must be one of those that the
/// replicas held when it was saved. `None` is an absent point.
pub fn may_restore_saved_point(
    seen: &[Option<PointDigest>],
    current: Option<&PointDigest>,
) -> bool {
    seen.iter().any(|seen| same_value(seen.as_ref(), current))
}
