//! Refuses a client's write whose vectors a segment would refuse, with the same error, before any replica logs it.

use std::collections::BTreeSet;
use std::time::Duration;

use api::grpc::raft_position;
use segment::common::operation_error::{OperationError, OperationResult};
use segment::data_types::vectors::DEFAULT_VECTOR_NAME;
use segment::types::SegmentConfig;
use shard::operations::CollectionUpdateOperations;
use shard::operations::point_ops::{
    BatchVectorStructPersisted, PointInsertOperationsInternal, PointOperations, VectorPersisted, VectorStructPersisted,
};
use shard::operations::vector_ops::VectorOperations;

use super::Collection;
use crate::config::CollectionParams;
use crate::operations::types::{CollectionError, CollectionResult};

/// How long a replica may take to catch up with the sender of a write.
const CATCH_UP: Duration = Duration::from_secs(10);

/// What a write has under the name of a vector.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// Only the name.
    Any,
    Sparse,
    Dense(usize),
    /// A row of a multivector.
    Row(usize),
}

impl Shape {
    pub fn of_rows(rows: &[Vec<f32>]) -> impl Iterator<Item = Self> {
        rows.iter().map(Vec::len).chain(rows.is_empty().then_some(0)).map(Self::Row)
    }
}

/// What a collection or a segment has under the name of a vector.
pub(crate) enum Kind {
    Sparse,
    Dense { size: usize, is_multi: bool },
}

pub(crate) trait Schema {
    fn kind(&self, name: &str) -> Option<Kind>;
}

impl Schema for CollectionParams {
    fn kind(&self, name: &str) -> Option<Kind> {
        match self.vectors.get_params(name) {
            Some(dense) => Some(Kind::Dense { size: dense.size.get() as usize, is_multi: dense.multivector_config.is_some() }),
            None => self.sparse_vectors.as_ref()?.contains_key(name).then_some(Kind::Sparse),
        }
    }
}

impl Schema for SegmentConfig {
    fn kind(&self, name: &str) -> Option<Kind> {
        match self.vector_data.get(name) {
            Some(dense) => Some(Kind::Dense { size: dense.size, is_multi: dense.multivector_config.is_some() }),
            None => self.sparse_vector_data.contains_key(name).then_some(Kind::Sparse),
        }
    }
}

impl Collection {
    /// Checks the name, kind and size of each vector that a write names.
    pub async fn check_written_vectors(&self, operation: &CollectionUpdateOperations) -> CollectionResult<()> {
        self.check_params(|params| check(params, operation)).await
    }

    /// The same for vectors that are not part of an operation yet.
    pub async fn check_shapes(&self, shapes: &BTreeSet<(String, Shape)>) -> CollectionResult<()> {
        self.check_params(|params| shapes.iter().try_for_each(|(name, shape)| check_shape(params, name, *shape))).await
    }

    /// Catches up with the node that has sent a write, if the write may have a vector that this node does not know yet.
    /// The segments would decline it after it has been confirmed. The error is transient, so it deactivates the replica.
    pub async fn wait_for_written_vectors(&self, operation: &CollectionUpdateOperations) -> CollectionResult<()> {
        let Some(entry) = raft_position::sender().applied.filter(|entry| *entry > *raft_position::applied().borrow()) else {
            return Ok(());
        };
        // Settings that are locked are changing, and the segments follow only afterwards.
        let fits = self.collection_config.try_read().is_ok_and(|config| check(&config.params, operation).is_ok());
        if fits || raft_position::reach(entry, CATCH_UP).await {
            return Ok(());
        }
        let why = format!("The write may have a new vector, and this node has not applied Raft entry {entry} in {CATCH_UP:?}");
        Err(CollectionError::pre_condition_failed(why))
    }

    async fn check_params(&self, check: impl Fn(&CollectionParams) -> OperationResult<()>) -> CollectionResult<()> {
        let config = self.collection_config.read().await;
        if check(&config.params).is_ok() {
            return Ok(());
        }
        drop(config);
        // This node may not have applied the Raft entry that creates the vector.
        crate::fresh_reads::prove().await?;
        let config = self.collection_config.read().await;
        Ok(check(&config.params)?)
    }
}

fn check(params: &CollectionParams, operation: &CollectionUpdateOperations) -> OperationResult<()> {
    use CollectionUpdateOperations::{PointOperation, VectorOperation};
    match operation {
        PointOperation(PointOperations::UpsertPoints(points)) => check_points(params, points),
        PointOperation(PointOperations::UpsertPointsConditional(upsert)) => check_points(params, &upsert.points_op),
        PointOperation(PointOperations::SyncPoints(batch)) => {
            batch.points.iter().try_for_each(|point| check_point(params, &point.vector))
        }
        VectorOperation(VectorOperations::UpdateVectors(update)) => {
            update.points.iter().try_for_each(|point| check_point(params, &point.vector))
        }
        VectorOperation(VectorOperations::DeleteVectors(_, names) | VectorOperations::DeleteVectorsByFilter(_, names)) => {
            names.iter().try_for_each(|name| check_shape(params, name, Shape::Any))
        }
        _ => Ok(()),
    }
}

fn check_points(params: &CollectionParams, points: &PointInsertOperationsInternal) -> OperationResult<()> {
    let batch = match points {
        PointInsertOperationsInternal::PointsList(list) => {
            return list.iter().try_for_each(|point| check_point(params, &point.vector));
        }
        PointInsertOperationsInternal::PointsBatch(batch) => &batch.vectors,
    };
    match batch {
        BatchVectorStructPersisted::Single(all) => {
            all.iter().try_for_each(|vector| check_shape(params, DEFAULT_VECTOR_NAME, Shape::Dense(vector.len())))
        }
        BatchVectorStructPersisted::MultiDense(all) => {
            all.iter().try_for_each(|rows| check_rows(params, DEFAULT_VECTOR_NAME, rows))
        }
        BatchVectorStructPersisted::Named(named) => named
            .iter()
            .try_for_each(|(name, all)| all.iter().try_for_each(|vector| check_named(params, name, vector))),
    }
}

fn check_point(params: &CollectionParams, vectors: &VectorStructPersisted) -> OperationResult<()> {
    match vectors {
        VectorStructPersisted::Single(vector) => check_shape(params, DEFAULT_VECTOR_NAME, Shape::Dense(vector.len())),
        VectorStructPersisted::MultiDense(rows) => check_rows(params, DEFAULT_VECTOR_NAME, rows),
        VectorStructPersisted::Named(named) => named.iter().try_for_each(|(name, vector)| check_named(params, name, vector)),
    }
}

pub(crate) fn check_named(schema: &impl Schema, name: &str, vector: &VectorPersisted) -> OperationResult<()> {
    match vector {
        VectorPersisted::Dense(vector) => check_shape(schema, name, Shape::Dense(vector.len())),
        VectorPersisted::MultiDense(rows) => check_rows(schema, name, rows),
        VectorPersisted::Sparse(_) => check_shape(schema, name, Shape::Sparse),
    }
}

fn check_rows(schema: &impl Schema, name: &str, rows: &[Vec<f32>]) -> OperationResult<()> {
    Shape::of_rows(rows).try_for_each(|shape| check_shape(schema, name, shape))
}

/// A multivector also takes a dense vector, as its only row.
fn check_shape(schema: &impl Schema, name: &str, shape: Shape) -> OperationResult<()> {
    let kind = schema.kind(name).ok_or_else(|| OperationError::vector_name_not_exists(name))?;
    match (kind, shape) {
        (_, Shape::Any) | (Kind::Sparse, Shape::Sparse) => Ok(()),
        (Kind::Sparse, Shape::Dense(_)) | (Kind::Dense { .. }, Shape::Sparse) => Err(OperationError::WrongSparse),
        (Kind::Dense { size, .. }, Shape::Dense(received_dim) | Shape::Row(received_dim)) if received_dim != size => {
            Err(OperationError::WrongVectorDimension { expected_dim: size, received_dim })
        }
        (Kind::Sparse | Kind::Dense { is_multi: false, .. }, Shape::Row(_)) => Err(OperationError::WrongMulti),
        (Kind::Dense { .. }, Shape::Dense(_) | Shape::Row(_)) => Ok(()),
    }
}
