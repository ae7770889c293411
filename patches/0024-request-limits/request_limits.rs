//! Refuses a request that would crash or stall every node, before it enters Raft or a shard's log.
//!
//! Only the node that receives a request checks it, so nodes with other limits still apply the same entries.

use std::cell::Cell;

use collection::operations::CollectionUpdateOperations;
use collection::operations::payload_ops::PayloadOps;
use collection::operations::point_ops::{PointInsertOperationsInternal, PointOperations};
use segment::types::Payload;
use serde::Serialize;
use serde_json::Value;

use crate::content_manager::errors::{StorageError, StorageResult};

/// Qdrant reads its log, its Raft entries and its files with a limit of 128 levels, some of which are its own.
const MAX_DEPTH: usize = 100;

/// Every node keeps an entry in memory, and its content in a file that each later change rewrites.
const MAX_ENTRY_BYTES: usize = 1 << 20;

const MAX_SHARDS: u64 = 1024;

/// The permitted range of each setting, by the object that contains it.
const RANGES: &[(&str, &str, u64, u64)] = &[
    ("create_collection", "shard_number", 1, MAX_SHARDS),
    ("wal_config", "wal_capacity_mb", 1, 4096),
    ("wal_config", "wal_segments_ahead", 0, 64),
    ("wal_config", "wal_retain_closed", 1, 65_536),
    ("hnsw_config", "m", 0, 512),
    ("hnsw_config", "payload_m", 0, 512),
    ("hnsw_config", "ef_construct", 4, 65_536),
    ("hnsw_config", "max_indexing_threads", 0, 256),
    ("optimizers_config", "max_segment_size", 1000, u64::MAX),
];

struct RestRequest {
    restores: bool,
    refused: Cell<bool>,
}

tokio::task_local! {
    static REST_REQUEST: RestRequest;
}

/// Runs the handler of a REST request, and also returns whether a limit refused it.
///
/// A request that `restores` a collection needs only the room for it: its settings were in use before.
pub async fn serve<F: Future>(restores: bool, handler: F) -> (F::Output, bool) {
    let refused = Cell::new(false);
    let handler = async { (handler.await, REST_REQUEST.with(|request| request.refused.get())) };
    REST_REQUEST.scope(RestRequest { restores, refused }, handler).await
}

pub(crate) fn restores() -> bool {
    REST_REQUEST.try_with(|request| request.restores).unwrap_or(false)
}

/// The error for a request that exceeds a limit.
pub fn refuse(why: impl ToString) -> StorageError {
    let _not_rest = REST_REQUEST.try_with(|request| request.refused.set(true));
    StorageError::bad_input(why.to_string())
}

fn is_deeper_than(value: &Value, levels: usize) -> bool {
    match (value, levels.checked_sub(1)) {
        (Value::Array(_) | Value::Object(_), None) => true,
        (Value::Array(items), Some(left)) => items.iter().any(|item| is_deeper_than(item, left)),
        (Value::Object(fields), Some(left)) => fields.values().any(|field| is_deeper_than(field, left)),
        _ => false,
    }
}

/// `levels_left` is `None` if the keys above the values are too deep already.
fn check_depth<'a>(what: &str, levels_left: Option<usize>, mut values: impl Iterator<Item = &'a Value>) -> StorageResult<()> {
    match levels_left {
        Some(left) if !values.any(|value| is_deeper_than(value, left)) => Ok(()),
        _ => Err(refuse(format!(
            "{what} is nested more deeply than the limit of {MAX_DEPTH} levels; store that part as a string",
        ))),
    }
}

/// Checks payloads that are stored below `above` levels of keys.
fn check_payloads<'a>(above: usize, payloads: impl Iterator<Item = &'a Payload>) -> StorageResult<()> {
    check_depth("the payload", MAX_DEPTH.checked_sub(above), payloads.flat_map(|payload| payload.0.values()))
}

fn check_points(points: &PointInsertOperationsInternal) -> StorageResult<()> {
    match points {
        PointInsertOperationsInternal::PointsBatch(batch) => check_payloads(0, batch.payloads.iter().flatten().flatten()),
        PointInsertOperationsInternal::PointsList(list) => check_payloads(0, list.iter().flat_map(|point| &point.payload)),
    }
}

/// Checks a client's write.
pub(crate) fn check_write(operation: &CollectionUpdateOperations) -> StorageResult<()> {
    use CollectionUpdateOperations::{PayloadOperation, PointOperation};
    match operation {
        PointOperation(PointOperations::UpsertPoints(points)) => check_points(points),
        PointOperation(PointOperations::UpsertPointsConditional(upsert)) => check_points(&upsert.points_op),
        PayloadOperation(PayloadOps::SetPayload(set) | PayloadOps::OverwritePayload(set)) => {
            let above = set.key.as_ref().map_or(0, |key| 1 + key.rest.len());
            check_payloads(above, std::iter::once(&set.payload))
        }
        _ => Ok(()),
    }
}

fn check_size(entry: &impl Serialize) -> StorageResult<()> {
    let bytes = serde_json::to_vec(entry)?.len();
    if bytes > MAX_ENTRY_BYTES {
        return Err(refuse(format!(
            "the change has {bytes} bytes, and the limit for one Raft entry is {MAX_ENTRY_BYTES}; \
             split it, or store large values in points",
        )));
    }
    Ok(())
}

/// Checks a change of the cluster metadata. The entrypoint's records grow with the number of collections.
pub(crate) fn check_cluster_metadata(key: &str, value: &Value) -> StorageResult<()> {
    check_depth("the value", Some(MAX_DEPTH), std::iter::once(value))?;
    if key.starts_with("entrypoint.") {
        return Ok(());
    }
    check_size(&(key, value))
}

/// Checks the number of shards of a new shard key, before Qdrant places them.
pub fn check_shard_key(shards: usize) -> StorageResult<()> {
    if restores() {
        return Ok(());
    }
    check_range("shards_number", shards as u64, 1, MAX_SHARDS)
}

fn check_range(name: &str, value: u64, min: u64, max: u64) -> StorageResult<()> {
    if value < min {
        return Err(refuse(format!("{name} is {value}, but must be at least {min}")));
    }
    if value > max {
        return Err(refuse(format!("{name} is {value}, but must be at most {max}")));
    }
    Ok(())
}

fn check_settings(name: &str, settings: &Value) -> StorageResult<()> {
    for (_, field, min, max) in RANGES.iter().filter(|(object, ..)| *object == name) {
        if let Some(value) = settings.get(field).and_then(Value::as_u64) {
            check_range(&format!("{name}.{field}").replace("create_collection.", ""), value, *min, *max)?;
        }
    }
    let is_setting = |field: &str| !(field == "metadata" && name.ends_with("_collection"));
    let mut fields = settings.as_object().into_iter().flatten().filter(|(field, _)| is_setting(field));
    fields.try_for_each(|(field, value)| check_settings(field, value))
}

/// Checks the size and the settings of a change that Raft would hand to every node.
pub(crate) fn check_change(change: &impl Serialize) -> StorageResult<()> {
    if restores() {
        return Ok(());
    }
    let entry = serde_json::to_value(change)?;
    // The values of a collection's metadata are four levels deep.
    check_depth("the change", Some(MAX_DEPTH + 4), std::iter::once(&entry))?;
    check_settings("", &entry)?;
    check_size(&entry)
}
