//! Keeps a write from waiting for a replica on an unresponsive node.
//!
//! The replica set then handles the error like any other replica failure.

use crate::operations::types::CollectionResult;
use crate::shards::remote_shard::RemoteShard;

/// Runs `update`, a write to the replica `holder`, and fails as soon as the replica's node is unresponsive.
///
/// # Cancel safety
///
/// As safe as `update`, which is dropped when the node is unresponsive.
pub async fn unless_silent<T>(
    holder: &RemoteShard,
    update: impl Future<Output = CollectionResult<T>>,
) -> CollectionResult<T> {
    let channels = &holder.channel_service;
    let address = channels.id_to_address.read().get(&holder.peer_id).cloned();
    let Some(address) = address else {
        // If the peer's address is unknown, let the update itself report the error.
        return update.await;
    };
    tokio::select! {
        biased;
        result = update => result,
        silence = channels.channel_pool.silence(&address) => Err(silence.into()),
    }
}
