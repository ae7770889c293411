//! Checks a client's snapshot, and hands it to this node's entrypoint, which restores it like a backup.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::LazyLock;

use collection::operations::snapshot_ops::SnapshotPriority;
use collection::operations::types::CollectionConfig;
use collection::shards::local_shard::LocalShard;
use collection::shards::shard::ShardId;
use collection::shards::shard_path;
use segment::types::PayloadIndexInfo;
use serde_json::{Value, json};
use shard::snapshots::snapshot_data::SnapshotData;
use tempfile::TempDir;
use validator::Validate as _;

use super::layout::Layout;
use super::peers::Peers;
use super::repack::repack;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::TableOfContent;
use crate::rbac::CollectionPass;

static ENTRYPOINT: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("QDRANT_UPLOADS_URL").ok());

/// Without one, Qdrant's own recovery applies.
pub fn has_entrypoint() -> bool {
    ENTRYPOINT.is_some()
}

/// Restores the snapshot of a collection, or of its `shard`. Returns whether it had every shard.
pub async fn restore(
    toc: &TableOfContent,
    (pass, shard): (&CollectionPass<'_>, Option<ShardId>),
    snapshot: SnapshotData,
    priority: Option<SnapshotPriority>,
) -> StorageResult<bool> {
    let temporary = toc.optional_temp_or_storage_temp_path()?;
    let unpacked = tokio::task::spawn_blocking(move || unpack(snapshot, &temporary)).await??;
    let (config, indexes, shards, described) = match shard {
        // The restore deletes the collection, which waits for every reference to it. So none is kept.
        Some(_) if !LocalShard::check_data(unpacked.path()) => {
            return Err(StorageError::bad_input("The file is not a shard snapshot, or was cut off"));
        }
        Some(shard) => {
            let state = toc.get_collection(pass).await?.state().await;
            (state.config, state.payload_index_schema, vec![(shard, unpacked.path().to_owned())], Value::Null)
        }
        None => {
            let directory = unpacked.path().to_owned();
            let layout = tokio::task::spawn_blocking(move || Layout::read(&directory)).await??;
            let described = describe(toc, &layout)?;
            let shards = layout.held.iter().map(|shard| (*shard, shard_path(unpacked.path(), *shard)));
            (layout.config, layout.indexes, shards.collect(), described)
        }
    };
    let folder = tempfile::Builder::new().prefix("upload-").tempdir_in(toc.storage_temp_path()?)?;
    let mut points = BTreeMap::new();
    for (shard, directory) in shards {
        let target = folder.path().join(format!("{shard}.tar"));
        points.insert(shard, repack(toc, (&config, &indexes), directory, &target).await?);
    }
    drop(unpacked);
    let folder_name = folder.path().file_name().unwrap_or_default().to_string_lossy();
    let upload = json!({"collection": pass.name(), "folder": folder_name, "points": points, "settings": described, "priority": priority});
    Ok(post(toc, json!({"file": upload})).await? == "true")
}

/// Has the entrypoint raise an alarm for a failure that no client was waiting for.
pub async fn report_unheard(toc: &TableOfContent, collection: &str, error: &StorageError) {
    let why = format!("the snapshot for {collection} was not restored: {error}");
    if let Err(error) = post(toc, json!({"unheard": why})).await {
        log::error!("Cannot tell the entrypoint that {why}: {error}");
    }
}

fn unpack(snapshot: SnapshotData, temporary: &Path) -> StorageResult<TempDir> {
    let file = match snapshot {
        SnapshotData::Unpacked(directory) => return Ok(directory),
        SnapshotData::Packed(file) => file,
    };
    let directory = tempfile::Builder::new().prefix("recovery-").tempdir_in(temporary)?;
    common::tar_unpack::tar_unpack_file(&file, directory.path()).map_err(|error| {
        let message = format!("Nothing was restored, because the snapshot cannot be unpacked: {error}");
        match error.kind() {
            std::io::ErrorKind::StorageFull => StorageError::service_error(message),
            _ => StorageError::bad_input(format!("{message}. It may be cut off: download it again")),
        }
    })?;
    file.close()?;
    Ok(directory)
}

/// The settings in the file, as the API would show them.
fn describe(toc: &TableOfContent, layout: &Layout) -> StorageResult<Value> {
    let mut config = CollectionConfig::from(layout.config.clone());
    let params = &mut config.params;
    params.vectors.validate().map_err(|why| StorageError::bad_input(format!("The snapshot's vectors are invalid: {why}")))?;
    // A snapshot from a single node asks for one replica, which is not a choice for this cluster.
    if let Some(usual) = &toc.storage_config.collection
        && let Some(factor) = usual.replication_factor.and_then(NonZeroU32::new).filter(|it| *it > params.replication_factor)
    {
        params.replication_factor = factor;
        params.write_consistency_factor = usual.write_consistency_factor.and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN);
    }
    let indexes = layout.indexes.schema.iter().map(|(field, it)| (field.to_string(), PayloadIndexInfo::new(it.clone(), 0)));
    let keys = layout.keys.iter().flat_map(|it| it.shard_ids.iter().map(move |shard| (*shard, &it.key)));
    Ok(json!({"config": config, "indexes": BTreeMap::from_iter(indexes), "shard_keys": BTreeMap::from_iter(keys)}))
}

async fn post(toc: &TableOfContent, body: Value) -> StorageResult<String> {
    let request = reqwest::Client::builder().no_proxy().build()?.post(ENTRYPOINT.as_deref().unwrap_or_default());
    let request = request.header("content-type", "application/json").body(body.to_string());
    let response = Peers::new(toc.get_channel_service())?.with_api_key(request).send().await?;
    let (status, description) = (response.status().as_u16(), response.text().await?.trim().to_owned());
    match status {
        200 => Ok(description),
        400 => Err(StorageError::bad_input(description)),
        // A client would repeat a cancelled upload after 503.
        409 => Err(StorageError::bad_request(description)),
        404 => Err(StorageError::NotFound { description }),
        _ => Err(StorageError::ShardUnavailable { description }),
    }
}
