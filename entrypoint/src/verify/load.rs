//! Loads one snapshot into the temporary Qdrant, which downloads it from this process as in a real restore.
//!
//! The temporary collection has a single shard, so every request reads the restored data, whatever its original shard
//! number and key. Optimizers are disabled, so no index is built or rebuilt before the comparison.

use std::future::IntoFuture as _;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use axum::Router;
use axum::body::Body;
use axum::routing::get;
use bytes::Bytes;
use planner::records::backup::ManifestCollection;
use qdrant_api::{PayloadIndex, Recovery, Recreation};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};

use super::feed::{Feed, FeedError};
use super::read::collection_creation_request;
use super::scratch::ScratchQdrant;
use crate::log::error_chain;

/// The name of the collection in the temporary Qdrant.
pub(super) const COLLECTION: &str = "proof";
/// The timeout for creating the collection or an index.
const APPLY_SECS: u64 = 60;
/// How long a restored shard may take to become Active.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The leader ends a verification that takes too long for its size.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Qdrant ends a download that pauses for twice as long, with the error of a bad file.
const LONG_PAUSE: Duration = Duration::from_secs(30);

/// Replaces the temporary collection with the current part of `feed`. Returns Qdrant's error message if it rejects that
/// while it is still running, has enough disk space and was not kept waiting.
pub(super) async fn load_part(
    scratch: &ScratchQdrant,
    collection: &ManifestCollection,
    feed: &mut Feed<'_>,
) -> Result<Option<String>, FeedError> {
    // The former part makes room first.
    scratch.client().delete_collection(COLLECTION).await?;
    create_collection(scratch, collection).await?;
    let (listener, path) = (
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
        format!("/{}", uuid::Uuid::new_v4()),
    );
    let from = Recovery {
        location: format!("http://{}{path}", listener.local_addr()?),
        sha256: None,
        api_key: None,
    };
    let (sender, pieces) = mpsc::channel(1);
    let mut pauses = Pauses::default();
    let recovered = tokio::select! {
        biased;
        failed = send_part(feed, sender, &mut pauses) => return Err(failed),
        recovered = scratch.client().recover_shard(COLLECTION, 0, &from, LOAD_TIMEOUT) => recovered,
        ended = axum::serve(listener, download(&path, pieces)).into_future() => {
            ended?;
            return Err(anyhow!("the server of the test restore has stopped").into());
        }
    };
    let Err(error) = recovered else {
        wait_until_active(scratch).await?;
        return Ok(None);
    };
    let why = error_chain(&error);
    if !matches!(error.code(), Some(400 | 500))
        || !scratch.is_alive()
        || scratch.free_disk_bytes()? < 2 * feed.part_bytes
        || pauses.longest() >= LONG_PAUSE
    {
        let last_output = scratch.last_log_line_suffix();
        let why = anyhow!(
            "the temporary Qdrant used for test restores could not restore the shard: {why}{last_output}"
        );
        return Err(why.into());
    }
    Ok(Some(why))
}

/// The waits for the store.
#[derive(Default)]
struct Pauses {
    current_since: Option<Instant>,
    longest_ended: Duration,
}

impl Pauses {
    fn longest(&self) -> Duration {
        let current = self.current_since.map(|since| since.elapsed());
        self.longest_ended.max(current.unwrap_or_default())
    }
}

/// Returns only if the feed fails. Otherwise Qdrant's answer tells how the download has ended.
async fn send_part(
    feed: &mut Feed<'_>,
    sender: mpsc::Sender<Bytes>,
    pauses: &mut Pauses,
) -> FeedError {
    loop {
        pauses.current_since = Some(Instant::now());
        let next = feed.next().await;
        (pauses.longest_ended, pauses.current_since) = (pauses.longest(), None);
        let is_sent = match next {
            Ok(Some(bytes)) => sender.send(bytes).await.is_ok(),
            Ok(None) => false,
            Err(failed) => return failed,
        };
        if !is_sent {
            drop(sender);
            return std::future::pending().await;
        }
    }
}

/// Gives the pieces to the first request for `path`, which only the temporary Qdrant knows.
fn download(path: &str, pieces: mpsc::Receiver<Bytes>) -> Router {
    let pieces = Arc::new(Mutex::new(Some(pieces)));
    let respond = async move || {
        let Some(mut pieces) = pieces.lock().await.take() else {
            return Err(axum::http::StatusCode::GONE);
        };
        let next = move |context: &mut std::task::Context<'_>| {
            (pieces.poll_recv(context)).map(|piece| piece.map(Ok::<_, !>))
        };
        Ok(Body::from_stream(futures::stream::poll_fn(next)))
    };
    Router::new().route(path, get(respond))
}

/// Creates the empty collection with its indexes.
async fn create_collection(scratch: &ScratchQdrant, collection: &ManifestCollection) -> Result<()> {
    let client = scratch.client();
    let with = of_one_shard(collection_creation_request(collection)?);
    let made = client.create_collection_from(COLLECTION, &with, APPLY_SECS);
    made.await?;
    let description = collection.description.as_ref();
    // Collect first: holding this iterator across an await would make the future not `Send`.
    let indexes: Vec<_> = description
        .into_iter()
        .flat_map(|what| &what.payload_indexes)
        .collect();
    for (field, index) in indexes {
        let index: PayloadIndex = serde_json::from_value(index.clone())
            .map_err(|why| anyhow!("index {field}: {why:#}"))?;
        let schema = index.schema();
        let made = client.create_index(COLLECTION, field, &schema, true, APPLY_SECS);
        made.await?;
    }
    Ok(())
}

/// Adapts a collection's configuration to one shard and one replica, with strict mode and optimizers disabled.
fn of_one_shard(mut with: Recreation) -> Recreation {
    with.change = None;
    if let Some(fields) = with.create.as_object_mut() {
        for name in ["sharding_method", "strict_mode_config"] {
            fields.remove(name);
        }
        for name in [
            "shard_number",
            "replication_factor",
            "write_consistency_factor",
        ] {
            fields.insert(name.to_owned(), json!(1));
        }
        let optimizers = fields
            .entry("optimizers_config")
            .or_insert_with(|| json!({}));
        if let Some(optimizers) = optimizers.as_object_mut() {
            optimizers.insert("max_optimization_threads".to_owned(), json!(0));
            optimizers.insert("prevent_unoptimized".to_owned(), Value::Null);
        }
    }
    with
}

/// Waits until the restored shard is Active.
async fn wait_until_active(scratch: &ScratchQdrant) -> Result<()> {
    let began = Instant::now();
    loop {
        let placement = scratch.client().collection_cluster(COLLECTION).await;
        let why = match placement {
            Ok(placement) => {
                let states = placement.local_shards.iter().map(|own| &own.state);
                let states: Vec<_> = states.map(|state| format!("{state:?}")).collect();
                if states == ["Active"] {
                    return Ok(());
                }
                format!("its state is {states:?}")
            }
            Err(error) => error_chain(&error),
        };
        if began.elapsed() > ACTIVE_TIMEOUT || !scratch.is_alive() {
            bail!(
                "the restored shard did not become Active in the temporary Qdrant used for test restores: {why:#}"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_collection_has_one_shard_and_no_optimizers() {
        let with = Recreation {
            create: json!({
                "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 6,
                "replication_factor": 3, "write_consistency_factor": 2,
                "sharding_method": "custom", "strict_mode_config": {"enabled": true},
                "hnsw_config": {"m": 8},
                "optimizers_config": {"max_optimization_threads": "auto"},
            }),
            change: Some(json!({"params": {"read_fan_out_factor": 2}})),
            limits: None,
        };
        let made = of_one_shard(with);
        let desired = json!({
            "vectors": {"size": 4, "distance": "Dot"}, "shard_number": 1,
            "replication_factor": 1, "write_consistency_factor": 1,
            "hnsw_config": {"m": 8},
            "optimizers_config": {"max_optimization_threads": 0, "prevent_unoptimized": null},
        });
        assert_eq!((made.create, made.change), (desired, None));
    }
}
