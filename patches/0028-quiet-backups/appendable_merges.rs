//! Keeps the small segment that a snapshot leaves behind from causing the merge of an indexed one.
//!
//! A merge needs three segments. With two appendable ones, the smallest indexed segment would be the third.

pub mod leftover_merges;

use segment::entry::ReadSegmentEntry as _;

use crate::optimizers::segment_optimizer::OptimizationPlanner;
use crate::segment_holder::SegmentId;

/// Narrows the merge `candidates`, which are sorted by size. Returns how many segments are not to be counted.
///
/// A second appendable segment is tolerated. From three on, they are merged with each other.
pub fn narrow(planner: &OptimizationPlanner, candidates: &mut Vec<(SegmentId, usize)>) -> usize {
    let is_appendable = |(id, _): &(SegmentId, usize)| planner.remaining()[id].read().is_appendable();
    let appendable: Vec<_> = candidates.iter().copied().filter(is_appendable).collect();
    if appendable.len() == candidates.len() {
        return 0;
    }
    match appendable[..] {
        [] | [_] => 0,
        [smaller, _] => {
            candidates.retain(|candidate| *candidate != smaller);
            1
        }
        _ => {
            *candidates = appendable;
            0
        }
    }
}
