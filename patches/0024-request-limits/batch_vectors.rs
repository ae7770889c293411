//! Checks the vectors of a batch before its first operation is applied. That one is checked when it runs.

use api::grpc::qdrant as grpc;
use api::rest::{BatchVectorStruct, PointInsertOperations, Vector, VectorStruct};
use collection::collection::written_vectors::Shape;
use segment::data_types::vectors::DEFAULT_VECTOR_NAME;
use storage::content_manager::errors::StorageError;
use storage::content_manager::toc::TableOfContent;
use storage::rbac::{AccessRequirements, Auth};
use tonic::Status;

use super::UpdateOperation;

/// The distinct names and shapes of a batch's vectors.
#[derive(Default)]
pub struct Shapes(std::collections::BTreeSet<(String, Shape)>);

impl Shapes {
    pub fn of_rest(operations: &[UpdateOperation]) -> Self {
        let mut all = Self::default();
        for operation in operations.iter().skip(1) {
            match operation {
                UpdateOperation::Upsert(operation) => match &operation.upsert {
                    PointInsertOperations::PointsList(list) => list.points.iter().for_each(|point| all.add_point(&point.vector)),
                    PointInsertOperations::PointsBatch(batch) => all.add_columns(&batch.batch.vectors),
                },
                UpdateOperation::UpdateVectors(operation) => {
                    operation.update_vectors.points.iter().for_each(|point| all.add_point(&point.vector));
                }
                UpdateOperation::DeleteVectors(operation) => {
                    operation.delete_vectors.vector.iter().for_each(|name| all.add(name, Shape::Any));
                }
                _ => {}
            }
        }
        all
    }

    pub fn of_grpc(operations: &[grpc::PointsUpdateOperation]) -> Result<Self, Status> {
        use grpc::points_update_operation::Operation;
        let mut all = Self::default();
        for operation in operations.iter().skip(1).flat_map(|operation| &operation.operation) {
            let points: Vec<&grpc::Vectors> = match operation {
                Operation::Upsert(list) => list.points.iter().flat_map(|point| &point.vectors).collect(),
                Operation::UpdateVectors(list) => list.points.iter().flat_map(|point| &point.vectors).collect(),
                Operation::DeleteVectors(deletion) => {
                    deletion.vectors.iter().flat_map(|vectors| &vectors.names).for_each(|name| all.add(name, Shape::Any));
                    continue;
                }
                _ => continue,
            };
            for vectors in points {
                all.add_point(&VectorStruct::try_from(vectors.clone())?);
            }
        }
        Ok(all)
    }

    pub async fn check(self, toc: &TableOfContent, collection: &str, auth: &Auth) -> Result<(), StorageError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let pass = auth.unlogged_access().check_collection_access(collection, AccessRequirements::new().write())?;
        Ok(toc.get_collection(&pass).await?.check_shapes(&self.0).await?)
    }

    fn add(&mut self, name: &str, shape: Shape) {
        self.0.insert((name.to_owned(), shape));
    }

    fn add_rows(&mut self, name: &str, rows: &[Vec<f32>]) {
        Shape::of_rows(rows).for_each(|shape| self.add(name, shape));
    }

    fn add_named(&mut self, name: &str, vector: &Vector) {
        match vector {
            Vector::Dense(vector) => self.add(name, Shape::Dense(vector.len())),
            Vector::MultiDense(rows) => self.add_rows(name, rows),
            Vector::Sparse(_) => self.add(name, Shape::Sparse),
            // Inference has not produced the vector yet.
            _ => self.add(name, Shape::Any),
        }
    }

    fn add_point(&mut self, vectors: &VectorStruct) {
        match vectors {
            VectorStruct::Single(vector) => self.add(DEFAULT_VECTOR_NAME, Shape::Dense(vector.len())),
            VectorStruct::MultiDense(rows) => self.add_rows(DEFAULT_VECTOR_NAME, rows),
            VectorStruct::Named(named) => named.iter().for_each(|(name, vector)| self.add_named(name, vector)),
            _ => self.add(DEFAULT_VECTOR_NAME, Shape::Any),
        }
    }

    fn add_columns(&mut self, vectors: &BatchVectorStruct) {
        match vectors {
            BatchVectorStruct::Single(all) => all.iter().for_each(|vector| self.add(DEFAULT_VECTOR_NAME, Shape::Dense(vector.len()))),
            BatchVectorStruct::MultiDense(all) => all.iter().for_each(|rows| self.add_rows(DEFAULT_VECTOR_NAME, rows)),
            BatchVectorStruct::Named(named) => {
                named.iter().for_each(|(name, all)| all.iter().for_each(|vector| self.add_named(name, vector)));
            }
            _ => self.add(DEFAULT_VECTOR_NAME, Shape::Any),
        }
    }
}
