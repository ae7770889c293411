//! Creates a collection snapshot that holds every shard, also those of which this node has no Active replica.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use collection::collection::Collection;
use collection::collection_state::{ShardInfo, State};
use collection::common::snapshots_manager::SnapshotStorageManager;
use collection::config::COLLECTION_CONFIG_FILE;
use collection::operations::snapshot_ops::{SnapshotDescription, get_checksum_path, get_snapshot_description};
use collection::shards::replica_set::replica_set_state::ReplicaState;
use collection::shards::shard::{PeerId, ShardId};
use collection::shards::shard_holder::SHARD_KEY_MAPPING_FILE;
use common::storage_version::VERSION_FILE;
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use shard::files::PAYLOAD_INDEX_CONFIG_FILE;
use tempfile::TempPath;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::archive::Archive;
use super::peers::Peers;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::{COLLECTIONS_DIR, TableOfContent};
use crate::rbac::CollectionPass;

/// How long a shard's stream may pause. Its source gives its reader as long.
const IDLE: Duration = Duration::from_secs(300);

type SharedArchive = Arc<Mutex<Option<Archive>>>;

pub async fn create(toc: &TableOfContent, pass: &CollectionPass<'_>) -> StorageResult<SnapshotDescription> {
    let collection = toc.get_collection(pass).await?;
    crate::closed_for_restore::admit_read(&collection).await?;
    let state = collection.state().await;
    // Qdrant's own way writes the file to the data disk first, without a check for room.
    let is_local = !super::has_entrypoint() && state.shards.values().all(|shard| is_active(shard, toc.this_peer_id));
    if !toc.is_distributed() || is_local {
        return toc.create_snapshot(pass).await;
    }
    let _running = toc.count_snapshot_creation(collection.name());
    collection::holders::until_deleted(collection.name(), gather(toc, &collection, &state)).await
}

/// Where the parts of a full snapshot are put together. All collections may not fit on this node's disk.
pub fn directory_for_full_snapshot(toc: &TableOfContent) -> StorageResult<PathBuf> {
    let is_local = matches!(toc.get_snapshots_storage_manager()?, SnapshotStorageManager::LocalFS(_));
    match is_local && super::has_entrypoint() {
        true => Ok(toc.snapshots_temp_path()?),
        false => Ok(toc.optional_temp_or_storage_temp_path()?),
    }
}

fn is_active(shard: &ShardInfo, peer: PeerId) -> bool {
    shard.replicas.get(&peer) == Some(&ReplicaState::Active)
}

async fn gather(toc: &TableOfContent, collection: &Collection, before: &State) -> StorageResult<SnapshotDescription> {
    let (name, time) = (collection.name(), chrono::Utc::now().format("%Y-%m-%d-%H-%M-%S").to_string());
    let directory = toc.create_snapshots_path(name).await?;
    let target = directory.join(format!("{name}-{}-{time}.snapshot", toc.this_peer_id));
    // The whole collection may not fit on this node's disk, so it is written where it stays.
    let storage = collection.get_snapshots_storage_manager()?;
    let is_local = matches!(storage, SnapshotStorageManager::LocalFS(_));
    let directory = if is_local { directory } else { toc.optional_temp_or_storage_temp_path()? };
    let file = temporary_file(&directory)?;
    let archive = Arc::new(Mutex::new(Some(Archive::create(file.to_path_buf())?)));

    let peers = Peers::new(toc.get_channel_service())?;
    for shard in before.shards.keys() {
        append_shard(&archive, &peers, collection, *shard, toc.this_peer_id).await?;
    }
    let state = collection.state().await;
    if before.resharding.is_some() || state.resharding.is_some() || state.shards_key_mapping != before.shards_key_mapping {
        return Err(unavailable(format!("the shards of `{name}` changed during its snapshot; try again")));
    }
    // The configuration comes last, so that Qdrant refuses a file that was cut off.
    let files = [
        (VERSION_FILE, fs_err::tokio::read(toc.storage_path().join(COLLECTIONS_DIR).join(name).join(VERSION_FILE)).await?),
        (SHARD_KEY_MAPPING_FILE, serde_json::to_vec(&state.shards_key_mapping)?),
        (PAYLOAD_INDEX_CONFIG_FILE, serde_json::to_vec(&state.payload_index_schema)?),
        (COLLECTION_CONFIG_FILE, state.config.to_bytes()?),
    ];
    let finish = move || {
        let mut archive = archive.lock().take().ok_or_else(|| io::Error::other("the archive is closed"))?;
        files.iter().try_for_each(|(name, data)| archive.append_file(name, data))?;
        archive.finish()
    };
    let checksum = tokio::task::spawn_blocking(finish).await??;

    if !is_local {
        return Ok(storage.store_file(&file, &target).await?);
    }
    let checksum_file = temporary_file(&directory)?;
    fs_err::tokio::write(&checksum_file, checksum).await?;
    collection::durable_snapshots::publish(file, &target, checksum_file, &get_checksum_path(&target)).await?;
    Ok(get_snapshot_description(&target).await?)
}

pub(super) fn temporary_file(directory: &Path) -> io::Result<TempPath> {
    TempPath::try_from_path(directory.join(format!("{}.tmp", uuid::Uuid::new_v4())))
}

fn unavailable(description: String) -> StorageError {
    StorageError::ShardUnavailable { description }
}

/// Appends the shard from the first Active replica that delivers it, beginning with the local one.
async fn append_shard(
    archive: &SharedArchive,
    peers: &Peers,
    collection: &Collection,
    shard: ShardId,
    this_peer: PeerId,
) -> StorageResult<()> {
    let name = collection.name();
    let mut sources = active_peers(collection, shard).await;
    sources.shuffle(&mut rand::rng());
    sources.sort_by_key(|peer| *peer != this_peer);
    let mut failure = "it has no Active replica".to_owned();
    for peer in sources {
        let path = ["collections", name, "shards", &shard.to_string(), "snapshot"];
        let append = async {
            let response = peers.get(peer, &path).await?.error_for_status()?;
            // A replica that is still Active after its stream has begun had every acknowledged write at that moment.
            if !active_peers(collection, shard).await.contains(&peer) {
                return Err(unavailable("its replica is no longer Active".to_owned()));
            }
            // The guard ends the stream when this future is dropped, so that the thread releases the archive.
            let cancel = cancel::CancellationToken::new();
            let _guard = cancel.clone().drop_guard();
            let (archive, stream) = (Arc::clone(archive), blocking_reader(response, cancel));
            let append = move || match archive.lock().as_mut() {
                Some(archive) => archive.append_stream(&shard.to_string(), stream),
                None => Err(io::Error::other("the archive is closed")),
            };
            Ok(tokio::task::spawn_blocking(append).await?)
        };
        failure = match peers.while_alive(peer, append).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::StorageFull => return Err(error.into()),
            Ok(Err(error)) => format!("peer {peer}: {error}"),
            Err(error) => format!("peer {peer}: {error}"),
        };
        log::warn!("Cannot read shard {name}:{shard} for a snapshot from {failure}");
    }
    Err(unavailable(format!("no snapshot of `{name}` was made, because shard {shard} cannot be read: {failure}")))
}

async fn active_peers(collection: &Collection, shard: ShardId) -> Vec<PeerId> {
    let holder = collection.shards_holder();
    let replicas = holder.read().await.get_shard(shard).map(|replicas| replicas.peers());
    let active = replicas.into_iter().flatten().filter(|(_, state)| *state == ReplicaState::Active);
    active.map(|(peer, _)| peer).collect()
}

fn blocking_reader(response: reqwest::Response, cancel: cancel::CancellationToken) -> impl Read + Send + 'static {
    let pieces = futures::stream::try_unfold((response, cancel), async |(mut response, cancel)| {
        let piece = tokio::select! {
            piece = tokio::time::timeout(IDLE, response.chunk()) => piece?.map_err(io::Error::other)?,
            () = cancel.cancelled() => None,
        };
        io::Result::Ok(piece.map(|piece| (piece, (response, cancel))))
    });
    SyncIoBridge::new(StreamReader::new(Box::pin(pieces.into_stream())))
}
