//! Tests that no stage of a transfer keeps Raft from changing a collection's shards or settings.

use anyhow::ensure;
use serde_json::{Value, json};

use super::freezing::change;
use super::grpc::{APPLIED, Call, DEADLINE_EXCEEDED, FAILED_PRECONDITION, Message};
use super::peers::{Peer, catch_up, cluster, promptly, stays_pending};
use super::strace::Tracer;
use super::tap::method;
use crate::snapshots::{recover, served, streamed};
use crate::subject::{Lab, s, until};

/// Two nodes, which both hold shard 1 of the key `a`.
async fn with_a_key(lab: &Lab) -> [Peer; 2] {
    let peers = cluster(lab).await;
    let vectors = json!({"size": 1, "distance": "Dot"});
    let config = json!({"vectors": vectors, "sharding_method": "custom", "shard_number": 1, "replication_factor": 2});
    peers[0].put("/collections/c", config).await.result();
    create_key(&peers, "a").await;
    let write = json!({"points": [{"id": 0, "vector": [1]}], "shard_key": "a"});
    let written = peers[0].put("/collections/c/points?wait=true", write);
    written.await.result();
    peers
}

async fn create_key(peers: &[Peer], key: &str) {
    let key = json!({"shard_key": key, "placement": [1, 2]});
    peers[0].put("/collections/c/shards", key).await.result();
    catch_up(peers).await;
}

fn route(method: &str) -> Value {
    json!({"shard_id": 1, "from_peer_id": 1, "to_peer_id": 2, "method": method})
}

async fn a_key_is_created_while_a_snapshot_is_sent(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut recoveries = peers[1].tap.hold(method("Recover"));
    peers[0].change("replicate_shard", route("snapshot")).await;
    let _recovery = recoveries.next().await;
    promptly(create_key(&peers, "b")).await;
}

async fn a_key_is_created_while_a_wal_delta_is_sent(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut waits = peers[1].tap.hold(method("WaitForShardState"));
    peers[0].change("replicate_shard", route("wal_delta")).await;
    let _wait = waits.next().await;
    promptly(create_key(&peers, "b")).await;
}

/// A request that waits 30 s for a state that shard 1 never gets.
fn wait_for_partial() -> Call {
    const PARTIAL: u64 = 2;
    let wait = Message::to_collection().number(2, 1).number(3, PARTIAL);
    Call::new("CollectionsInternal/WaitForShardState", &wait.number(4, 30))
}

async fn a_deletion_ends_the_wait_for_a_state(lab: Lab) {
    let (peers, wait) = (with_a_key(&lab).await, wait_for_partial());
    let mut wait = Box::pin(peers[1].send(&wait));
    stays_pending(&mut wait, s(1)).await;
    promptly(peers[1].delete("/collections/c")).await.result();
}

async fn a_deletion_ends_a_change_of_the_shards(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut waits = peers[1].tap.hold(method("WaitOnConsensusCommit"));
    let change = peers[0].put(
        "/collections/c/shards?timeout=30",
        json!({"shard_key": "b"}),
    );
    let deletion = async {
        let _wait = waits.next().await;
        promptly(peers[0].delete("/collections/c")).await.result();
    };
    tokio::join!(change, deletion);
}

async fn a_key_is_created_while_a_target_waits_for_its_state(lab: Lab) {
    let (peers, wait) = (with_a_key(&lab).await, wait_for_partial());
    let mut wait = Box::pin(peers[1].send(&wait));
    stays_pending(&mut wait, s(1)).await;
    promptly(create_key(&peers, "b")).await;
}

async fn a_target_does_not_wait_for_an_aborted_transfer(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut starts = peers[1].tap.hold(method("Initiate"));
    peers[0].change("replicate_shard", route("snapshot")).await;
    let late = starts.next().await;
    peers[0].change("abort_transfer", route("snapshot")).await;
    catch_up(&peers).await;
    assert_eq!(promptly(late.forward()).await.code(), FAILED_PRECONDITION);
}

/// A lagging target may still list an earlier transfer. It empties its replica when it applies the restart.
async fn a_target_that_is_behind_does_not_accept_a_transfer(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut starts = peers[1].tap.hold(method("Initiate"));
    peers[0].change("replicate_shard", route("snapshot")).await;
    let start = starts.next().await;
    catch_up(&peers).await;
    let mut ahead = start.call.clone().with(APPLIED, u32::MAX);
    ahead.headers.remove("grpc-timeout");
    assert_eq!(peers[1].send(&ahead).await.code(), DEADLINE_EXCEEDED);
}

async fn deleting_a_key_aborts_its_transfers(lab: Lab) {
    let peers = with_a_key(&lab).await;
    let mut starts = peers[1].tap.hold(method("Initiate"));
    peers[0].change("replicate_shard", route("snapshot")).await;
    let _start = starts.next().await;
    let deleted = peers[0].post("/collections/c/shards/delete", json!({"shard_key": "a"}));
    promptly(deleted).await.result();
    assert_eq!(peers[0].transfers().await, 0);
}

async fn a_deletion_during_a_shards_recovery_causes_no_panic(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    let source = json!({"location": served(streamed(&node, 0).await).await});
    // A recovery ends with the removal of this file.
    let flag = (node.spec.dir).join("storage/collections/c/shard_0.initializing");
    let options = ["-f", "--trace=unlink", "--inject=unlink:delay_enter=1s"];
    let Some(_slow_end) = Tracer::attach(&node.pid().to_string(), &options) else {
        return;
    };
    let deletion = async {
        until("the recovery has begun", s(30), async || {
            ensure!(flag.exists(), "there is no {}", flag.display());
            Ok(())
        })
        .await;
        node.delete("/collections/c").await.result();
    };
    let (recovery, ()) = tokio::join!(recover(&node, 0, source), deletion);
    assert_eq!(recovery.status, 404, "{}", node.tail());
}

/// Qdrant holds the lock on the settings while it saves the first part of this change, and asks again for the second.
async fn settings_change_while_a_snapshot_is_loaded(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    let source = json!({"location": served(streamed(&node, 0).await).await});
    let settings = json!({"vectors": {"": {"on_disk": true}}, "quantization_config": "Disabled"});
    let changes = async || {
        loop {
            promptly(change(&node, settings.clone())).await;
        }
    };
    let recoveries = async {
        for _ in 0..30 {
            recover(&node, 0, source.clone()).await.result();
        }
    };
    tokio::select! {
        () = recoveries => {}
        _ = async { tokio::join!(changes(), changes(), changes(), changes()) } => unreachable!(),
    }
}

super::proofs!("unlocked-transfers": [
    a_key_is_created_while_a_snapshot_is_sent,
    a_key_is_created_while_a_wal_delta_is_sent,
    a_key_is_created_while_a_target_waits_for_its_state,
    a_deletion_ends_the_wait_for_a_state,
    a_deletion_ends_a_change_of_the_shards,
    a_target_does_not_wait_for_an_aborted_transfer,
    a_target_that_is_behind_does_not_accept_a_transfer,
    deleting_a_key_aborts_its_transfers,
    a_deletion_during_a_shards_recovery_causes_no_panic,
    settings_change_while_a_snapshot_is_loaded,
]);
