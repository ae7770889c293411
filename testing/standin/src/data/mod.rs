//! Manages the local replicas: runs the effects of committed operations and background recovery.

pub(crate) mod clocks;
pub(crate) mod dummy;
pub(crate) mod grpc;
pub(crate) mod protobuf;
pub(crate) mod read;
pub(crate) mod remote;
pub(crate) mod snapshot;
pub(crate) mod store;
mod transfer;
pub(crate) mod wal;
pub(crate) mod write;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::client;
use super::error::ApiError;
use super::log;
use super::model::{Effect, Model, Op, ReplicaState, Transfer};
use super::node::Node;
use super::raft::message::Payload;
use clocks::Ticks;
use remote::{CommitReply, ReadReply, ReadRequest, UpsertRequest};
use store::Shards;

pub(crate) use transfer::sync_peers;

/// Timeout for probing a peer before requesting a transfer from it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum interval before a Raft proposal about the same replica is repeated.
const ASK_AGAIN: Duration = Duration::from_secs(2);

/// Opens every local replica in the replicated state and creates each collection's directory.
pub(crate) fn open_own(shards: &Shards, model: &Model, me: u64) -> io::Result<()> {
    for (name, collection) in &model.collections {
        shards.make_folder(name)?;
        for (shard_id, replicas) in &collection.shards {
            if replicas.contains_key(&me) {
                shards.open(name, *shard_id)?;
            }
        }
    }
    Ok(())
}

/// Runs the effect of a committed operation on this peer.
pub(crate) fn run(node: &Arc<Node>, effect: Effect) {
    let done = match effect {
        Effect::MakeFolder { collection } => node.shards.make_folder(&collection),
        Effect::RemoveFolder { collection } => {
            node.change(|inner| inner.remove_folder(node, &collection))
        }
        Effect::ClearShard {
            collection,
            shard_id,
        } => {
            let is_target = |it: &Transfer| it.shard_id == shard_id && it.to == node.id;
            let is_copy = node.read(|inner| {
                let collection = inner.model.collections.get(&collection);
                collection.is_some_and(|it| it.transfers.iter().any(is_target))
            });
            dummy::replace(node, &collection, shard_id)
                .and_then(|()| node.shards.clear(&collection, shard_id, is_copy.into()))
        }
        Effect::DropShard {
            collection,
            shard_id,
        } => node.shards.remove(&collection, shard_id),
        Effect::OpenShards => {
            let model = node.read(|inner| inner.model.clone());
            open_own(&node.shards, &model, node.id)
        }
        Effect::ReportDead {
            collection,
            shard_id,
        } => {
            let key = (collection, shard_id, node.id);
            // `sync_own_replicas` will later propose marking this replica Dead, as if it had missed a write.
            node.change(|inner| inner.disabled.insert(key, Instant::now()));
            Ok(())
        }
        Effect::DriveTransfer {
            collection,
            transfer,
        } => {
            tokio::spawn(transfer::drive(Arc::clone(node), collection, transfer));
            Ok(())
        }
    };
    if let Err(why) = done {
        log("ERROR", &format!("shard files: {why}"));
    }
}

/// On startup, aborts the transfers left from the previous run (upstream main.rs:631-644).
pub(crate) fn abort_own_transfers(node: &Arc<Node>) {
    let me = node.id;
    let aborts = node.read(|inner| {
        let own = |t: &&Transfer| t.from == me || t.to == me;
        let of = |(name, t): (&String, &Transfer)| Op::AbortTransfer {
            collection: name.clone(),
            shard_id: t.shard_id,
            from: t.from,
            to: t.to,
        };
        let all = inner.model.collections.iter();
        all.flat_map(|(name, c)| c.transfers.iter().filter(own).map(move |t| of((name, t))))
            .collect::<Vec<_>>()
    });
    for op in aborts {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            if let Err(why) = node.propose_and_wait(Payload::Op(op), None).await {
                log("ERROR", &format!("Can't cancel related transfers: {why}"));
            }
        });
    }
}

/// Runs on every Raft tick: reports new local replicas as Active, requests transfers for Dead local replicas, and
/// repeats pending proposals to deactivate replicas that missed a write.
pub(crate) fn sync_own_replicas(node: &Arc<Node>) {
    let me = node.id;
    if let Err(why) = node.shards.flush() {
        log("ERROR", &format!("shard files: {why}"));
    }
    let (ops, dead) = node.read(|inner| {
        let (mut ops, mut dead) = (Vec::new(), Vec::new());
        for (name, collection) in &inner.model.collections {
            let mut incoming = collection.transfers.iter().any(|t| t.to == me);
            for (shard_id, replicas) in &collection.shards {
                let key = (name.clone(), *shard_id);
                let asked = inner.asked.get(&key);
                if asked.is_some_and(|at| at.elapsed() < ASK_AGAIN) {
                    continue;
                }
                match replicas.get(&me) {
                    Some(ReplicaState::Initializing) => ops.push((
                        key,
                        set_state(name, *shard_id, me, ReplicaState::Active, None),
                    )),
                    Some(ReplicaState::Dead) if !incoming && node.settings.recovers => {
                        let active = |(id, state): (&u64, &ReplicaState)| {
                            let active = *id != me && *state == ReplicaState::Active;
                            active.then(|| (*id, inner.model.peers.get(id).cloned()))
                        };
                        let holders: Vec<_> = replicas.iter().filter_map(active).collect();
                        if !holders.is_empty() {
                            incoming = true;
                            dead.push((key, holders));
                        }
                    }
                    _ => {}
                }
            }
        }
        for ((name, shard_id, peer), at) in &inner.disabled {
            if at.elapsed() >= ASK_AGAIN {
                let key = (name.clone(), *shard_id);
                let from = Some(ReplicaState::Active);
                ops.push((
                    key,
                    set_state(name, *shard_id, *peer, ReplicaState::Dead, from),
                ));
            }
        }
        (ops, dead)
    });
    for (key, holders) in dead {
        node.change(|inner| inner.asked.insert(key.clone(), Instant::now()));
        tokio::spawn(request_transfer(Arc::clone(node), key, holders));
    }
    if ops.is_empty() {
        return;
    }
    node.change(|inner| {
        for (key, op) in ops {
            if let Op::SetReplica {
                peer,
                state: ReplicaState::Dead,
                ..
            } = &op
            {
                inner
                    .disabled
                    .insert((key.0.clone(), key.1, *peer), Instant::now());
            } else {
                inner.asked.insert(key, Instant::now());
            }
            inner.raft.propose(Payload::Op(op));
        }
    });
}

/// Requests a transfer from the first reachable peer with a replica (upstream collection/mod.rs:856-908).
async fn request_transfer(
    node: Arc<Node>,
    (name, shard_id): (String, u32),
    holders: Vec<(u64, Option<String>)>,
) {
    for (from, uri) in holders {
        let uri = uri.unwrap_or_default();
        let there: Result<CommitReply, _> =
            client::post(&node, &uri, "commit", &None::<u64>, PROBE_TIMEOUT).await;
        if there.is_ok() {
            let op = recovery(&name, shard_id, from, node.id);
            node.change(|inner| inner.raft.propose(Payload::Op(op)));
            return;
        }
    }
}

fn set_state(
    name: &str,
    shard_id: u32,
    peer: u64,
    state: ReplicaState,
    from: Option<ReplicaState>,
) -> Op {
    Op::SetReplica {
        collection: name.into(),
        shard_id,
        peer,
        state,
        from,
    }
}

fn recovery(name: &str, shard_id: u32, from: u64, to: u64) -> Op {
    let method = "wal_delta".to_owned();
    let transfer = Transfer {
        shard_id,
        from,
        to,
        sync: true,
        method,
        id: rand::random(),
    };
    Op::StartTransfer {
        collection: name.into(),
        transfer,
    }
}

/// Writes to the local replica, and forwards the write to the targets of outgoing transfers. A write without
/// a tick gets the replica's clocks back.
pub(crate) async fn upsert_local(
    node: &Arc<Node>,
    what: &UpsertRequest,
) -> Result<Ticks, ApiError> {
    let UpsertRequest {
        collection,
        shard_id,
        points,
        copy,
        clocks,
        after,
    } = what;
    let mut applied = node.applied.subscribe();
    let reached = applied.wait_for(|now| now >= after);
    if tokio::time::timeout(super::node::META_OP_WAIT, reached)
        .await
        .is_err()
    {
        return Err(ApiError::service(format!(
            "entry {after} is not applied here"
        )));
    }
    let (state, least) = node.read(|inner| {
        let known = inner.model.collection(collection)?;
        let least = inner.fences.least(collection, *shard_id);
        Ok((known.replica(*shard_id, node.id), least))
    })?;
    if *after < least {
        return Err(ApiError::behind(format!(
            "entry {least} has to be applied to write to shard {shard_id}, and {after} is"
        )));
    }
    let filling = matches!(state, Some(ReplicaState::Recovery | ReplicaState::Partial));
    let accepted = match copy {
        true => filling,
        false => state.is_some_and(ReplicaState::updatable) || filling,
    };
    if !accepted {
        return Err(ApiError::service(format!(
            "Replica of shard {shard_id} on peer {} is {state:?} and takes no update",
            node.id
        )));
    }
    dummy::check_loaded(node, collection, *shard_id)?;
    let tag = (!copy).then_some(clocks);
    node.shards
        .upsert(collection, *shard_id, points, *copy, tag)?;
    node.shards.advance(collection, *shard_id, clocks)?;
    let echo = match clocks.is_empty() {
        true => node.shards.clocks(collection, *shard_id)?,
        false => Ticks::new(),
    };
    match copy {
        true => node.shards.flush_clocks(collection, *shard_id)?,
        false => transfer::pass_on(node, what).await?,
    }
    Ok(echo)
}

/// Reads from this peer's own replica.
pub(crate) fn read_local(node: &Node, what: &ReadRequest) -> Result<ReadReply, ApiError> {
    dummy::check_loaded(node, &what.collection, what.shard_id)?;
    node.shards.read(what)
}
