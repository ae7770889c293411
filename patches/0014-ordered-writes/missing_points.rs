//! Handles a write that finds a point on only some of the replicas.
//!
//! Upstream deactivates the replicas that report the point as missing. But when the first replica changes, an upsert or
//! a deletion may have reached only some replicas until its sender retries it. Also, a transfer's target can still hold
//! a point that has been deleted.

use crate::operations::types::{CollectionError, UpdateResult, UpdateStatus};
use crate::shards::shard::PeerId;

/// A write that succeeded on some replicas, while other up-to-date replicas lack one of its points.
pub(super) struct MissingPoint {
    pub error: CollectionError,
    found_on: usize,
    missing_on: usize,
}

impl MissingPoint {
    /// `counts` returns whether a peer's replica has every acknowledged write.
    pub fn among(
        successes: &[(PeerId, UpdateResult)],
        failures: &[(PeerId, CollectionError)],
        counts: impl Fn(PeerId) -> bool,
    ) -> Option<Self> {
        let completed = successes.iter().filter(|(_, result)| result.status == UpdateStatus::Completed);
        let missing = failures.iter().filter(|(peer, error)| counts(*peer) && error.is_missing_point());
        completed.clone().next()?;
        Some(Self {
            error: missing.clone().next()?.1.clone(),
            found_on: completed.filter(|(peer, _)| counts(*peer)).count(),
            missing_on: missing.count(),
        })
    }

    /// Whether the up-to-date replicas disagree, which means that another write to the point may be incomplete.
    pub fn is_disputed(&self) -> bool {
        self.found_on > 0
    }

    /// Whether most replicas report the point as missing, in which case they must not be deactivated.
    pub fn is_majority(&self) -> bool {
        self.missing_on > self.found_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSFER_TARGET: PeerId = 9;

    /// Returns whether the point is disputed, and whether the majority lacks it.
    fn verdict(found_on: &[PeerId], missing_on: &[PeerId]) -> Option<(bool, bool)> {
        let completed = UpdateResult {
            operation_id: None,
            status: UpdateStatus::Completed,
            clock_tag: None,
        };
        let missing = CollectionError::PointNotFound { missed_point_id: 1.into() };
        let successes: Vec<_> = found_on.iter().map(|peer| (*peer, completed)).collect();
        let failures: Vec<_> = missing_on.iter().map(|peer| (*peer, missing.clone())).collect();
        let point = MissingPoint::among(&successes, &failures, |peer| peer != TRANSFER_TARGET)?;
        Some((point.is_disputed(), point.is_majority()))
    }

    #[test]
    fn only_replicas_that_count_have_a_vote() {
        assert_eq!(verdict(&[1, 2], &[TRANSFER_TARGET]), None);
        assert_eq!(verdict(&[], &[1, 2]), None);
        assert_eq!(verdict(&[TRANSFER_TARGET], &[1, 2]), Some((false, true)));
        assert_eq!(verdict(&[1, TRANSFER_TARGET], &[2, 3]), Some((true, true)));
        assert_eq!(verdict(&[1], &[2]), Some((true, false)));
    }
}
