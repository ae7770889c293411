//! Keeps the order of flushes for a point that moved through a segment which an optimization has replaced since.

use std::cell::RefCell;

use super::{SegmentHolder, SegmentId};

impl SegmentHolder {
    /// The source and the target of the moves since the last complete flush.
    pub(super) fn unflushed_moves(&self) -> Vec<(SegmentId, SegmentId)> {
        let moves = RefCell::new(Vec::new());
        // The graph has no other way to list its edges.
        self.flush_dependency.lock().retain(|from, to, _| {
            moves.borrow_mut().push((*from, *to));
            true
        });
        moves.into_inner()
    }

    /// Sorts these segments with `sort`, which must not ignore the replaced segments between them.
    pub(super) fn sort_through_replaced(
        &self,
        segments: &[SegmentId],
        sort: impl FnOnce(&[SegmentId]) -> Vec<SegmentId>,
    ) -> Vec<SegmentId> {
        let mut all = segments.to_vec();
        for (_, target) in self.unflushed_moves() {
            if !all.contains(&target) {
                all.push(target);
            }
        }
        let mut sorted = sort(&all);
        sorted.retain(|id| segments.contains(id));
        sorted
    }
}
