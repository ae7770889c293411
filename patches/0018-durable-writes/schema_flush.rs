//! Flushes all segments before any schema change that would make earlier writes impossible to replay.

use segment::common::operation_error::OperationResult;
use shard::operations::{CollectionUpdateOperations, FieldIndexOperations, VectorNameOperations};

/// A shim for v1.18, where the flush mode is a `bool`. In later releases, Qdrant's own `FlushMode` shadows this type.
#[allow(dead_code)]
struct FlushMode;

#[allow(dead_code, non_upper_case_globals)]
impl FlushMode {
    const Sync: bool = true;
}

/// Flushes all segments, and waits for it.
pub(super) fn flush(segments: &shard::segment_holder::SegmentHolder) -> OperationResult<()> {
    #[allow(unused_imports)]
    use shard::segment_holder::*;

    segments.flush_all(FlushMode::Sync, false).map(drop)
}

pub(super) fn before(
    segments: &shard::segment_holder::SegmentHolder,
    operation: &CollectionUpdateOperations,
) -> OperationResult<()> {
    if matches!(
        operation,
        CollectionUpdateOperations::VectorNameOperation(VectorNameOperations::DeleteVectorName(_))
            | CollectionUpdateOperations::FieldIndexOperation(FieldIndexOperations::CreateIndex(_))
    ) {
        flush(segments)?;
    }
    Ok(())
}
