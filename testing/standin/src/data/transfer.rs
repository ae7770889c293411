//! The source side of a shard transfer: send the points, sync consensus with all peers, finish. Concurrent writes are
//! forwarded to the target before they are acknowledged.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::clocks::Ticks;
use super::remote::{CommitReply, PointId, ReadRequest, Select, UpsertRequest};
use super::{set_state, store};
use crate::client::{self, CallError};
use crate::error::ApiError;
use crate::log;
use crate::model::{Op, ReplicaState, Transfer};
use crate::node::{META_OP_WAIT, Node};
use crate::raft::message::Payload;

const TRIES: u64 = 3;
const BATCH: usize = 1000;
const CALL: Duration = Duration::from_secs(15);

/// Whether the transfer is still in the collection's list of running transfers.
fn is_running(node: &Node, collection: &str, transfer: &Transfer) -> bool {
    node.read(|inner| {
        let collection = inner.model.collections.get(collection);
        collection.is_some_and(|c| c.transfers.contains(transfer))
    })
}

/// Runs an outgoing transfer, and aborts it after three failed attempts (upstream shards/transfer/driver.rs:23-24).
pub(crate) async fn drive(node: Arc<Node>, collection: String, transfer: Transfer) {
    for attempt in 1..=TRIES {
        if !is_running(&node, &collection, &transfer) {
            return;
        }
        match copy(&node, &collection, &transfer).await {
            Ok(()) => return,
            Err(why) => log("WARN", &format!("transfer attempt {attempt} failed: {why}")),
        }
        tokio::time::sleep(Duration::from_secs(attempt)).await;
    }
    let Transfer {
        shard_id, from, to, ..
    } = transfer;
    let op = Op::AbortTransfer {
        collection,
        shard_id,
        from,
        to,
    };
    if let Err(why) = node.propose_and_wait(Payload::Op(op), None).await {
        log("ERROR", &format!("could not abort a transfer: {why}"));
    }
}

async fn copy(node: &Arc<Node>, name: &str, transfer: &Transfer) -> Result<(), ApiError> {
    let Transfer { shard_id, to, .. } = *transfer;
    if node.settings.endless_transfers {
        return std::future::pending().await;
    }
    tokio::time::sleep(node.settings.transfer).await;
    // Read the replica's clocks before its points, so that the points include every write that the clocks cover.
    let clocks = node.shards.clocks(name, shard_id)?;
    let mut from: Option<PointId> = None;
    loop {
        let select = Select::Range(from.clone(), BATCH + 1);
        let what = ReadRequest {
            collection: name.to_owned(),
            shard_id,
            select,
        };
        let mut points = node.shards.read(&what)?.points;
        // One point more than a batch was read; its id is the offset of the next batch.
        let next = (points.len() > BATCH).then(|| points.pop()).flatten();
        from = next.as_ref().map(store::id_of).transpose()?;
        let batch = UpsertRequest {
            clocks: clocks.clone(),
            ..upsert(node, name, shard_id, points, true)
        };
        send(node, to, &batch).await?;
        if from.is_none() {
            break;
        }
    }
    if transfer.method != "stream_records" {
        let partial = set_state(name, shard_id, to, ReplicaState::Partial, None);
        node.propose_and_wait(Payload::Op(partial), None).await?;
    }
    // From now on every peer writes to the target directly. An unreachable peer makes this wait for the full timeout
    // (upstream shards/mod.rs:100-122).
    sync_peers(node, META_OP_WAIT).await;
    let done = Op::FinishTransfer {
        collection: name.to_owned(),
        transfer: transfer.clone(),
    };
    if is_running(node, name, transfer) {
        node.propose_and_wait(Payload::Op(done), None).await?;
    }
    Ok(())
}

/// Waits until every other peer has applied the Raft log as far as this peer has, or `limit` expires.
pub(crate) async fn sync_peers(node: &Arc<Node>, limit: Duration) {
    let until = Instant::now() + limit;
    let (at, peers) = node.read(|inner| (inner.raft.applied, inner.model.peers.clone()));
    let ask = |uri: String| async move {
        loop {
            let answer: Result<CommitReply, _> =
                client::post(node, &uri, "commit", &Some(at), limit).await;
            if answer.is_ok() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let others = peers.into_iter().filter(|(id, _)| *id != node.id);
    let all = futures::future::join_all(others.map(|(_, uri)| ask(uri)));
    if timeout_at(until, all).await.is_err() {
        log(
            "WARN",
            "not all peers have reached our consensus state in time",
        );
    }
}

/// Forwards a write to the target of every outgoing transfer of this shard. Fails if this peer is behind and so may not
/// know all replicas that need the write.
pub(crate) async fn pass_on(node: &Arc<Node>, what: &UpsertRequest) -> Result<(), ApiError> {
    let targets: Vec<Transfer> = node.read(|inner| {
        let of = |t: &&Transfer| t.shard_id == what.shard_id && t.from == node.id;
        let collection = inner.model.collections.get(&what.collection);
        collection
            .map(|c| c.transfers.iter().filter(of).cloned().collect())
            .unwrap_or_default()
    });
    for Transfer {
        shard_id, from, to, ..
    } in targets
    {
        let request = UpsertRequest {
            clocks: what.clocks.clone(),
            ..upsert(node, &what.collection, shard_id, what.points.clone(), false)
        };
        if let Err(why) = send(node, to, &request).await {
            if why.is_behind() {
                return Err(why);
            }
            log(
                "WARN",
                &format!("a write did not reach the target of a transfer: {why}"),
            );
            let collection = what.collection.clone();
            let op = Op::AbortTransfer {
                collection,
                shard_id,
                from,
                to,
            };
            if let Err(why) = node.propose_and_wait(Payload::Op(op), None).await {
                log("WARN", &format!("could not abort the transfer: {why}"));
            }
        }
    }
    Ok(())
}

fn upsert(
    node: &Node,
    collection: &str,
    shard_id: u32,
    points: Vec<serde_json::Value>,
    copy: bool,
) -> UpsertRequest {
    let after = node.read(|inner| inner.raft.applied);
    UpsertRequest {
        collection: collection.to_owned(),
        shard_id,
        points,
        copy,
        clocks: Ticks::new(),
        after,
    }
}

async fn send(node: &Node, to: u64, request: &UpsertRequest) -> Result<(), ApiError> {
    let uri = node.read(|inner| inner.model.peers.get(&to).cloned());
    let uri = uri.ok_or_else(|| ApiError::bad_request(format!("Peer {to} does not exist")))?;
    client::post(node, &uri, "upsert", request, CALL)
        .await
        .map(drop::<super::clocks::Ticks>)
        .map_err(CallError::into_api)
}
