//! Tests that changes take effect which are made while a snapshot or an optimization has frozen a segment.

use anyhow::ensure;
use serde_json::{Value, json};

use super::freezing::{
    LOADED, MANY, Stream, change, create_vector, delete_vector, dense, loaded, occupy_cpu,
    optimize_with, release_cpu, segments, until_frozen, until_optimized, upsert, write,
};
use crate::snapshots::{recover, served};
use crate::subject::{Lab, Node, s, until};

async fn create_index(node: &Node) {
    let index = json!({"field_name": "n", "field_schema": "integer"});
    (node.put("/collections/c/index?wait=true", index).await).result();
}

/// The number of points that the index on `n` finds. It fails if a segment lacks the index.
async fn indexed(node: &Node) -> Value {
    let facet = node.post("/collections/c/facet", json!({"key": "n", "exact": true}));
    facet.await.result()["hits"][0]["count"].clone()
}

/// The number of points that a search finds.
async fn found(node: &Node, name: &str, vector: Value) -> usize {
    let query = json!({"using": name, "query": vector, "limit": 1000, "with_vector": [name]});
    let found = node.post("/collections/c/points/query", query).await;
    found.result()["points"].as_array().unwrap().len()
}

/// Gives the point 1 this vector, and asserts that a search finds only that point.
async fn assert_usable(node: &Node, name: &str, vector: Value) {
    let points = json!({"points": [{"id": 1, "vector": {name: vector}}]});
    let updated = node.put("/collections/c/points/vectors?wait=true", points);
    updated.await.result();
    assert_eq!(found(node, name, vector).await, 1);
}

async fn with_frozen_optimization(lab: &Lab) -> Node {
    let node = loaded(lab).await;
    occupy_cpu(&node).await;
    write(&node, LOADED..LOADED + MANY).await;
    until_frozen(&node).await;
    node
}

async fn a_canceled_optimization_keeps_the_changes_made_meanwhile(lab: Lab) {
    let node = with_frozen_optimization(&lab).await;
    let deletion = json!({"points": Vec::from_iter(0..10)});
    let deleted = node.post("/collections/c/points/delete?wait=true", deletion);
    deleted.await.result();
    write(&node, 10..20).await;
    create_index(&node).await;
    optimize_with(&node, json!({"indexing_threshold": 0})).await;
    until_optimized(&node).await;
    assert_eq!(node.count().await.unwrap(), LOADED + MANY - 10);
    assert_eq!(found(&node, "b", json!([1, 1])).await as u64, LOADED - 20);
    assert_eq!(indexed(&node).await, LOADED + MANY - 10);
}

async fn schema_changes_during_a_snapshot_take_effect(lab: Lab) {
    let node = loaded(&lab).await;
    let stream = Stream::start(&node).await;
    create_vector(&node, "new", json!({"dense": dense(1)})).await;
    delete_vector(&node, "b").await;
    create_vector(&node, "b", json!({"dense": dense(2)})).await;
    create_index(&node).await;
    stream.finish().await;
    assert_usable(&node, "new", json!([1])).await;
    assert_usable(&node, "b", json!([1, 1])).await;
    assert_eq!(indexed(&node).await, LOADED);
}

async fn schema_changes_during_an_optimization_take_effect(lab: Lab) {
    let node = with_frozen_optimization(&lab).await;
    let first = Stream::start(&node).await;
    let before = segments(&node);
    release_cpu(&node).await;
    until("the optimized segment is built", s(60), async || {
        ensure!(!segments(&node).is_subset(&before));
        Ok(())
    })
    .await;
    create_index(&node).await;
    create_vector(&node, "new", json!({"dense": dense(1)})).await;
    // The optimization ends between the two streams.
    let second = Stream::queue(&node).await;
    first.finish().await;
    second.finish().await;
    until_optimized(&node).await;
    assert_eq!(indexed(&node).await, LOADED + MANY);
    assert_usable(&node, "new", json!([1])).await;
}

async fn any_kind_of_vector_can_be_added_to_an_indexed_segment(lab: Lab) {
    let node = loaded(&lab).await;
    write(&node, LOADED..LOADED + MANY).await;
    until_optimized(&node).await;
    let multi = json!({"comparator": "max_sim"});
    let kinds = [
        ("bytes", "datatype", json!("uint8"), json!([1])),
        ("halves", "datatype", json!("float16"), json!([1])),
        ("rows", "multivector_config", multi, json!([[1], [2], [3]])),
    ];
    for (name, setting, value, vector) in &kinds {
        let mut config = dense(1);
        config[setting] = value.clone();
        create_vector(&node, name, json!({"dense": config})).await;
        assert_usable(&node, name, vector.clone()).await;
    }
    change(&node, json!({"hnsw_config": {"m": 4, "ef_construct": 4}})).await;
    until_optimized(&node).await;
    for (name, _, _, vector) in kinds {
        assert_eq!(found(&node, name, vector).await, 1);
    }
}

async fn a_snapshot_that_has_waited_accepts_a_new_vector(lab: Lab) {
    let node = loaded(&lab).await;
    let first = Stream::start(&node).await;
    let second = Stream::queue(&node).await;
    create_vector(&node, "new", json!({"dense": dense(1)})).await;
    delete_vector(&node, "b").await;
    create_vector(&node, "b", json!({"dense": dense(3)})).await;
    first.finish().await;
    let second = second.begun().await;
    let point = json!({"id": 1, "vector": {"new": [1], "b": [1, 1, 1]}});
    upsert(&node, json!([point])).await.result();
    second.finish().await;
    assert_usable(&node, "new", json!([1])).await;
    assert_usable(&node, "b", json!([1, 1, 1])).await;
}

async fn an_optimizer_that_has_waited_keeps_a_replaced_vector(lab: Lab) {
    let node = loaded(&lab).await;
    let first = Stream::start(&node).await;
    write(&node, LOADED..LOADED + MANY).await;
    delete_vector(&node, "b").await;
    create_vector(&node, "b", json!({"dense": dense(3)})).await;
    // The optimization is planned after the first stream, and starts after the second.
    let second = Stream::queue(&node).await;
    first.finish().await;
    let second = second.begun().await;
    let third = Stream::queue(&node).await;
    second.finish().await;
    third.finish().await;
    until_optimized(&node).await;
    assert_usable(&node, "b", json!([1, 1, 1])).await;
    assert!(!node.log().contains("ERROR"), "{}", node.tail());
}

async fn a_new_vector_can_be_read_during_a_snapshot(lab: Lab) {
    let node = loaded(&lab).await;
    change(&node, json!({"sparse_vectors": {"s": {"modifier": "idf"}}})).await;
    let stream = Stream::start(&node).await;
    create_vector(&node, "new", json!({"dense": dense(1)})).await;
    assert_usable(&node, "new", json!([1])).await;
    // This one exists already.
    create_vector(&node, "s", json!({"sparse": {"modifier": "idf"}})).await;
    stream.finish().await;
    let words = json!({"indices": [1], "values": [1]});
    assert_eq!(found(&node, "s", words).await as u64, LOADED);
}

async fn a_stream_lacks_a_vector_and_an_index_deleted_during_an_optimization(lab: Lab) {
    let node = loaded(&lab).await;
    create_index(&node).await;
    occupy_cpu(&node).await;
    write(&node, LOADED..LOADED + MANY).await;
    until_frozen(&node).await;
    let first = Stream::start(&node).await;
    delete_vector(&node, "b").await;
    create_vector(&node, "b", json!({"dense": dense(2)})).await;
    (node.delete("/collections/c/index/n?wait=true").await).result();
    let second = Stream::queue(&node).await;
    first.finish().await;
    let location = served(second.finish().await).await;
    let source = json!({"location": location});
    recover(&node, 0, source).await.result();
    assert_usable(&node, "b", json!([1, 1])).await;
    let info = node.get("/collections/c").await.result();
    assert_eq!(info["payload_schema"], json!({}));
}

async fn a_deleted_index_is_not_listed_during_a_snapshot(lab: Lab) {
    let node = loaded(&lab).await;
    create_index(&node).await;
    let _stream = Stream::start(&node).await;
    (node.delete("/collections/c/index/n?wait=true").await).result();
    let info = node.get("/collections/c").await.result();
    assert_eq!(info["payload_schema"], json!({}));
}

super::proofs!(
    "pending-deletions": [a_stream_lacks_a_vector_and_an_index_deleted_during_an_optimization],
    "yielding-streams": [
        a_snapshot_that_has_waited_accepts_a_new_vector,
        an_optimizer_that_has_waited_keeps_a_replaced_vector,
        a_new_vector_can_be_read_during_a_snapshot,
        a_deleted_index_is_not_listed_during_a_snapshot,
    ],
    "fixes-of-1-19-2": [
        a_canceled_optimization_keeps_the_changes_made_meanwhile,
        schema_changes_during_a_snapshot_take_effect,
        schema_changes_during_an_optimization_take_effect,
        any_kind_of_vector_can_be_added_to_an_indexed_segment,
    ],
);
