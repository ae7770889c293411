//! Detects when an update could leave no valid order in which to flush the segments.

use super::SegmentHolder;

impl SegmentHolder {
    /// Whether an appendable segment has unflushed moves to one that is no longer appendable.
    ///
    /// A point always moves from a segment that is not appendable to one that is. A cycle needs a way back among the
    /// earlier moves, and one step of that way is of this kind.
    pub fn may_get_flush_cycle(&self) -> bool {
        let is_appendable = |id| self.appendable_segments.contains_key(&id);
        self.unflushed_moves().into_iter().any(|(from, to)| is_appendable(from) && !is_appendable(to))
    }
}
