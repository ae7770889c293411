//! Makes an update by id change every point that exists, even if some of its ids are missing.
//!
//! Upstream stops after the batch of 32 that contains the first missing point. That batch differs between replicas if
//! the ids come from a hash map, and on a transfer's target, which does not have all points yet.

use segment::common::operation_error::{OperationError, OperationResult};
use shard::segment_holder::SegmentHolder;

use crate::operations::CollectionUpdateOperations;

/// Returns the operation without its missing points, and the error to report after it is applied.
pub(super) fn select(
    segments: &SegmentHolder,
    mut operation: CollectionUpdateOperations,
) -> (CollectionUpdateOperations, OperationResult<()>) {
    use CollectionUpdateOperations::{PayloadOperation, VectorOperation};
    let needs_points = matches!(operation, PayloadOperation(_) | VectorOperation(_));
    let Some(ids) = needs_points.then(|| operation.point_ids()).flatten() else {
        return (operation, Ok(()));
    };
    let existing = segments.select_existing_points(ids.clone());
    let Some(missed_point_id) = ids.into_iter().find(|id| !existing.contains(id)) else {
        return (operation, Ok(()));
    };
    operation.retain_point_ids(|id| existing.contains(id));
    (operation, Err(OperationError::PointIdError { missed_point_id }))
}
