//! Reads that wait until Raft has confirmed that the node is not behind (patch `fresh-reads`).

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::future::join_all;
use jiff::Timestamp;
use serde_json::json;

use super::grpc::{Call, Message, OK, PUBLIC, UNAVAILABLE};
use super::peers::{cluster_with, stays_pending};
use crate::subject::{AS_ENTRYPOINT, Lab, Node, Spec, assert_took, s, until};

const LEASE: &str = "/cluster/read-lease";

/// Three nodes with fresh reads enabled, and a shard of ten points.
async fn fresh(lab: &Lab, replicas: u64) -> [Node; 3] {
    let spec = |n| lab.node(n).env("QDRANT_FRESH_READS", "true");
    let first = spec(1).start();
    first.leads_itself().await;
    let second = spec(2).join(&lab.uri(1)).start_joined().await;
    let third = spec(3).join(&lab.uri(1)).start_joined().await;
    let nodes = [first, second, third];
    for node in &nodes {
        node.is_voter_among(3).await;
    }
    nodes[0].create(1, replicas, 10).await;
    nodes[0].write(0..10).await;
    nodes
}

/// A resumed node's first reads include the writes acknowledged while it was suspended.
async fn a_resumed_node_reads_acknowledged_writes(lab: Lab) {
    let [first, _second, third] = fresh(&lab, 3).await;
    third.pause();
    until("written without it", s(60), async || {
        ensure!(first.try_write(10..20).await, "not acknowledged");
        Ok(())
    })
    .await;
    let counts = join_all((0..16).map(|_| third.count()));
    let (counts, ()) = tokio::join!(counts, async { third.resume() });
    for count in counts {
        assert_eq!(count.unwrap(), 20);
    }
}

/// Without a quorum a read fails after ten seconds, but a shard-local read succeeds.
async fn without_a_majority_reads_are_refused(lab: Lab) {
    let [first, second, third] = fresh(&lab, 3).await;
    second.pause();
    third.pause();
    let start = Instant::now();
    let own = "/collections/c/shards/0/points/count";
    let own = first.post(own, json!({"exact": true})).await.result();
    assert_eq!(own["count"], 10);
    assert_took(start, 0);
    let count = Call::new("Points/Count", &Message::to_collection());
    let count = count.send(first.spec.ip, PUBLIC);
    let (refused, count) = tokio::join!(first.get("/collections/c/points/1"), count);
    assert_ne!(count.unwrap().code(), OK);
    assert_eq!(refused.status, 503, "{refused:?}");
    assert!(refused.error().contains("up to date"), "{refused:?}");
    assert!(start.elapsed() < s(20), "took {:?}", start.elapsed());
}

/// The lease ends with the quorum, and the entrypoint can renew it.
async fn a_node_without_a_lease_serves_only_other_nodes(lab: Lab) {
    let [first, second] = cluster_with(&lab, |_, spec| spec.env("QDRANT_READ_LEASE", "true")).await;
    first.create(1, 2, 30).await;
    first.write(0..10).await;
    second.pause();
    until("the lease has expired", s(60), async || {
        let lease = first.get(LEASE).await.result();
        ensure!(lease["remaining_ms"] == 0, "{lease}");
        Ok(())
    })
    .await;
    let count = Call::new("Points/Count", &Message::to_collection());
    let (point, list, count) = tokio::join!(
        first.get("/collections/c/points/1"),
        first.get("/collections"),
        count.send(first.spec.ip, PUBLIC),
    );
    assert_eq!((point.status, list.status), (503, 503), "{point:?}");
    assert_eq!(count.unwrap().code(), UNAVAILABLE);
    let own = first.call_with_headers(&[AS_ENTRYPOINT], "GET", "/collections", None);
    assert_eq!(own.await.unwrap().status, 200);

    let renew = async |confirmed_at: Timestamp| {
        let renewal = json!({"confirmed_at_ms": confirmed_at.as_millisecond()});
        first.put(LEASE, renewal).await.status
    };
    assert_eq!(renew(Timestamp::now() + s(3600)).await, 400);
    assert_eq!(renew(Timestamp::now() - s(10)).await, 200);
    assert_eq!(first.get(LEASE).await.result()["remaining_ms"], 0);
    assert_eq!(renew(Timestamp::now()).await, 200);
    assert_eq!(first.count().await.unwrap(), 10);
}

/// No other replica could tell the node that it is behind.
async fn without_a_majority_the_only_replica_acknowledges_no_write(lab: Lab) {
    let mut nodes = fresh(&lab, 1).await;
    let holder = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    for at in 0..nodes.len() {
        if nodes[at].view().await.id == holder {
            nodes.swap(0, at);
        }
    }
    nodes[1..].iter().for_each(Node::pause);
    let mut write = Box::pin(nodes[0].try_write(10..11));
    stays_pending(&mut write, s(2)).await;
}

/// Qdrant waits a tenth of a tick for further messages, each time that it has received one.
async fn a_read_does_not_wait_for_further_messages(lab: Lab) {
    let slow = |_, spec: Spec| {
        let spec = spec.env("QDRANT_FRESH_READS", "true");
        spec.env("QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS", "1000")
    };
    let [leader, follower] = cluster_with(&lab, slow).await;
    leader.create(1, 1, 30).await;
    follower.catch_up().await;
    let mut fastest = Duration::MAX;
    for _ in 0..20 {
        let start = Instant::now();
        follower.count().await.unwrap();
        fastest = fastest.min(start.elapsed());
    }
    assert!(fastest < Duration::from_millis(100), "{fastest:?}");
}

super::proofs!("fresh-reads": [
    a_resumed_node_reads_acknowledged_writes,
    without_a_majority_reads_are_refused,
    a_node_without_a_lease_serves_only_other_nodes,
    without_a_majority_the_only_replica_acknowledges_no_write,
    a_read_does_not_wait_for_further_messages,
]);
