//! Hands a client's snapshot to this node's entrypoint, which stores it as a backup and queues its restore.
//!
//! While it handles that call, the entrypoint fetches the shards that it needs, each of which is loaded first.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use collection::collection::payload_index_schema::PayloadIndexSchema;
use collection::config::CollectionConfigInternal;
use collection::operations::snapshot_ops::SnapshotPriority;
use collection::operations::types::CollectionConfig;
use collection::shards::local_shard::LocalShard;
use collection::shards::shard::ShardId;
use collection::shards::shard_path;
use parking_lot::Mutex;
use segment::types::PayloadIndexInfo;
use serde::Serialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::DuplexStream;
use validator::Validate as _;

use super::layout::Layout;
use super::peers::Peers;
use super::receive::Received;
use super::repack::LoadedShard;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::TableOfContent;
use crate::rbac::CollectionPass;

static ENTRYPOINT: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("QDRANT_UPLOADS_URL").ok());
/// The snapshots that are being handed over, by their ids.
static OFFERS: LazyLock<Mutex<HashMap<String, Arc<Offer>>>> = LazyLock::new(Mutex::default);

/// Without one, Qdrant's own recovery applies.
pub fn has_entrypoint() -> bool {
    ENTRYPOINT.is_some()
}

/// The client, for the entrypoint's change log.
#[derive(Clone, Serialize)]
pub struct Caller {
    pub address: Option<std::net::SocketAddr>,
    /// Those that hold its credential, or name it behind a proxy.
    pub headers: Vec<(&'static str, String)>,
}

/// A request to restore a collection, or its `shard`.
pub struct Upload {
    pub collection: CollectionPass<'static>,
    pub shard: Option<ShardId>,
    pub priority: Option<SnapshotPriority>,
    pub caller: Caller,
    pub began: Instant,
    pub waits: bool,
}

/// The entrypoint's receipt, with which [`outcome`] asks for the end of the restore.
pub struct Accepted(Value);

struct Offer {
    config: CollectionConfigInternal,
    indexes: PayloadIndexSchema,
    /// Each can be fetched once.
    shards: Mutex<BTreeMap<ShardId, PathBuf>>,
    _directory: TempDir,
}

impl Upload {
    /// Returns once the restore no longer depends on this node.
    pub async fn hand_over(self, toc: &TableOfContent, received: Received) -> StorageResult<Accepted> {
        let Received { directory, fingerprint } = received;
        let (config, indexes, shards, described) = match self.shard {
            Some(_) if !LocalShard::check_data(directory.path()) => {
                return Err(StorageError::bad_input("The file is not a shard snapshot, or was cut off"));
            }
            Some(shard) => {
                // The restore deletes the collection, which waits for every reference to it. So none is kept.
                let state = toc.get_collection(&self.collection).await?.state().await;
                (state.config, state.payload_index_schema, BTreeMap::from([(shard, directory.path().to_owned())]), Value::Null)
            }
            None => {
                let path = directory.path().to_owned();
                let layout = tokio::task::spawn_blocking(move || Layout::read(&path)).await??;
                let described = describe(toc, &layout)?;
                let shards = layout.held.iter().map(|shard| (*shard, shard_path(directory.path(), *shard)));
                (layout.config, layout.indexes, shards.collect(), described)
            }
        };
        let id = uuid::Uuid::new_v4().simple().to_string();
        let file = json!({
            "id": id,
            "collection": self.collection.name(),
            "fingerprint": fingerprint,
            "shards": Vec::from_iter(shards.keys()),
            "settings": described,
            "priority": self.priority,
            "caller": self.caller,
            "waits": self.waits,
            "age_ms": self.began.elapsed().as_millis() as u64,
        });
        let offer = Offer { config, indexes, shards: Mutex::new(shards), _directory: directory };
        OFFERS.lock().insert(id.clone(), Arc::new(offer));
        let receipt = post(toc, json!({"file": file})).await;
        let offer = OFFERS.lock().remove(&id);
        tokio::task::spawn_blocking(move || drop(offer)).await?;
        Ok(Accepted(serde_json::from_str(&receipt?)?))
    }
}

/// Loads a shard of a snapshot that is being handed over. Returns the number of its points, and its stream.
pub async fn stream_shard(toc: Arc<TableOfContent>, id: &str, shard: ShardId) -> StorageResult<(usize, DuplexStream)> {
    let offer = OFFERS.lock().get(id).cloned();
    let offered = offer.and_then(|offer| {
        let directory = offer.shards.lock().remove(&shard)?;
        Some((offer, directory))
    });
    let (offer, directory) = offered.ok_or_else(|| StorageError::not_found(format!("Upload {id} has no shard {shard}")))?;
    let (sender, answer) = tokio::sync::oneshot::channel();
    // A loaded shard must be stopped, also if the caller has gone.
    toc.general_runtime_handle().clone().spawn(async move {
        let loaded = match LoadedShard::load(&toc, (&offer.config, &offer.indexes), directory).await {
            Ok(loaded) => loaded,
            Err(error) => return drop(sender.send(Err(error))),
        };
        let (reader, writer) = tokio::io::duplex(4 * super::PIECE);
        drop(sender.send(Ok((loaded.points().await, reader))));
        if let Err(error) = loaded.write_and_remove(writer).await {
            log::warn!("Shard {shard} of an uploaded snapshot was not handed over: {error}");
        }
    });
    answer.await.map_err(|_| StorageError::bad_input("Nothing was restored, because a shard of the snapshot does not load"))?
}

/// Waits for the end of the restore, and returns whether the file had every shard. The entrypoint takes the client to
/// have heard that, so this must be dropped when the client leaves.
pub async fn outcome(toc: &TableOfContent, Accepted(receipt): Accepted, is_browser: bool) -> StorageResult<bool> {
    Ok(post(toc, json!({"outcome": {"receipt": receipt, "is_browser": is_browser}})).await? == "true")
}

/// Has the entrypoint raise an alarm for a snapshot that was not accepted, and that no client was waiting for.
pub async fn report_unheard(toc: &TableOfContent, collection: &str, error: &StorageError) {
    let why = format!("the snapshot for {collection} was not restored: {error}");
    if let Err(error) = post(toc, json!({"unheard": why})).await {
        log::error!("Cannot tell the entrypoint that {why}: {error}");
    }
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
