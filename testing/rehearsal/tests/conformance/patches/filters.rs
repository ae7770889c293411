//! Tests the patch `exact-filters`.

use anyhow::ensure;
use serde_json::{Value, json};

use crate::subject::{Lab, Node, s, until};

const POINTS: u64 = 1000;

/// A collection with a keyword index on `group`.
async fn indexed(lab: &Lab, hnsw: Value, point: impl Fn(u64) -> Value) -> Node {
    let node = lab.founder().await;
    let config = json!({"vectors": {"size": 64, "distance": "Dot"}, "hnsw_config": hnsw,
        "optimizers_config": {"indexing_threshold": 0, "default_segment_number": 1}});
    node.put("/collections/c", config).await.result();
    let index = json!({"field_name": "group", "field_schema": "keyword"});
    (node.put("/collections/c/index?wait=true", index).await).result();
    let point = |id| json!({"id": id, "vector": vec![id; 64], "payload": point(id)});
    let points = json!({"points": Vec::from_iter((0..POINTS).map(point))});
    (node.put("/collections/c/points?wait=true", points).await).result();
    node
}

async fn a_deletion_spares_what_must_not_names(lab: Lab) {
    let node = indexed(
        &lab,
        json!({}),
        |id| json!({"group": (id % 10).to_string()}),
    )
    .await;
    let group = |value: &str| json!({"key": "group", "match": {"value": value}});
    let filter = json!({"should": [group("0"), group("1")], "must_not": [group("0")]});
    let deleted = node.post(
        "/collections/c/points/delete?wait=true",
        json!({"filter": filter}),
    );
    deleted.await.result();
    assert_eq!(node.count().await.unwrap(), 900);
}

/// With `m: 0`, only the points of a group are in the graph, so no entry point matches a filter for the others.
async fn a_filtered_search_needs_no_matching_entry_point(lab: Lab) {
    let hnsw = json!({"m": 0, "payload_m": 8, "ef_construct": 8, "full_scan_threshold": 10});
    let payload = |id: u64| match id % 2 {
        0 => json!({"group": (id % 20).to_string()}),
        _ => json!({"other": true}),
    };
    let node = indexed(&lab, hnsw, payload).await;
    let index = json!({"optimizers_config": {"indexing_threshold": 1}});
    let changed = node.call("PATCH", "/collections/c", Some(index));
    changed.await.unwrap().result();
    until("the graph is built", s(60), async || {
        let info = node.get("/collections/c").await.result();
        ensure!(
            info["status"] == "green" && info["indexed_vectors_count"].as_u64() > Some(0),
            "{info}"
        );
        Ok(())
    })
    .await;
    let filter = json!({"must": [{"key": "other", "match": {"value": true}}]});
    let query = json!({"query": vec![1; 64], "filter": filter, "limit": 2});
    let found = node
        .post("/collections/c/points/query", query)
        .await
        .result();
    let ids = found["points"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["id"]);
    assert_eq!(Vec::from_iter(ids), [999, 997]);
}

super::proofs!("exact-filters": [
    a_deletion_spares_what_must_not_names,
    a_filtered_search_needs_no_matching_entry_point,
]);
