//! Measures this task's replicas for the controller.
//!
//! A replica's size is the disk space allocated to its files, because a transfer streams them as a sparse archive and
//! unpacks it on the fly. Qdrant's own numbers do not serve: telemetry omits indexes, and `/collections/{name}/memory`
//! counts the holes of sparse files and fails while any holder is unreachable.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use planner::ids::PeerId;
use serde::{Deserialize, Serialize};

use crate::platform::disk_usage::{allocated, entries};
use crate::platform::vitals::{ProcessUsage, disk_space};

/// The control port route that returns [`LocalSizes`].
pub(crate) const ROUTE: &str = "/v1/replica-sizes";
/// The directories of a replica that a transfer does not copy: the WAL, and segments that an optimizer is building.
const NOT_TRANSFERRED: [&str; 2] = ["wal", "temp_segments"];

/// Bytes by collection and shard id.
pub(super) type ShardBytes = BTreeMap<String, BTreeMap<u32, u64>>;

/// The request body of [`ROUTE`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SizesRequest {
    /// The peer that the caller expects at this address.
    #[serde(rename = "peer")]
    pub expected_peer: PeerId,
}

/// One task's replicas and resources, in bytes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LocalSizes {
    #[serde(rename = "replicas")]
    pub(super) replica_bytes: ShardBytes,
    /// Measured after the replicas, so that it accounts for all of them.
    pub(super) disk_free: Option<u64>,
    /// Qdrant's resident memory that is not backed by files.
    #[serde(rename = "memory")]
    pub(super) qdrant_anonymous_memory: Option<u64>,
}

/// Measures the replicas in Qdrant's `storage` directory. `pid` is Qdrant's process id. Blocks on file I/O.
pub(crate) fn measure(storage: &Path, pid: Option<u64>) -> io::Result<LocalSizes> {
    let mut replica_bytes = ShardBytes::new();
    for collection in entries(&storage.join("collections"))? {
        for shard in entries(&collection.path())? {
            if let Ok(id) = shard.file_name().to_string_lossy().parse() {
                let name = collection.file_name().to_string_lossy().into_owned();
                let bytes = allocated(&shard.path(), &NOT_TRANSFERRED)?;
                replica_bytes.entry(name).or_default().insert(id, bytes);
            }
        }
    }
    Ok(LocalSizes {
        replica_bytes,
        disk_free: disk_space(storage).map(|disk| disk.free),
        qdrant_anonymous_memory: pid
            .and_then(ProcessUsage::observe)
            .and_then(|it| it.anonymous_memory_bytes),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_replica_has_the_allocated_size_of_the_files_that_a_transfer_copies() {
        let storage = tempfile::tempdir().unwrap();
        assert!(
            measure(storage.path(), None)
                .unwrap()
                .replica_bytes
                .is_empty()
        );
        let write = |path: &str, length: usize| {
            let path = storage.path().join("collections/c").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let random: Vec<u8> = (0..length).map(|_| rand::random()).collect();
            fs::write(&path, random).unwrap();
            fs::File::options().write(true).open(path).unwrap()
        };
        write("config.json", 10);
        write("7/wal/open-1", MIB);
        write("7/temp_segments/s/vectors", MIB);
        let sparse = write("7/segments/s/vectors", MIB);
        sparse.set_len(32 << 20).unwrap();
        sparse.sync_all().unwrap();

        let sizes = measure(storage.path(), Some(std::process::id().into())).unwrap();
        let shards = Vec::from_iter(&sizes.replica_bytes["c"]);
        let [(7, bytes)] = shards[..] else {
            panic!("{shards:?}");
        };
        assert!((1 << 20..2 << 20).contains(bytes), "{bytes}");
        assert!(sizes.disk_free.is_some() && sizes.qdrant_anonymous_memory > Some(0));
    }
}
