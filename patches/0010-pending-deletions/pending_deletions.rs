//! Includes a proxy segment's pending deletions in the snapshot of the wrapped segment.
//!
//! A segment's files do not change during an optimization: a proxy holds its deletions in memory, and the write-ahead
//! log persists them. A shard's snapshot stream contains those files but not the log.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use common::counter::hardware_counter::HardwareCounterCell;
use common::tar_ext::BuilderExt;
use fs_err as fs;
use segment::common::operation_error::{OperationError, OperationResult};
use segment::entry::entry_point::{NonAppendableSegmentEntry as _, StorageSegmentEntry as _};
use segment::entry::snapshot_entry::SnapshotEntry as _;
use segment::segment::snapshot::SEGMENT_MANIFEST_FILE_NAME;
use segment::segment_constructor::load_segment;
use segment::types::{PayloadKeyType, PointIdType, SeqNumberType, SnapshotFormat, VectorNameBuf};
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::proxy_segment::{ProxyIndexChange, ProxySegment};

/// The file that lists the deleted points, stored among the segment's files. An unpatched Qdrant ignores it.
const POINTS: &str = "pending_deletions.json";

/// The id of each deleted point, with the sequence number of the operation that deleted it.
type Points = Vec<(SeqNumberType, PointIdType)>;

/// The file that lists the deleted vectors and indexes. New ones need no entry, because loading a shard creates them.
const SCHEMA: &str = "pending_schema_deletions.json";

type Schema = (Vec<VectorNameBuf>, Vec<PayloadKeyType>);

/// Adds the deletions of this proxy to the archive, before the files of its segment.
pub fn archive(
    proxy: &ProxySegment,
    tar: &BuilderExt,
    format: SnapshotFormat,
) -> OperationResult<()> {
    // In the other format each segment is a nested archive, and no extra files are allowed next to it.
    if !matches!(format, SnapshotFormat::Streamable) {
        return Ok(());
    }
    let files = Path::new(&proxy.segment_id()?).join("files");
    let deleted = proxy.get_deleted_points().iter();
    let mut points: Points = deleted.map(|(id, versions)| (versions.operation_version, *id)).collect();
    points.sort_unstable();
    if !points.is_empty() {
        tar.blocking_append_data(&serde_json::to_vec(&points).map_err(unreadable)?, &files.join(POINTS))?;
    }
    let changes = proxy.get_vector_name_changes();
    let vectors = changes.iter_ordered().map(|(name, _)| name).filter(|name| changes.is_wrapped_data_stale(name));
    let indexes = proxy.get_index_changes().iter_ordered();
    let indexes = indexes.filter_map(|(key, change)| matches!(change, ProxyIndexChange::Delete(_)).then_some(key));
    let schema: Schema = (vectors.cloned().collect(), indexes.cloned().collect());
    if schema != Schema::default() {
        tar.blocking_append_data(&serde_json::to_vec(&schema).map_err(unreadable)?, &files.join(SCHEMA))?;
    }
    Ok(())
}

/// Applies the deletions that came with a segment which was just unpacked.
pub fn apply(path: &Path) -> OperationResult<()> {
    if !path.is_dir() {
        return Ok(());
    }
    let points: Points = take(&path.join(POINTS))?;
    let (vectors, indexes): Schema = take(&path.join(SCHEMA))?;
    // A partial snapshot lacks some of the segment's files, so the segment cannot be opened.
    let is_partial = path.join(SEGMENT_MANIFEST_FILE_NAME).try_exists()?;
    if is_partial || (points.is_empty() && vectors.is_empty() && indexes.is_empty()) {
        return Ok(());
    }
    let mut segment = load_segment(path, Uuid::nil(), None, &AtomicBool::new(false))?;
    segment.check_consistency_and_repair()?;
    for name in vectors {
        segment.delete_vector_name(segment.version(), &name)?;
    }
    for key in indexes {
        segment.delete_field_index(segment.version(), &key)?;
    }
    for (operation, id) in points {
        segment.delete_point(operation, id, &HardwareCounterCell::disposable())?;
    }
    segment.flush(true).map(drop)
}

/// Reads and removes a file, if it exists.
fn take<T: DeserializeOwned + Default>(file: &Path) -> OperationResult<T> {
    if !file.try_exists()? {
        return Ok(T::default());
    }
    let content = serde_json::from_slice(&fs::read(file)?).map_err(unreadable)?;
    fs::remove_file(file)?;
    Ok(content)
}

fn unreadable(error: serde_json::Error) -> OperationError {
    OperationError::service_error(format!("pending deletions: {error}"))
}
