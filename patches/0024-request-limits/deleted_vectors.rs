//! Applies a write that a transfer delivers after one of its vectors was deleted, without that vector.
//!
//! The target learns of the deletion from Raft, also while it is Dead, and gets earlier writes and batches of points from
//! the source afterwards. It would decline them whole, and the source does not wait for that result. A vector that
//! the segments lack is a deleted one, because a target that is behind has caught up before it logs the write.

use segment::types::SegmentConfig;
use shard::operations::point_ops::{
    BatchVectorStructPersisted, PointInsertOperationsInternal, PointOperations, VectorStructPersisted,
};
use shard::operations::vector_ops::VectorOperations;
use shard::operations::{CollectionUpdateOperations, OperationWithClockTag};
use shard::segment_holder::locked::LockedSegmentHolder;

use crate::collection::written_vectors::{Schema, check_named};

/// Whether a transfer delivers this write, and it can name vectors. A client's write has a clock that is not forced.
pub(crate) fn is_transferred(write: &OperationWithClockTag) -> bool {
    use CollectionUpdateOperations::{PointOperation, VectorOperation};
    let has_vectors = match &write.operation {
        PointOperation(PointOperations::DeletePoints { .. } | PointOperations::DeletePointsByFilter(_)) => false,
        other => matches!(other, PointOperation(_) | VectorOperation(_)),
    };
    has_vectors && write.clock_tag.is_none_or(|tag| tag.force)
}

/// Call this from the update worker: the segments' vectors change only there, whereas the settings run ahead.
pub(crate) async fn without(
    segments: &LockedSegmentHolder,
    write: OperationWithClockTag,
) -> CollectionUpdateOperations {
    if !is_transferred(&write) {
        return write.operation;
    }
    let segments = segments.clone();
    let schema = tokio::task::spawn_blocking(move || {
        let segment = segments.read().random_appendable_segment()?;
        let schema = segment.get().read().config().clone();
        Some(schema)
    });
    let mut operation = write.operation;
    match schema.await {
        Ok(Some(schema)) => strip(&schema, &mut operation),
        Ok(None) => log::warn!("No appendable segment tells which vectors a transferred write may have"),
        Err(error) => log::warn!("Cannot read which vectors a transferred write may have: {error}"),
    }
    operation
}

fn strip(schema: &SegmentConfig, operation: &mut CollectionUpdateOperations) {
    use CollectionUpdateOperations::{PointOperation, VectorOperation};
    match operation {
        PointOperation(PointOperations::UpsertPoints(points)) => strip_points(schema, points),
        PointOperation(PointOperations::UpsertPointsConditional(upsert)) => strip_points(schema, &mut upsert.points_op),
        PointOperation(PointOperations::SyncPoints(batch)) => {
            batch.points.iter_mut().for_each(|point| strip_point(schema, &mut point.vector));
        }
        VectorOperation(VectorOperations::UpdateVectors(update)) => {
            update.points.iter_mut().for_each(|point| strip_point(schema, &mut point.vector));
        }
        VectorOperation(VectorOperations::DeleteVectors(_, names) | VectorOperations::DeleteVectorsByFilter(_, names)) => {
            names.retain(|name| schema.kind(name).is_some());
        }
        // The size of a raw vector depends on its encoding, so only its name counts.
        other => {
            let names = schema.vector_data.keys().chain(schema.sparse_vector_data.keys());
            other.retain_vector_names(&names.cloned().collect());
        }
    }
}

fn strip_points(schema: &SegmentConfig, points: &mut PointInsertOperationsInternal) {
    match points {
        PointInsertOperationsInternal::PointsList(list) => {
            list.iter_mut().for_each(|point| strip_point(schema, &mut point.vector));
        }
        PointInsertOperationsInternal::PointsBatch(batch) => {
            if let BatchVectorStructPersisted::Named(named) = &mut batch.vectors {
                named.retain(|name, all| all.iter().all(|vector| check_named(schema, name, vector).is_ok()));
            }
        }
    }
}

/// A vector that does not fit was deleted too: its name has been created again since.
fn strip_point(schema: &SegmentConfig, vectors: &mut VectorStructPersisted) {
    if let VectorStructPersisted::Named(named) = vectors {
        named.retain(|name, vector| check_named(schema, name, vector).is_ok());
    }
}
