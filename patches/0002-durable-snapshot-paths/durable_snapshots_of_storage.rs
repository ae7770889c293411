//! The storage crate's support for a shared snapshot directory. See the module of the same name in `collection`.

use std::env;
use std::path::{Path, PathBuf};

use collection::shards::shard::PeerId;

/// The default store, and the directory to which an operator moves files out of it.
const RESERVED: [&str; 2] = [".cluster", ".moved"];

/// Names the entry of the snapshot directory that contains the entrypoint's store.
const STORE_VARIABLE: &str = "QDRANT_STORE_DIRECTORY";

/// The directory of a collection's snapshots. Clients can read, replace and delete every file in it, so a collection
/// with the name of a reserved directory gets another one. No new collection can have a colon in its name.
pub fn directory_of_collection(snapshots: &Path, name: &str) -> PathBuf {
    if RESERVED.contains(&name) || env::var_os(STORE_VARIABLE).is_some_and(|store| store == name) {
        return snapshots.join(format!("collection:{name}"));
    }
    snapshots.join(name)
}

/// Prefixes the timestamp in a file name with the peer id, so that two peers never use the same file.
pub fn time_of_peer(time: &str, peer: PeerId) -> String {
    format!("{peer}-{time}")
}

/// Returns the temporary directory inside the snapshot directory if this node uses it. A node with a separate temporary
/// directory writes nothing there, so any files belong to other nodes.
pub fn own_temporary_files(in_snapshots: PathBuf, has_temporary_directory: bool) -> Option<PathBuf> {
    (!has_temporary_directory).then_some(in_snapshots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_peers_never_mean_the_same_file() {
        assert_eq!(time_of_peer("2026-08-04-12-30-59", 7), "7-2026-08-04-12-30-59");
    }

    #[test]
    fn temporary_files_of_other_nodes_are_left_alone() {
        let shared = PathBuf::from("snapshots/tmp");
        assert_eq!(own_temporary_files(shared.clone(), true), None);
        assert_eq!(own_temporary_files(shared.clone(), false), Some(shared));
    }
}
