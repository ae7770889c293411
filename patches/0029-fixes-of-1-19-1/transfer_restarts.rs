//! Lets a node apply the restart of a transfer again, after it has crashed in the middle of it.

use std::path::Path;

use api::grpc::raft_position;
use collection::collection::Collection;
use collection::shards::transfer::ShardTransfer;
use common::fs::{atomic_save_json, read_json};

use crate::content_manager::errors::StorageResult;

/// The Raft entry of the collection's last restart, and the transfer as it was before.
const FILE: &str = "restarted_transfer.json";

/// Returns the transfer that the Raft entry being applied restarts. `listed` is the one that the collection lists now.
///
/// If that entry was interrupted, this lists the old transfer again, so that all steps of the restart are repeated.
pub(crate) async fn old_transfer(
    collection: &Collection,
    directory: &Path,
    listed: Option<ShardTransfer>,
) -> StorageResult<Option<ShardTransfer>> {
    let (file, entry) = (directory.join(FILE), raft_position::applying());
    if file.try_exists()? {
        let (recorded, old): (u64, ShardTransfer) = read_json(&file)?;
        if recorded == entry {
            let shards = collection.shards_holder();
            let shards = shards.read().await;
            shards.register_abort_transfer(&old.key())?;
            shards.register_start_shard_transfer(old.clone())?;
            return Ok(Some(old));
        }
    }
    if let Some(listed) = &listed {
        atomic_save_json(&file, &(entry, listed))?;
    }
    Ok(listed)
}
