//! Shard snapshots: streaming a snapshot, and recovering a replica from a snapshot URL.
//!
//! As in Qdrant, the stream returns 200 before it is known to be complete, and a request is rejected if the replica
//! is not local or forwards writes. Recovery by URL on a peer without a replica creates one, and responds before consensus
//! has applied the new replica states (upstream common/snapshots.rs, shard_holder/mod.rs).

use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::stream;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::Digest;

use super::{Api, body, timed};
use crate::client;
use crate::data::remote::{ReadRequest, Select};
use crate::data::snapshot;
use crate::error::ApiError;
use crate::model::{Op, ReplicaState};
use crate::raft::message::Payload;

/// A download has no deadline (upstream snapshots/download_tar.rs). That Qdrant ends one after a silent minute is left out.
const DOWNLOAD: Duration = Duration::MAX;
/// Chunks per snapshot stream; more than one, so that a stream can be interrupted midway.
const PIECES: usize = 16;

/// The body of `PUT …/snapshots/recover`.
#[derive(Debug, Deserialize)]
pub(super) struct Recover {
    location: String,
    priority: Option<Priority>,
    checksum: Option<String>,
    api_key: Option<String>,
}

/// Whether the snapshot or the other Active replicas take precedence after a snapshot recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Priority {
    NoSync,
    #[default]
    Snapshot,
    Replica,
}

pub(super) async fn stream(
    State(api): State<Api>,
    Path((name, shard_id)): Path<(String, u32)>,
    known: Bytes,
) -> Response {
    let name = api.real(name);
    let archive = match archive(&api, &name, shard_id, !known.is_empty()) {
        Ok(archive) => archive,
        // Qdrant returns this error as plain text, unlike every other error response.
        Err(why) => {
            let status = StatusCode::from_u16(why.status);
            let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            return (status, why.message).into_response();
        }
    };
    let size = archive.len().div_ceil(PIECES).max(1);
    let pieces: Vec<Bytes> = archive.chunks(size).map(Bytes::copy_from_slice).collect();
    let pause = api.node.settings.transfer / u32::try_from(pieces.len().max(1)).unwrap_or(1);
    let body = stream::unfold(pieces.into_iter(), move |mut pieces| async move {
        let piece = pieces.next()?;
        tokio::time::sleep(pause).await;
        Some((Ok::<_, !>(piece), pieces))
    });
    let name = format!("attachment; filename=\"{name}-shard-{shard_id}.snapshot\"");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, name),
    ];
    (headers, Body::from_stream(body)).into_response()
}

fn archive(api: &Api, name: &str, shard_id: u32, partial: bool) -> Result<Vec<u8>, ApiError> {
    let me = api.node.id;
    let (replicas, forwards) = api.node.read(|inner| {
        let collection = inner.model.collection(name)?;
        let shard = collection.shards.get(&shard_id);
        let replicas = shard.cloned().ok_or_else(|| no_shard(shard_id))?;
        Ok::<_, ApiError>((replicas, collection.forwards_writes(shard_id, me)))
    })?;
    if !replicas.contains_key(&me) || forwards {
        return Err(ApiError::bad_input(format!(
            "Shard {shard_id} is not a local or queue proxy shard"
        )));
    }
    let what = ReadRequest {
        collection: name.to_owned(),
        shard_id,
        select: Select::Range(None, usize::MAX),
    };
    let ticks = api.node.shards.clocks(name, shard_id)?;
    let points = api.node.shards.read(&what)?.points;
    let replica = json!({"is_local": true, "this_peer_id": me, "peers": replicas});
    let index = api.node.shards.next_index(name, shard_id);
    snapshot::archive(&points, (&replica, index), &ticks, partial).map_err(ApiError::service)
}

pub(super) async fn recover(
    State(api): State<Api>,
    Path((name, shard_id)): Path<(String, u32)>,
    Json(request): Json<Value>,
) -> Response {
    let name = api.real(name);
    timed(async {
        let request: Recover = body(request)?;
        api.node.read(|inner| {
            let collection = inner.model.collection(&name)?;
            let exists = collection.shards.contains_key(&shard_id);
            exists.ok_or_else(|| no_shard(shard_id))
        })?;
        let takes_download = request.priority == Some(Priority::NoSync);
        let downloaded = takes_download.then(|| {
            api.node
                .change(|inner| inner.downloads.remove(&request.location))
        });
        let bytes = match downloaded.flatten() {
            Some(bytes) => bytes,
            None if request.location.contains("://") => fetch(&api, &request).await?,
            None => named(&api, &name, shard_id, &request.location)?,
        };
        verify(&bytes, request.checksum.as_deref())?;
        let (points, index, ticks) = snapshot::unpack(&bytes)?;
        api.node
            .shards
            .clear(&name, shard_id, index)
            .map_err(ApiError::service)?;
        api.node
            .shards
            .upsert(&name, shard_id, &points, false, None)?;
        api.node.shards.advance(&name, shard_id, &ticks)?;
        api.node.shards.flush_clocks(&name, shard_id)?;
        announce(&api, &name, shard_id, request.priority.unwrap_or_default());
        Ok(true)
    })
    .await
}

/// The patch `cluster-snapshots` (`entrypoint_routes.rs`).
pub(super) async fn download_ahead(State(api): State<Api>, Json(request): Json<Value>) -> Response {
    timed(async {
        let request: Recover = body(request)?;
        let bytes = fetch(&api, &request).await?;
        verify(&bytes, request.checksum.as_deref())?;
        api.node
            .change(|inner| inner.downloads.insert(request.location, bytes));
        Ok(true)
    })
    .await
}

pub(super) async fn discard_downloads(State(api): State<Api>) -> Response {
    api.node.change(|inner| inner.downloads.clear());
    timed(async { Ok(true) }).await
}

/// Downloads a collection snapshot and then rejects it, because the stand-in has no format for those. Telemetry counts
/// the recovery from the start of the download (upstream snapshots/recover.rs).
pub(super) async fn recover_collection(
    State(api): State<Api>,
    Path(name): Path<String>,
    Json(request): Json<Value>,
) -> Response {
    timed(async {
        let request: Recover = body(request)?;
        api.node.change(|inner| inner.recoveries.push(name.clone()));
        let fetched = fetch(&api, &request).await;
        api.node.change(|inner| {
            let at = inner.recoveries.iter().position(|other| *other == name);
            at.map(|at| inner.recoveries.remove(at))
        });
        fetched?;
        Err::<bool, _>(ApiError::bad_input("Invalid collection snapshot"))
    })
    .await
}

async fn fetch(api: &Api, request: &Recover) -> Result<Bytes, ApiError> {
    let Recover {
        location, api_key, ..
    } = request;
    if !location.starts_with("http://") {
        return Err(ApiError::bad_input(format!(
            "Invalid snapshot location {location}: the stand-in fetches by http alone"
        )));
    }
    let get = (Request::get(location), Vec::new());
    let answer = client::exchange(&api.node.client, get, api_key.as_ref(), DOWNLOAD).await;
    let (status, body) = answer.map_err(|why| {
        ApiError::bad_input(format!(
            "Failed to download snapshot from {location}: {why:#}"
        ))
    })?;
    if !status.is_success() {
        return Err(ApiError::bad_input(format!(
            "Failed to download snapshot from {location}: status - {status}"
        )));
    }
    Ok(body.into())
}

/// Reads a file by name from the shard's snapshot directory (upstream shard_holder/mod.rs,
/// `shard_snapshot_path_unchecked`).
fn named(api: &Api, name: &str, shard_id: u32, file: &str) -> Result<Bytes, ApiError> {
    let none = || ApiError::not_found(format!("Snapshot {file} not found"));
    if file.is_empty() || file.contains('/') || file.starts_with("..") {
        return Err(none());
    }
    let folder = api.node.settings.snapshots.join(name);
    let path = folder.join(format!("shards/{shard_id}")).join(file);
    std::fs::read(path).map(Bytes::from).map_err(|_| none())
}

fn verify(bytes: &[u8], checksum: Option<&str>) -> Result<(), ApiError> {
    let got = checksum::Sha256(sha2::Sha256::digest(bytes).into()).to_string();
    match checksum {
        Some(wanted) if !got.eq_ignore_ascii_case(wanted) => Err(ApiError::bad_input(format!(
            "Snapshot checksum mismatch: expected {wanted}, got {got}"
        ))),
        _ => Ok(()),
    }
}

/// Proposes the replica states that result from a snapshot recovery, without waiting for them to be applied.
fn announce(api: &Api, name: &str, shard_id: u32, priority: Priority) {
    let me = api.node.id;
    let set = |peer: u64, state: ReplicaState| {
        Payload::Op(Op::SetReplica {
            collection: name.to_owned(),
            shard_id,
            peer,
            state,
            from: None,
        })
    };
    api.node.change(|inner| {
        let replicas = inner.model.collections.get(name);
        let replicas = replicas.and_then(|c| c.shards.get(&shard_id));
        let others: Vec<u64> = replicas
            .into_iter()
            .flatten()
            .filter(|(peer, state)| **peer != me && **state == ReplicaState::Active)
            .map(|(peer, _)| *peer)
            .collect();
        if priority == Priority::Replica && !others.is_empty() {
            inner.raft.propose(set(me, ReplicaState::Dead));
            return;
        }
        inner.raft.propose(set(me, ReplicaState::Active));
        if priority == Priority::Snapshot {
            for peer in others {
                inner.raft.propose(set(peer, ReplicaState::Dead));
            }
        }
    });
}

fn no_shard(shard_id: u32) -> ApiError {
    ApiError::not_found(format!("Shard {shard_id} not found"))
}
