//! Lets points be deleted from a disk that is too full for other writes.

use std::path::Path;

use crate::operations::CollectionUpdateOperations;
use crate::operations::point_ops::PointOperations;

/// An upper bound for the log's record and for the changes to the segments, for each point.
const BYTES_PER_POINT: u64 = 64;

/// Whether the operation only deletes points, and the shard's disk has room for that. Filters are already resolved.
pub fn fit(shard: &Path, operation: &CollectionUpdateOperations) -> bool {
    let CollectionUpdateOperations::PointOperation(PointOperations::DeletePoints { ids }) = operation else {
        return false;
    };
    common::disk_reserve::check(shard, ids.len() as u64 * BYTES_PER_POINT).is_ok()
}
