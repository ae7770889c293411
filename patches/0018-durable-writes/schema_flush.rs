//! Flushes all segments before any schema change that would make earlier writes impossible to replay.

use segment::common::operation_error::OperationResult;
use shard::operations::{CollectionUpdateOperations, FieldIndexOperations, VectorNameOperations};
use shard::segment_holder::{FlushMode, SegmentHolder};

/// Flushes all segments, and waits for it.
pub(super) fn flush(segments: &SegmentHolder) -> OperationResult<()> {
    segments.flush_all(FlushMode::Sync, false).map(drop)
}

pub(super) fn before(segments: &SegmentHolder, operation: &CollectionUpdateOperations) -> OperationResult<()> {
    if matches!(
        operation,
        CollectionUpdateOperations::VectorNameOperation(VectorNameOperations::DeleteVectorName(_))
            | CollectionUpdateOperations::FieldIndexOperation(FieldIndexOperations::CreateIndex(_))
    ) {
        flush(segments)?;
    }
    Ok(())
}
