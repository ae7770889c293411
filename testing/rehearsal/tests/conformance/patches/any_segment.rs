//! Tests that an update has the same result whether its point is changed in place or moves to another segment.

use serde_json::json;

use super::freezing::{LOADED, Stream, loaded, upsert};
use crate::subject::Lab;

async fn a_null_deletes_its_key_in_any_segment(lab: Lab) {
    let node = loaded(&lab).await;
    let (moved, in_place) = (LOADED, LOADED + 1);
    let points = [moved, in_place].map(|id| json!({"id": id, "vector": {}}));
    upsert(&node, json!(points)).await.result();
    let payload_after_a_null = async |id: u64| {
        let change = json!({"points": [id], "payload": {"key": null}});
        (node
            .post("/collections/c/points/payload?wait=true", change)
            .await)
            .result();
        let point = node.get(&format!("/collections/c/points/{id}")).await;
        point.result()["payload"].clone()
    };
    assert_eq!(payload_after_a_null(in_place).await, json!({}));
    let _stream = Stream::start(&node).await;
    assert_eq!(payload_after_a_null(moved).await, json!({}));
}

async fn an_update_can_name_a_point_twice(lab: Lab) {
    let node = loaded(&lab).await;
    let _stream = Stream::start(&node).await;
    let deletion = json!({"points": [0, 0, 1], "vector": ["b"]});
    let deleted = node.post("/collections/c/points/vectors/delete?wait=true", deletion);
    deleted.await.result();
    let filter = json!({"filter": {"must": [{"has_vector": "b"}]}});
    let count = node.post("/collections/c/points/count", filter).await;
    assert_eq!(count.result()["count"], LOADED - 2);
}

async fn a_deleted_sparse_vector_does_not_score_again(lab: Lab) {
    let node = lab.founder().await;
    let config = json!({"sparse_vectors": {"s": {}}});
    node.put("/collections/c", config).await.result();
    let point = |word| json!([{"id": 0, "vector": {"s": {"indices": [word], "values": [1]}}}]);
    upsert(&node, point(1)).await.result();
    let deletion = json!({"points": [0], "vector": ["s"]});
    let deleted = node.post("/collections/c/points/vectors/delete?wait=true", deletion);
    deleted.await.result();
    upsert(&node, point(2)).await.result();
    let query = json!({"using": "s", "query": {"indices": [1, 2], "values": [1, 1]}});
    let found = node.post("/collections/c/points/query", query).await;
    assert_eq!(found.result()["points"][0]["score"], 1.0);
}

async fn a_quantized_multivector_takes_a_dense_vector(lab: Lab) {
    let node = lab.founder().await;
    let rows =
        json!({"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}});
    let config = json!({"vectors": {"rows": rows}, "quantization_config": {"binary": {}}});
    node.put("/collections/c", config).await.result();
    let points = json!([{"id": 0, "vector": {"rows": [1, 2]}}]);
    upsert(&node, points).await.result();
    let query = json!({"using": "rows", "query": [[1, 1]], "with_vector": true});
    let found = node.post("/collections/c/points/query", query).await;
    let vectors = &found.result()["points"][0]["vector"];
    assert_eq!(vectors["rows"], json!([[1.0, 2.0]]));
}

super::proofs!("durable-writes": [
    a_null_deletes_its_key_in_any_segment,
    an_update_can_name_a_point_twice,
    a_deleted_sparse_vector_does_not_score_again,
    a_quantized_multivector_takes_a_dense_vector,
]);
