//! Tests that an ordered write which waits holds up no more than it must, and responds by its timeout.

use anyhow::ensure;
use serde_json::json;

use super::grpc::{Call, PUBLIC, UNAVAILABLE, upsert_points};
use super::ordering::{defer_points, update};
use super::peers::{Peer, catch_up, cluster, cluster_with, place, promptly, stays_pending};
use super::tap::method;
use crate::cluster::points;
use crate::subject::{Lab, Node, s, until};

/// Two nodes that each run one client write at a time.
async fn with_one_permit(lab: &Lab) -> [Peer; 2] {
    let limit = "QDRANT__STORAGE__PERFORMANCE__UPDATE_RATE_LIMIT";
    cluster_with(lab, |_, spec| spec.env(limit, "1")).await
}

async fn visible_points(node: &Node) -> u64 {
    let path = "/collections/c/shards/0/points/count";
    let counted = node.post(path, json!({"exact": true})).await;
    counted.result()["count"].as_u64().unwrap()
}

async fn a_write_that_waits_for_the_optimizer_blocks_no_other(lab: Lab) {
    let peers = with_one_permit(&lab).await;
    defer_points(&peers).await;
    let mut waiting = Box::pin(peers[0].write(1000..1001));
    stays_pending(&mut waiting, s(1)).await;
    for peer in &peers {
        let filter = json!({"filter": {"must": [{"has_id": [5000]}]}});
        let by_filter = peer.post("/collections/c/points/delete", filter);
        promptly(by_filter).await.result();
        let same_point = "/collections/c/points?wait=true&timeout=1";
        let timed_out = promptly(peer.put(same_point, points(1000..1001))).await;
        assert_eq!(timed_out.result()["status"], "wait_timeout");
    }

    // The write is complete only when it is known to be visible on the other replica too.
    let unknown = peers[1].tap.reject(method("Get"));
    let optimize = json!({"optimizers_config": {"max_optimization_threads": 1}});
    update(&peers[0], optimize).await;
    until("the point is visible", s(30), async || {
        ensure!(visible_points(&peers[0]).await == 1001);
        Ok(())
    })
    .await;
    stays_pending(&mut waiting, s(1)).await;
    drop(unknown);
    promptly(waiting).await;
    assert_eq!(visible_points(&peers[1]).await, 1001);
}

/// Runs `meanwhile` while a write of point 0 through the first replica waits for the other replica.
pub async fn behind_a_stuck_write(peers: &[Peer; 2], meanwhile: impl Future<Output = ()>) {
    let mut writes = peers[0].tap.hold(method("Upsert"));
    let delay = async move {
        let stuck = writes.next().await;
        drop(writes);
        meanwhile.await;
        stuck.pass().await;
    };
    tokio::join!(peers[1].write(0..1), delay);
}

async fn a_stuck_write_delays_no_other_collection(lab: Lab) {
    let peers = with_one_permit(&lab).await;
    place(&peers, &[1, 2]).await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}});
    peers[0].put("/collections/d", config).await.result();
    catch_up(&peers).await;
    behind_a_stuck_write(&peers, async {
        let other = peers[1].put("/collections/d/points?wait=true", points(0..1));
        promptly(other).await.result();
    })
    .await;
}

/// The writes wait for a lock if they are sent to the first node, and for a permit on the second.
async fn a_queued_write_ends_with_503_at_its_timeout(lab: Lab) {
    let peers = with_one_permit(&lab).await;
    place(&peers, &[1, 2]).await;
    behind_a_stuck_write(&peers, async {
        for peer in &peers {
            let rest = peer.put("/collections/c/points?timeout=1", points(0..2));
            let rest = promptly(rest).await;
            assert_eq!(rest.status, 503, "{rest:?}");
            let grpc = Call::new("Points/Upsert", &upsert_points(0).number(7, 1));
            let grpc = promptly(grpc.send(peer.spec.ip, PUBLIC)).await.unwrap();
            assert_eq!(grpc.code(), UNAVAILABLE, "{grpc:?}");
        }
    })
    .await;
    // A write that was still queued would be applied before this one.
    peers[1].write(0..1).await;
    assert_eq!(visible_points(&peers[1]).await, 1);
    peers[1].assert_all_active().await;
}

async fn a_write_that_reaches_too_few_replicas_ends_with_503(lab: Lab) {
    let peers = with_one_permit(&lab).await;
    place(&peers, &[1, 2]).await;
    let _unreachable = peers[0].tap.reject(|_| true);
    let write = peers[1].put("/collections/c/points?timeout=1", points(0..1));
    let failed = promptly(write).await;
    assert_eq!(failed.status, 503, "{failed:?}");
}

async fn a_write_with_a_short_timeout_still_causes_a_failover(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2, 3]).await;
    peers[2].pause();
    let write = peers[0].put("/collections/c/points?timeout=1", points(0..1));
    assert_eq!(write.await.status, 503);
    peers[0].until_replica(0, 3, "Dead", 10).await;
}

super::proofs!("ordered-writes": [
    a_write_that_waits_for_the_optimizer_blocks_no_other,
    a_stuck_write_delays_no_other_collection,
    a_queued_write_ends_with_503_at_its_timeout,
    a_write_that_reaches_too_few_replicas_ends_with_503,
    a_write_with_a_short_timeout_still_causes_a_failover,
]);
