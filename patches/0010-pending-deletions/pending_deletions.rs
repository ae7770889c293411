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
use segment::types::{PointIdType, SeqNumberType, SnapshotFormat};
use uuid::Uuid;

use crate::proxy_segment::ProxySegment;

/// The file that lists the pending deletions, stored among the segment's files. An unpatched Qdrant ignores it.
const FILE: &str = "pending_deletions.json";

/// The id of each deleted point, with the sequence number of the operation that deleted it.
type Deletions = Vec<(SeqNumberType, PointIdType)>;

/// Adds the deletions of this proxy to the archive, before the files of its segment.
pub fn archive(
    proxy: &ProxySegment,
    tar: &BuilderExt,
    format: SnapshotFormat,
) -> OperationResult<()> {
    let deleted = proxy.get_deleted_points();
    // In the other format each segment is a nested archive, and no extra files are allowed next to it.
    if deleted.is_empty() || !matches!(format, SnapshotFormat::Streamable) {
        return Ok(());
    }
    let mut deletions: Deletions = deleted
        .iter()
        .map(|(id, versions)| (versions.operation_version, *id))
        .collect();
    deletions.sort_unstable();
    let json = serde_json::to_vec(&deletions).map_err(unreadable)?;
    let path = Path::new(&proxy.segment_id()?).join("files").join(FILE);
    Ok(tar.blocking_append_data(&json, &path)?)
}

/// Applies the deletions that came with a segment which was just unpacked.
pub fn apply(path: &Path) -> OperationResult<()> {
    let file = path.join(FILE);
    if !path.is_dir() || !file.try_exists()? {
        return Ok(());
    }
    // A partial snapshot lacks some of the segment's files, so the segment cannot be opened.
    if !path.join(SEGMENT_MANIFEST_FILE_NAME).try_exists()? {
        let deletions: Deletions = serde_json::from_slice(&fs::read(&file)?).map_err(unreadable)?;
        let mut segment = load_segment(path, Uuid::nil(), None, &AtomicBool::new(false))?;
        segment.check_consistency_and_repair()?;
        for (operation, id) in deletions {
            segment.delete_point(operation, id, &HardwareCounterCell::disposable())?;
        }
        segment.flush(true)?;
    }
    Ok(fs::remove_file(file)?)
}

fn unreadable(error: serde_json::Error) -> OperationError {
    OperationError::service_error(format!("{FILE}: {error}"))
}
