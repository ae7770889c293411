//! Client writes. A write goes to every updatable replica that *this* peer knows of. A replica that fails is marked
//! Dead through consensus before a waiting client gets success (upstream shards/replica_set/update.rs:541-619). The
//! write fence (`standin::fence`) ensures that no other replica is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::time::Instant;

use super::clocks::Ticks;
use super::remote::{PointId, UpsertRequest};
use super::{set_state, store};
use crate::client::{self, CallError};
use crate::error::ApiError;
use crate::keys::Selector;
use crate::log;
use crate::model::ReplicaState;
use crate::node::Node;
use crate::raft::message::Payload;

const CALL: Duration = Duration::from_secs(5);
const DEACTIVATION: Duration = Duration::from_secs(30);
const ATTEMPT: Duration = Duration::from_secs(5);
/// How long a write waits for this peer to catch up with the Raft log after a replica's write fence rejected it.
const CATCH_UP: Duration = Duration::from_secs(10);

/// The shard among `shards` that a point belongs to.
pub(crate) fn shard_of(id: &PointId, shards: &[u32]) -> u32 {
    let text = match id {
        PointId::Number(n) => n.to_string(),
        PointId::Text(t) => t.clone(),
    };
    // FNV-1a, because the hash must be the same on every peer and in every build.
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    let at = hash % shards.len().max(1) as u64;
    shards.get(at as usize).copied().unwrap_or(0)
}

/// Writes points to a collection, once for each of the given shard keys.
pub(crate) async fn upsert(
    node: &Arc<Node>,
    name: &str,
    points: Vec<Value>,
    keys: Option<&Selector>,
    wait: bool,
) -> Result<(), ApiError> {
    let rings: Vec<Vec<u32>> = node.read(|inner| {
        let collection = inner.model.collection(name)?;
        match keys {
            None => Ok(vec![collection.ring(None)?]),
            Some(keys) => {
                let rings = keys.keys().iter().map(|key| collection.ring(Some(key)));
                rings.collect()
            }
        }
    })?;
    let mut by_shard: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
    for point in points {
        let id = store::id_of(&point)?;
        for ring in &rings {
            let of = by_shard.entry(shard_of(&id, ring)).or_default();
            of.push(point.clone());
        }
    }
    let writes = by_shard
        .into_iter()
        .map(|(id, points)| write_shard(node, name, id, points, wait));
    join_all(writes).await.into_iter().collect()
}

/// Sends an empty update to every replica of a collection, as an index change does. Returns false if the collection has
/// no shards.
pub(crate) async fn everywhere(node: &Arc<Node>, name: &str, wait: bool) -> Result<bool, ApiError> {
    let shards: Vec<u32> = node.read(|inner| {
        let collection = inner.model.collection(name)?;
        Ok(collection.shards.keys().copied().collect())
    })?;
    let writes = shards
        .iter()
        .map(|id| write_shard(node, name, *id, Vec::new(), wait));
    join_all(writes)
        .await
        .into_iter()
        .collect::<Result<(), _>>()?;
    Ok(!shards.is_empty())
}

/// Writes points to one shard.
///
/// The first write that this process coordinates for a shard carries clock tick 0. Every replica rejects it, so that
/// the writer's clock catches up, and the write is retried (upstream replica_set/update.rs). If a replica is
/// unreachable on that first attempt and cannot be marked Dead, there is no retry and nothing is written.
async fn write_shard(
    node: &Arc<Node>,
    name: &str,
    shard_id: u32,
    points: Vec<Value>,
    wait: bool,
) -> Result<(), ApiError> {
    let key = (name.to_owned(), shard_id);
    if !node.read(|inner| inner.clocks.contains(&key)) || !node.shards.has_ticked(name, shard_id) {
        send_to_replicas(node, name, shard_id, Vec::new(), Ticks::new(), wait).await?;
        node.change(|inner| inner.clocks.insert(key));
    }
    let tag = node.shards.tag(node.id, name, shard_id)?;
    send_to_replicas(node, name, shard_id, points, tag.ticks.clone(), wait).await
}

/// Resends the write until every currently Active replica has it. Replicas may change in the meantime, and a peer with
/// a newer view rejects the write.
async fn send_to_replicas(
    node: &Arc<Node>,
    name: &str,
    shard_id: u32,
    points: Vec<Value>,
    tick: Ticks,
    wait: bool,
) -> Result<(), ApiError> {
    let mut applied = node.applied.subscribe();
    let until = Instant::now() + CATCH_UP;
    loop {
        let before = *applied.borrow_and_update();
        let sent = send_once(node, name, shard_id, (points.clone(), tick.clone()), wait).await;
        let why = match sent {
            Ok(written) => {
                let everybody = node.read(|inner| {
                    let replicas = inner.model.collection(name)?.shards.get(&shard_id);
                    let mut active = replicas.into_iter().flatten();
                    let has_it = active
                        .all(|(id, state)| *state != ReplicaState::Active || written.contains(id));
                    Ok(has_it && inner.fences.least(name, shard_id) <= before)
                })?;
                if everybody || !wait {
                    return Ok(());
                }
                ApiError::service("not every replica has confirmed it")
            }
            Err(why) if why.is_behind() => why,
            Err(why) => return Err(why),
        };
        let more = applied.wait_for(|now| *now > before);
        if tokio::time::timeout_at(until, more).await.is_err() || Instant::now() > until {
            return Err(ApiError::service(format!("not written: {why}")));
        }
    }
}

/// Sends the write to all currently listed replicas and returns those that applied it.
async fn send_once(
    node: &Arc<Node>,
    name: &str,
    shard_id: u32,
    (points, clocks): (Vec<Value>, Ticks),
    wait: bool,
) -> Result<BTreeSet<u64>, ApiError> {
    let (targets, least, after) = node.read(|inner| {
        let collection = inner.model.collection(name)?;
        let replicas = collection.shards.get(&shard_id);
        let takes = |(id, state): &(&u64, &ReplicaState)| {
            state.updatable()
                && !inner
                    .disabled
                    .contains_key(&(name.to_owned(), shard_id, **id))
        };
        let targets: Vec<(u64, ReplicaState, String)> = replicas
            .into_iter()
            .flatten()
            .filter(takes)
            .map(|(id, s)| {
                (
                    *id,
                    *s,
                    inner.model.peers.get(id).cloned().unwrap_or_default(),
                )
            })
            .collect();
        let least = collection.write_consistency(shard_id);
        Ok((targets, least, inner.raft.applied))
    })?;
    let collection = name.to_owned();
    let request = UpsertRequest {
        collection,
        shard_id,
        points,
        copy: false,
        clocks,
        after,
    };
    let request = &request;
    let sends = targets.into_iter().map(|(id, state, uri)| async move {
        let echo: Result<Ticks, ApiError> = if id == node.id {
            super::upsert_local(node, request).await
        } else {
            client::post(node, &uri, "upsert", request, CALL)
                .await
                .map_err(CallError::into_api)
        };
        (
            id,
            state,
            echo.and_then(|ticks| node.shards.learn_ticks(node.id, name, shard_id, &ticks)),
        )
    });
    let results = join_all(sends).await;
    // A replica that rejects the write because this peer is behind has not failed.
    let mut failures = results.iter().filter_map(|(_, _, r)| r.as_ref().err());
    if let Some(behind) = failures.find(|why| why.is_behind()) {
        return Err(behind.clone());
    }
    let written = |(_, state, r): &(u64, ReplicaState, Result<(), ApiError>)| {
        r.is_ok() && matches!(state, ReplicaState::Active | ReplicaState::Initializing)
    };
    if !results.iter().any(written) {
        let why = results.into_iter().find_map(|(_, _, result)| result.err());
        let none = || {
            ApiError::service(format!(
                "The replica set for shard {shard_id} on peer \
             {} has no active replica",
                node.id
            ))
        };
        return Err(why.unwrap_or_else(none));
    }
    // A failed replica is deactivated only if the overall write succeeds (upstream replica_set/update.rs:541-659).
    let reached = results.iter().filter(|(_, _, result)| result.is_ok());
    if reached.count() < least
        && let Some(why) = results
            .iter()
            .find_map(|(_, _, result)| result.as_ref().err())
    {
        return Err(why.clone());
    }
    let mut written = BTreeSet::new();
    for (peer, state, result) in results {
        match result {
            Ok(()) => {
                written.insert(peer);
            }
            Err(why) => {
                log(
                    "WARN",
                    &format!("Failed to update shard {name}:{shard_id} on {peer}: {why}"),
                );
                mark_dead(node, name, shard_id, peer, state, wait).await?;
            }
        }
    }
    Ok(written)
}

async fn mark_dead(
    node: &Arc<Node>,
    name: &str,
    shard_id: u32,
    peer: u64,
    state: ReplicaState,
    wait: bool,
) -> Result<(), ApiError> {
    let key = (name.to_owned(), shard_id, peer);
    node.change(|inner| inner.disabled.insert(key, Instant::now()));
    let dead = Payload::Op(set_state(
        name,
        shard_id,
        peer,
        ReplicaState::Dead,
        Some(state),
    ));
    if !wait {
        return node.propose(dead);
    }
    let until = Instant::now() + DEACTIVATION;
    while Instant::now() < until {
        // Ignore the outcome: only the resulting replica state matters.
        let outcome = node.propose_and_wait(dead.clone(), Some(ATTEMPT)).await;
        let now = node.read(|inner| {
            inner
                .model
                .collections
                .get(name)
                .and_then(|c| c.replica(shard_id, peer))
        });
        if now != Some(state) {
            return Ok(());
        }
        if let Err(why) = outcome {
            log(
                "WARN",
                &format!("replica {peer} of {name}:{shard_id} is not Dead yet: {why}"),
            );
        }
    }
    Err(ApiError::service(format!(
        "Failed to apply update to shard {shard_id}: replica deactivation timed out after 30s. \
         Consistency of this update is not guaranteed"
    )))
}
