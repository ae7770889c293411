//! Compares the vectors of segments by what no change of settings can alter.

use std::collections::BTreeMap;

use crate::common::operation_error::{OperationError, OperationResult};
use crate::data_types::vector_name_config::{DenseVectorConfig, SparseVectorConfig, VectorNameConfig};
use crate::types::{SegmentConfig, VectorNameBuf};

/// Each vector of a segment, in the form that creates it.
pub type VectorSchema = BTreeMap<VectorNameBuf, VectorNameConfig>;

pub fn of(segment: &SegmentConfig) -> VectorSchema {
    let dense = segment.vector_data.iter().map(|(name, vector)| {
        let dense = DenseVectorConfig {
            size: vector.size,
            distance: vector.distance,
            multivector_config: vector.multivector_config,
            datatype: vector.datatype,
        };
        (name.clone(), VectorNameConfig::dense(dense))
    });
    let sparse = segment.sparse_vector_data.iter().map(|(name, vector)| {
        let sparse = SparseVectorConfig { modifier: vector.modifier, datatype: vector.index.datatype };
        (name.clone(), VectorNameConfig::sparse(sparse))
    });
    dense.chain(sparse).collect()
}

/// Whether both store and compare the same values. All settings of a sparse vector can be changed.
pub fn are_alike(one: &VectorNameConfig, other: &VectorNameConfig) -> bool {
    let shape = |vector: &VectorNameConfig| match vector {
        VectorNameConfig::Dense(vector) => {
            let DenseVectorConfig { size, distance, multivector_config, datatype } = vector.dense;
            Some((size, distance, multivector_config, datatype.unwrap_or_default()))
        }
        VectorNameConfig::Sparse(_) => None,
    };
    shape(one) == shape(other)
}

/// Cancels an optimization that was configured before one of its vectors was replaced. The next one has the new settings.
pub(crate) fn check_merge(source: &SegmentConfig, target: &SegmentConfig) -> OperationResult<()> {
    let target = of(target);
    for (name, vector) in of(source) {
        if target.get(&name).is_some_and(|planned| !are_alike(planned, &vector)) {
            return Err(OperationError::cancelled(format!("The vector {name} was replaced since the optimizer started")));
        }
    }
    Ok(())
}
