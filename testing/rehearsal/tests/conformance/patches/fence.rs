//! Tests that `write-fence` refuses stale writes, and acknowledges a write only when every replica has it.

use anyhow::ensure;
use serde_json::json;

use super::grpc::{APPLIED, APPLY_FIRST, Call, FAILED_PRECONDITION, Message, NUMBER, OK};
use super::peers::{Peer, cluster, place, promptly, route, stays_pending};
use super::tap::method;
use crate::cluster::points;
use crate::subject::{Answer, Lab, s, until};

async fn write_weakly(peer: &Peer, id: u64, wait: bool) -> Answer {
    let path = format!("/collections/c/points?ordering=weak&wait={wait}");
    peer.put(&path, points(id..id + 1)).await
}

/// The Raft index in a write that `sender` sends to `receiver`.
async fn position(sender: &Peer, receiver: &Peer) -> u64 {
    let mut writes = receiver.tap.watch(method("Upsert"));
    promptly(write_weakly(sender, 0, true)).await.result();
    writes.next().await.call.applied()
}

async fn a_replica_refuses_a_sender_that_may_not_know_it(lab: Lab) {
    let peers = cluster::<1>(&lab).await;
    let before = peers[0].commit().await;
    place(&peers, &[1]).await;
    let fence = peers[0].fence().await;
    assert!(fence > before, "{fence} <= {before}");
    assert_eq!(peers[0].local_points().await.unwrap(), 0);
    let current = peers[0].send(&Call::upsert(0).with(APPLIED, fence)).await;
    assert_eq!(current.code(), OK, "{current:?}");

    let cutoff = Message::to_collection().bytes(3, Message::default());
    let cutoff = Call::new("CollectionsInternal/UpdateShardCutoffPoint", &cutoff);
    let stale = peers[0].send(&cutoff.clone().with(APPLIED, before)).await;
    assert_ne!(stale.code(), OK);
    assert_eq!(peers[0].send(&cutoff.with(APPLIED, fence)).await.code(), OK);
}

async fn adding_or_dropping_a_replica_refuses_earlier_senders(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2]).await;
    let before = peers[0].commit().await;
    let add = route(1, 3, "stream_records");
    peers[0].change("replicate_shard", add).await;
    peers[1].until_replica(0, 3, "Active", 30).await;
    assert!(peers[1].fence().await > before);

    let before = peers[0].commit().await;
    let replica = json!({"shard_id": 0, "peer_id": 2});
    peers[1].change("drop_replica", replica).await;
    let stale = peers[1].send(&Call::upsert(0).with(APPLIED, before)).await;
    assert!(stale.apply_first() > Some(before), "{stale:?}");
}

async fn a_write_carries_the_position_of_its_sender(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    let before = peers[0].commit().await;
    peers[0].catch_up().await;
    assert!(position(&peers[0], &peers[1]).await >= before);
}

async fn a_restarted_node_keeps_its_fence(lab: Lab) {
    let mut peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2, 3]).await;
    let before = peers[2].fence().await;
    let _lag = peers[2].lag();
    peers[2].restart().await;
    assert!(peers[2].fence().await >= before);
}

async fn a_raft_snapshot_moves_the_fence_and_the_position(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2, 3]).await;
    let _lag = peers[2].lag_except_for_snapshots();
    let before = peers[0].commit().await;
    let replica = json!({"shard_id": 0, "peer_id": 2});
    peers[0].change("drop_replica", replica).await;
    peers[2].post("/cluster/recover", json!({})).await.result();
    until("the snapshot is loaded", s(30), async || {
        ensure!(peers[2].replicas().await?.len() == 2);
        Ok(())
    })
    .await;
    assert!(position(&peers[2], &peers[0]).await > before);
    assert!(peers[2].fence().await > before);
}

/// The refusal's message is not the one that Qdrant sends.
async fn a_refused_write_is_sent_again_and_deactivates_no_replica(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2]).await;
    let mut writes = peers[1].tap.hold(method("Upsert"));
    let refuse_once = async move {
        let first = writes.next().await;
        first.fail(FAILED_PRECONDITION, &[(APPLY_FIRST, 1)]);
        let second = promptly(writes.next()).await;
        drop(writes);
        second.pass().await;
    };
    let (written, ()) = tokio::join!(write_weakly(&peers[0], 0, true), refuse_once);
    written.result();
    peers[0].assert_all_active().await;
}

/// The source forwards the change while it applies the Raft entry. The target may have ended the transfer by then.
async fn a_schema_change_succeeds_although_a_transfers_target_refuses_it(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    let mut cutoffs = peers[1].tap.hold(method("UpdateShardCutoffPoint"));
    let transfer = route(1, 2, "stream_records");
    peers[0].change("replicate_shard", transfer).await;
    let _end_of_the_transfer = cutoffs.next().await;
    let mut changes = peers[1].tap.hold(method("DeleteFieldIndex"));
    let refuse_once = async move {
        let forwarded = changes.next().await;
        drop(changes);
        forwarded.fail(FAILED_PRECONDITION, &[(APPLY_FIRST, 1)]);
    };
    let (changed, ()) = tokio::join!(peers[0].delete("/collections/c/index/n"), refuse_once);
    changed.result();
}

async fn an_overtaken_request_is_refused(lab: Lab) {
    let peers = cluster::<1>(&lab).await;
    place(&peers, &[1]).await;
    let later = peers[0].send(&Call::upsert(0).with(NUMBER, "7-20")).await;
    let earlier = peers[0].send(&Call::upsert(1).with(NUMBER, "7-19")).await;
    assert_eq!((later.code(), earlier.code()), (OK, FAILED_PRECONDITION));
    assert_eq!(peers[0].local_points().await.unwrap(), 1);
}

async fn a_write_is_not_acknowledged_before_raft_has_deactivated_a_failed_replica(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[2, 3]).await;
    let _failing = peers[2].tap.reject(method("Upsert"));
    let mut proposals = peers[0].drop_proposals("Dead");
    let mut first = Box::pin(write_weakly(&peers[1], 0, false));
    stays_pending(&mut first, s(2)).await;
    proposals.next().await;
    // A write that starts now waits before it reaches any replica.
    let mut second = Box::pin(write_weakly(&peers[1], 1, true));
    stays_pending(&mut second, s(2)).await;
    assert_eq!(peers[1].local_points().await.unwrap(), 1);
    drop(proposals);
    first.await.result();
    second.await.result();
    assert_eq!(peers[1].replicas().await.unwrap()[&(0, 3)], "Dead");
}

/// A Raft snapshot that changes the collection makes a node forget which replicas have failed.
async fn a_write_is_sent_again_when_a_failure_is_forgotten(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[2, 3]).await;
    let failing = peers[2].tap.reject(method("Upsert"));
    let mut proposals = peers[0].drop_proposals("Dead");
    let _lag = peers[1].lag_except_for_snapshots();
    let forget = async {
        proposals.next().await;
        drop(failing);
        let change = json!({"params": {"read_fan_out_factor": 1}});
        let changed = peers[0].call("PATCH", "/collections/c", Some(change));
        changed.await.unwrap().result();
        peers[1].post("/cluster/recover", json!({})).await.result();
    };
    let (written, ()) = tokio::join!(promptly(write_weakly(&peers[1], 0, true)), forget);
    written.result();
    assert_eq!(peers[2].local_points().await.unwrap(), 1);
}

async fn deleting_a_collection_cancels_a_write_that_waits_for_raft(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[2, 3]).await;
    let _failing = peers[2].tap.reject(method("Upsert"));
    let mut proposals = peers[0].drop_proposals("Dead");
    let delete = async {
        proposals.next().await;
        peers[0].delete("/collections/c").await.result();
    };
    let (written, ()) = tokio::join!(promptly(write_weakly(&peers[1], 0, true)), delete);
    assert_eq!(written.status, 404, "{written:?}");
}

super::proofs!("write-fence": [
    a_replica_refuses_a_sender_that_may_not_know_it,
    adding_or_dropping_a_replica_refuses_earlier_senders,
    a_write_carries_the_position_of_its_sender,
    a_restarted_node_keeps_its_fence,
    a_raft_snapshot_moves_the_fence_and_the_position,
    a_refused_write_is_sent_again_and_deactivates_no_replica,
    a_schema_change_succeeds_although_a_transfers_target_refuses_it,
    an_overtaken_request_is_refused,
    a_write_is_not_acknowledged_before_raft_has_deactivated_a_failed_replica,
    a_write_is_sent_again_when_a_failure_is_forgotten,
    deleting_a_collection_cancels_a_write_that_waits_for_raft,
]);
