//! Creates the shard keys that Qdrant's own recovery needs. Without them it skips their shards, and answers "ok".

use std::path::Path;

use collection::collection::Collection;
use collection::shards::shard::PeerId;
use segment::types::ShardKey;

use super::layout::{Layout, StoredKey};
use crate::content_manager::collection_meta_ops::{CollectionMetaOperations, CreateShardKey, DropShardKey};
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::TableOfContent;
use crate::dispatcher::Dispatcher;
use crate::rbac::Auth;

/// Gives each missing key the shard ids that it has in the snapshot, because a point's shard depends on them.
pub async fn create_missing_keys(
    (dispatcher, auth, toc): (&Dispatcher, &Auth, &TableOfContent),
    collection: &Collection,
    unpacked: &Path,
) -> StorageResult<()> {
    if !toc.is_distributed() {
        return Ok(());
    }
    let unpacked = unpacked.to_owned();
    let layout = tokio::task::spawn_blocking(move || Layout::read(&unpacked)).await??;
    let submit = async |operation| dispatcher.submit_collection_meta_op(operation, auth.clone(), None).await;
    let create = async |shard_key: ShardKey, shards: usize, peers: &[PeerId]| {
        crate::request_limits::check_shard_key(shards)?;
        let (collection_name, placement) = (collection.name().to_owned(), vec![peers.to_vec(); shards]);
        let create = CreateShardKey { collection_name, shard_key, placement, initial_state: None };
        submit(CollectionMetaOperations::CreateShardKey(create)).await
    };
    for StoredKey { key, shard_ids } in layout.keys {
        let state = collection.state().await;
        let existing = state.shards_key_mapping.get(&key);
        if existing.is_some_and(|ids| ids.len() == shard_ids.len() && shard_ids.iter().all(|id| ids.contains(id))) {
            continue;
        }
        let to_skip = shard_ids.first().and_then(|first| first.checked_sub(state.max_shard_id() + 1));
        let Some(to_skip) = to_skip.filter(|_| existing.is_none()) else {
            let why = format!("The shards of the key {key} cannot get their ids {shard_ids:?}; recover the snapshot under a new name");
            return Err(StorageError::bad_input(why));
        };
        let filler = (to_skip > 0).then(|| ShardKey::from(format!("temporary-{}", uuid::Uuid::new_v4())));
        if let Some(filler) = &filler {
            create(filler.clone(), to_skip as usize, &[toc.this_peer_id]).await?;
        }
        let peers = [toc.this_peer_id].into_iter().chain(toc.get_channel_service().other_peers(toc.this_peer_id));
        let peers: Vec<_> = peers.take(state.config.params.replication_factor.get() as usize).collect();
        let created = create(key, shard_ids.len(), &peers).await;
        if let Some(shard_key) = filler {
            let drop = DropShardKey { collection_name: collection.name().to_owned(), shard_key };
            submit(CollectionMetaOperations::DropShardKey(drop)).await?;
        }
        created?;
    }
    Ok(())
}
