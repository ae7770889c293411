//! `/collections`: list, create, describe and delete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Api, Timeout, closed, indexes, timed};
use crate::config;
use crate::data;
use crate::error::ApiError;
use crate::log;
use crate::model::{Collection, Op, ReplicaState};
use crate::node::{META_OP_WAIT, Node};
use crate::raft::message::Payload;
use crate::version;

pub(super) async fn list(State(api): State<Api>) -> Response {
    timed(async {
        let name = |name: &String| json!({"name": name});
        let names: Vec<Value> = api
            .node
            .read(|inner| inner.model.collections.keys().map(name).collect());
        Ok(json!({"collections": names}))
    })
    .await
}

pub(super) async fn exists(State(api): State<Api>, Path(name): Path<String>) -> Response {
    let name = api.real(name);
    let exists = api
        .node
        .read(|inner| inner.model.collections.contains_key(&name));
    timed(async { Ok(json!({"exists": exists})) }).await
}

pub(super) async fn info(State(api): State<Api>, Path(name): Path<String>) -> Response {
    let name = api.real(name);
    timed(async {
        let collection = api
            .node
            .read(|inner| inner.model.collection(&name).cloned())?;
        let count = data::read::described_count(&api.node, &name).await?;
        Ok(json!({
            "status": "green",
            "optimizer_status": "ok",
            "points_count": count,
            "config": collection.config(),
            "payload_schema": indexes::shown(&api.node, &name, &collection).await?,
        }))
    })
    .await
}

/// `?details_level=`: collections are included from level 2, their shards from level 3.
#[derive(Deserialize)]
pub(super) struct Details {
    #[serde(default)]
    details_level: u8,
}

/// Serves `GET /telemetry` from local state only, without contacting other peers.
pub(super) async fn telemetry(State(api): State<Api>, Query(asked): Query<Details>) -> Response {
    timed(async {
        let described = api.node.read(|inner| {
            let all = inner.model.collections.iter();
            all.map(|(name, there)| match asked.details_level {
                ..=2 => json!({"id": name, "config": there.config_with_uuid()}),
                _ => with_shards(name, there, &api.node),
            })
            .collect::<Vec<_>>()
        });
        let mut collections = json!({
            "number_of_collections": described.len(),
            "max_collections": api.node.settings.max_collections,
        });
        if let Some(fields) = collections
            .as_object_mut()
            .filter(|_| asked.details_level >= 2)
        {
            fields.insert("collections".into(), described.into());
            fields.insert("snapshots".into(), recoveries(&api.node).into());
        }
        let features = json!({"recovery_mode": api.node.settings.recovery_mode.is_some()});
        let features = (asked.details_level >= 1).then_some(features);
        let app = json!({"name": "qdrant", "version": version(), "features": features});
        Ok(json!({"id": api.node.id.to_string(), "app": app, "collections": collections}))
    })
    .await
}

fn recoveries(node: &Node) -> Vec<Value> {
    node.read(|inner| {
        let names = inner.model.collections.keys();
        let running = |name| inner.recoveries.iter().filter(|of| *of == name).count();
        names
            .map(|name| json!({"id": name, "running_snapshot_recovery": running(name)}))
            .collect()
    })
}

fn with_shards(name: &str, there: &Collection, node: &Node) -> Value {
    let me = node.id;
    let shards = there.shards.iter().map(|(id, states)| {
        let others = states.keys().filter(|peer| **peer != me);
        let remote: Vec<_> = others.map(|peer| json!({"peer_id": peer})).collect();
        let variant = data::dummy::check_loaded(node, name, *id)
            .err()
            .map(|_| "dummy shard");
        let local = states
            .contains_key(&me)
            .then(|| json!({"variant_name": variant}));
        json!({"id": id, "local": local, "remote": remote, "replicate_states": states})
    });
    json!({
        "id": name, "config": there.config_with_uuid(), "shards": shards.collect::<Vec<_>>(),
        "transfers": there.transfers, "resharding": [],
    })
}

pub(super) async fn create(
    State(api): State<Api>,
    Path(name): Path<String>,
    Query(timeout): Query<Timeout>,
    Json(request): Json<Value>,
) -> Response {
    create_on(api, name, timeout, request, None).await
}

#[derive(Deserialize)]
pub(super) struct Placed {
    collection: Value,
    placement: Vec<Vec<u64>>,
}

/// The patch `cluster-snapshots` (`entrypoint_routes.rs`).
pub(super) async fn create_placed(
    State(api): State<Api>,
    Path(name): Path<String>,
    Query(timeout): Query<Timeout>,
    Json(Placed {
        collection,
        placement,
    }): Json<Placed>,
) -> Response {
    create_on(api, name, timeout, collection, Some(placement)).await
}

async fn create_on(
    api: Api,
    name: String,
    timeout: Timeout,
    request: Value,
    placement: Option<Vec<Vec<u64>>>,
) -> Response {
    timed(async {
        let timeout = timeout.get()?;
        api.node
            .read(|inner| closed::admit_creation(&inner.model, &name, &request))?;
        let peers: Vec<u64> = api
            .node
            .read(|inner| inner.model.peers.keys().copied().collect());
        if api
            .node
            .read(|inner| inner.model.collections.contains_key(&name))
        {
            return Err(ApiError::conflict(format!(
                "Collection `{name}` already exists!"
            )));
        }
        let number = |key: &str, default: u64| match request.get(key) {
            None | Some(Value::Null) => Ok(default),
            Some(value) => value.as_u64().filter(|n| *n > 0).ok_or_else(|| {
                ApiError::bad_request(format!("Format error in JSON body: {key}: {value}"))
            }),
        };
        let custom = match request.get("sharding_method").filter(|m| !m.is_null()) {
            None => false,
            Some(method) if method == "auto" => false,
            Some(method) if method == "custom" => true,
            Some(method) => {
                let why = format!("Format error in JSON body: sharding_method: {method}");
                return Err(ApiError::bad_request(why));
            }
        };
        let defaults = api.node.settings.collection;
        // The default shard count; with custom sharding it applies per shard key.
        let usual = if custom { 1 } else { peers.len() as u64 };
        let shards = defaults.shards.unwrap_or(usual);
        let shard_number = number("shard_number", shards)?;
        let factor = number("replication_factor", defaults.factor.unwrap_or(1))?;
        let consistency = defaults.consistency.unwrap_or(1);
        let consistency = number("write_consistency_factor", consistency)?;
        let mut params = json!({
            "shard_number": shard_number,
            "replication_factor": factor,
            "write_consistency_factor": consistency,
        });
        if let Some(params) = params.as_object_mut() {
            config::as_given(&request, params)?;
        }
        let shards = match placement {
            Some(placement) => {
                let is_placed =
                    |it: &Vec<u64>| !it.is_empty() && it.iter().all(|peer| peers.contains(peer));
                if placement.len() as u64 != shard_number || !placement.iter().all(is_placed) {
                    return Err(ApiError::service(
                        "The placement must name known peers for each shard",
                    ));
                }
                (0..).zip(placement).collect()
            }
            // With custom sharding, shards are created with their shard key.
            None if custom => BTreeMap::new(),
            None => distribute(&peers, shard_number, factor),
        };
        let op = Op::CreateCollection {
            name: name.clone(),
            params,
            settings: config::settings(&request)?,
            shards,
            uuid: rand::random(),
            max_collections: api.node.settings.max_collections,
        };
        api.node.propose_and_wait(Payload::Op(op), timeout).await?;
        let limit = timeout.unwrap_or(META_OP_WAIT);
        if tokio::time::timeout(limit, all_active(&api.node, &name))
            .await
            .is_err()
        {
            log("WARN", "Awaiting for expected operations timed out");
        }
        data::sync_peers(&api.node, limit).await;
        Ok(true)
    })
    .await
}

/// Places replicas on the peers with the fewest replicas of this collection, breaking ties at random. Zones and peer
/// liveness are ignored (upstream shard_distribution.rs:76-102).
fn distribute(peers: &[u64], shards: u64, factor: u64) -> BTreeMap<u32, Vec<u64>> {
    let mut load: Vec<(u64, u32, u64)> = peers.iter().map(|id| (0, rand::random(), *id)).collect();
    let mut distribution = BTreeMap::new();
    for shard_id in 0..shards as u32 {
        load.sort_unstable();
        let mut replicas = Vec::new();
        for (count, _, id) in load.iter_mut().take(factor as usize) {
            *count += 1;
            replicas.push(*id);
        }
        distribution.insert(shard_id, replicas);
    }
    distribution
}

async fn all_active(node: &Arc<Node>, name: &str) {
    let waiting = || {
        node.read(|inner| {
            let collection = inner.model.collections.get(name);
            let states = collection.into_iter().flat_map(|c| c.shards.values());
            states
                .flat_map(BTreeMap::values)
                .any(|s| *s == ReplicaState::Initializing)
        })
    };
    while waiting() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(super) async fn update(
    State(api): State<Api>,
    Path(name): Path<String>,
    Query(timeout): Query<Timeout>,
    Json(request): Json<Value>,
) -> Response {
    let name = api.real(name);
    timed(async {
        let timeout = timeout.get()?;
        api.node
            .read(|inner| inner.model.collection(&name).map(drop))?;
        let params = request.get("params").cloned().unwrap_or_default();
        let metadata = request.get("metadata").cloned().unwrap_or_default();
        let limits = request.get("strict_mode_config").cloned();
        let op = Payload::Op(Op::UpdateCollection {
            name,
            params,
            metadata,
            limits: limits.unwrap_or_default(),
        });
        api.node.propose_and_wait(op, timeout).await?;
        Ok(true)
    })
    .await
}

pub(super) async fn delete(
    State(api): State<Api>,
    Path(name): Path<String>,
    Query(timeout): Query<Timeout>,
) -> Response {
    timed(async {
        let timeout = timeout.get()?;
        if api
            .node
            .read(|inner| !inner.model.collections.contains_key(&name))
        {
            return Ok(false);
        }
        let op = Payload::Op(Op::DeleteCollection { name });
        api.node.propose_and_wait(op, timeout).await?;
        Ok(true)
    })
    .await
}
