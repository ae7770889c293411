//! Tests the guarantees of the `durable-writes` patch after `kill -9`.

use anyhow::Context;
use serde_json::{Value, json};

use crate::subject::{Lab, Node, s, until};

const UPSERT: &str = "/collections/c/points?wait=true";

fn vector() -> Value {
    json!({"size": 1, "distance": "Dot"})
}

async fn with_collection(lab: &Lab, flush_interval_sec: u64) -> Node {
    let node = lab.founder().await;
    let optimizers = json!({"flush_interval_sec": flush_interval_sec,
        "default_segment_number": 2, "indexing_threshold": 0});
    let config = json!({"vectors": vector(), "optimizers_config": optimizers});
    node.put("/collections/c", config).await.result();
    node
}

async fn upsert(node: &Node, ids: std::ops::Range<u64>) {
    let points: Vec<_> = ids.map(|id| json!({"id": id, "vector": [1]})).collect();
    node.put(UPSERT, json!({"points": points})).await.result();
}

async fn count_after_a_crash(node: &mut Node, filter: Value) -> Value {
    node.kill();
    *node = node.spec.start();
    node.leads_itself().await;
    let count = node.post("/collections/c/points/count", json!({"filter": filter}));
    count.await.result()["count"].clone()
}

/// Without the patch, only about one crash in four loses the point.
async fn a_point_survives_the_deletion_of_its_named_vector(lab: Lab) {
    let mut node = with_collection(&lab, 600).await;
    let named = "/collections/c/vectors/x?wait=true";
    for id in 0..20 {
        node.put(named, json!({"dense": vector()})).await.result();
        let point = json!({"id": id, "vector": {"": [1], "x": [1]}});
        node.put(UPSERT, json!({"points": [point]})).await.result();
        node.delete(named).await.result();
        assert_eq!(count_after_a_crash(&mut node, json!({})).await, id + 1);
    }
}

async fn a_large_update_survives_concurrent_flushes(lab: Lab) {
    const POINTS: u64 = 30_000;
    let mut node = with_collection(&lab, 0).await;
    upsert(&node, 0..POINTS).await;
    let change = json!({"payload": {"n": 1}, "points": (0..POINTS).collect::<Vec<_>>()});
    let changed = node.post("/collections/c/points/payload?wait=true", change);
    changed.await.result();
    // Writes to the other segment advance the WAL's acknowledged index past the large payload update.
    let log = node
        .spec
        .dir
        .join("storage/collections/c/0/wal/first-index");
    upsert(&node, POINTS..POINTS + 1).await;
    upsert(&node, POINTS + 1..POINTS + 2).await;
    until("the update has left the log", s(30), async || {
        let text = std::fs::read_to_string(&log)?;
        let first: Value = serde_json::from_str(&text)?;
        // WAL entries 0 to 2 are an empty entry, the upsert and the payload update.
        let past = first["ack_index"].as_u64() > Some(2);
        past.then_some(()).context(text)
    })
    .await;
    let filter = json!({"must": [{"key": "n", "match": {"value": 1}}]});
    assert_eq!(count_after_a_crash(&mut node, filter).await, POINTS);
}

super::proofs!(
    "durable-writes": [
        a_point_survives_the_deletion_of_its_named_vector,
        a_large_update_survives_concurrent_flushes,
    ],
);
