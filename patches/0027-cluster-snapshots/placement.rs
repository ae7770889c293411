//! Keeps replicas where they are in Qdrant's own recovery, which would move every shard of a whole file to its receiver.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use collection::collection::Collection;
use collection::operations::snapshot_ops::SnapshotPriority;
use collection::shards::local_shard::LocalShard;
use collection::shards::shard_path;
use common::defaults::CONSENSUS_META_OP_WAIT;
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::PIECE;
use super::peers::Peers;
use crate::content_manager::errors::StorageResult;
use crate::content_manager::toc::TableOfContent;

/// Has each shard that lacks no replica, and has none here, recovered by a holder. It is then removed from `unpacked`.
pub async fn pass_on(toc: &TableOfContent, collection: &Collection, unpacked: &Path, priority: Option<SnapshotPriority>) -> StorageResult<()> {
    let (state, priority) = (collection.state().await, priority.unwrap_or_default());
    for (id, shard) in &state.shards {
        let directory = shard_path(unpacked, *id);
        let holders: Vec<_> = shard.replicas.iter().filter(|(_, it)| it.is_active()).map(|(peer, _)| *peer).collect();
        let is_elsewhere = holders.len() >= state.config.params.replication_factor.get() as usize
            && !shard.replicas.contains_key(&toc.this_peer_id);
        // With `no_sync`, the client chooses the node.
        if !is_elsewhere || matches!(priority, SnapshotPriority::NoSync) || !LocalShard::check_data(&directory) {
            continue;
        }
        if matches!(priority, SnapshotPriority::Snapshot) {
            let (peers, boundary) = (Peers::new(toc.get_channel_service())?, uuid::Uuid::new_v4().to_string());
            let path = ["collections", collection.name(), "shards", &id.to_string(), "snapshots", "upload"];
            let upload = peers.post(holders[0], &path, format!("multipart/form-data; boundary={boundary}"), form(directory.clone(), boundary));
            peers.while_alive(holders[0], upload).await?;
        }
        LocalShard::clear(&directory).await?;
    }
    Ok(())
}

/// Waits until Raft lists the replicas that were loaded here. Qdrant only proposes them, and would answer before that.
pub async fn until_listed(toc: &TableOfContent, collection: &Collection) -> StorageResult<()> {
    let this_peer = toc.this_peer_id;
    let shards: Vec<_> = collection.shards_holder().read().await.get_shards().map(|(_, it)| it.clone()).collect();
    for replicas in shards {
        if replicas.has_local_shard().await {
            replicas.wait_for(move |state| state.get_peer_state(this_peer).is_some(), CONSENSUS_META_OP_WAIT).await?;
        }
    }
    Ok(())
}

/// Streams `directory` as a form's tar file. After an error the form has no end, so the holder refuses it.
fn form(directory: PathBuf, boundary: String) -> reqwest::Body {
    let (reader, writer) = tokio::io::duplex(PIECE);
    let mut writer = SyncIoBridge::new(writer);
    let send = move || -> io::Result<()> {
        write!(writer, "--{boundary}\r\nContent-Disposition: form-data; name=\"snapshot\"; filename=\"shard\"\r\n\r\n")?;
        let mut archive = tar::Builder::new(writer);
        archive.append_dir_all("", directory)?;
        write!(archive.into_inner()?, "\r\n--{boundary}--\r\n")
    };
    tokio::task::spawn_blocking(move || send().inspect_err(|error| log::warn!("Cannot send a shard of the snapshot: {error}")));
    reqwest::Body::wrap_stream(ReaderStream::with_capacity(reader, PIECE))
}
