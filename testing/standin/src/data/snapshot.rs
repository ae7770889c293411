//! Packs a replica into a shard snapshot and unpacks it. The tar has the same files as Qdrant's shard stream (upstream
//! local_shard/snapshot.rs, replica_set/snapshots.rs: segments, clocks, an empty WAL, the replica state, the shard
//! configuration), with all points in one segment.

use std::collections::BTreeMap;
use std::io::{self, Read as _};

use serde_json::Value;
use tar::{Archive, Builder, Header};

use super::clocks::{self, Ticks};
use super::{store, wal};
use crate::error::ApiError;

/// The archive path of the file that holds the points. A real segment is a directory of binary files.
const POINTS: &str = "segments/00000000-0000-4000-8000-000000000000/files/points.jsonl";
/// The other files that every segment has. The segment state is archived last.
const FORMAT: &str = "segments/00000000-0000-4000-8000-000000000000/files/version.info";
const STATE: &str = "segments/00000000-0000-4000-8000-000000000000/files/segment.json";
/// The segment manifest, present only in partial snapshots, which always include files with version 0.
const MANIFEST: &str = "segments/00000000-0000-4000-8000-000000000000/files/segment_manifest.json";
const VERSIONS: &[u8] =
    br#"{"segment_id":"00000000-0000-4000-8000-000000000000","segment_version":0,
    "file_versions":{"points.jsonl":null}}"#;

/// Builds the shard snapshot (a tar archive) of a replica with these points.
///
/// # Errors
/// When the tar writer fails, which is not expected because it writes to memory.
pub(crate) fn archive(
    points: &[Value],
    (replica, index): (&Value, u64),
    ticks: &Ticks,
    partial: bool,
) -> io::Result<Vec<u8>> {
    let mut text = String::new();
    for point in points {
        text.push_str(&point.to_string());
        text.push('\n');
    }
    let mut builder = Builder::new(Vec::new());
    let (newest, oldest) = (clocks::to_json(ticks), clocks::to_json(&Ticks::new()));
    for (name, bytes) in [
        (MANIFEST, VERSIONS),
        (POINTS, text.as_bytes()),
        (FORMAT, b"0.6.0"),
        (STATE, br#"{"version":0}"#),
        (clocks::FLUSHED, newest.as_bytes()),
        ("oldest_clocks.json", oldest.as_bytes()),
        (&format!("wal/closed-{}", index.max(1)), wal::EMPTY),
        ("replica_state.json", replica.to_string().as_bytes()),
        (
            "shard_config.json",
            br#"{"version":"0.4.2","type":"ReplicaSet"}"#,
        ),
    ] {
        if name == MANIFEST && !partial {
            continue;
        }
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        builder.append_data(&mut header, name, bytes)?;
    }
    builder.into_inner()
}

/// Extracts the points from a shard snapshot, followed by those of its log, the index at which the log goes on, and the
/// clocks by then (upstream local_shard/mod.rs, `load_from_wal`).
///
/// # Errors
/// When the archive is invalid. As in Qdrant, truncation is detected only if a required file is missing.
pub(crate) fn unpack(bytes: &[u8]) -> Result<(Vec<Value>, u64, Ticks), ApiError> {
    let (mut found, mut log) = (None, BTreeMap::new());
    let (mut is_replica, mut ticks) = (false, Ticks::new());
    let mut archive = Archive::new(bytes);
    for entry in archive.entries().map_err(broken)? {
        let mut entry = entry.map_err(broken)?;
        let path = entry.path().map_err(broken)?.into_owned();
        if path.as_os_str() == MANIFEST {
            return Err(broken("a segment contains segment manifest"));
        }
        is_replica |= path.ends_with("replica_state.json");
        let index = path
            .to_str()
            .and_then(|it| it.strip_prefix("wal/closed-")?.parse().ok());
        if let Some(index) = index {
            entry
                .read_to_end(log.entry(index).or_default())
                .map_err(broken)?;
        }
        if path.as_os_str() == clocks::FLUSHED {
            let file = serde_json::from_reader(&mut entry).map_err(broken)?;
            ticks = clocks::from_json(&file).ok_or_else(|| broken("invalid clocks"))?;
        }
        // Qdrant loads a shard without segments, with a warning.
        if path.as_os_str() == "segments" {
            found.get_or_insert_default();
        }
        if path.as_os_str() == POINTS {
            let mut text = String::new();
            entry.read_to_string(&mut text).map_err(broken)?;
            let points: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
            found = Some(points.map_err(broken)?);
        }
    }
    let points = found.filter(|_| is_replica);
    let mut points = points.ok_or_else(|| broken("a file is missing"))?;
    let (logged, index) = wal::replay(&log, &mut ticks)
        .map_err(|why| ApiError::service(format!("Failed to read WAL during recovery: {why}")))?;
    points.extend(logged);
    points
        .iter()
        .try_for_each(|point| store::id_of(point).map(drop))?;
    Ok((points, index, ticks))
}

fn broken(why: impl std::fmt::Display) -> ApiError {
    ApiError::bad_input(format!("failed to read the snapshot archive: {why}"))
}
