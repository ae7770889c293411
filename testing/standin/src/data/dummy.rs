//! Dummy shards: replicas that are in the cluster state but not loaded, so every read and write of them fails
//! (upstream shards/dummy_shard.rs, and `load` in shards/replica_set/mod.rs).

use std::io;
use std::path::PathBuf;

use crate::error::ApiError;
use crate::node::Node;

/// The marker file of a shard that was not fully initialized (upstream shards/mod.rs).
fn flag(node: &Node, collection: &str, shard_id: u32) -> PathBuf {
    let collection = node.settings.storage.join("collections").join(collection);
    collection.join(format!("shard_{shard_id}.initializing"))
}

/// Fails if this peer's replica is not loaded.
pub(crate) fn check_loaded(node: &Node, collection: &str, shard_id: u32) -> Result<(), ApiError> {
    match &node.settings.recovery_mode {
        Some(reason) => Err(ApiError::service(reason.clone())),
        None if flag(node, collection, shard_id).exists() => Err(ApiError::service(
            "Dirty shard - shard is not fully initialized",
        )),
        None => Ok(()),
    }
}

/// Removes the replica's initialization marker, because an incoming transfer replaces the replica with an empty one.
pub(crate) fn replace(node: &Node, collection: &str, shard_id: u32) -> io::Result<()> {
    match std::fs::remove_file(flag(node, collection, shard_id)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
