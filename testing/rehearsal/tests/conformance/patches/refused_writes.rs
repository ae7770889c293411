//! Tests that a request which would damage data is refused, and what a refused request changes.

use serde_json::{Value, json};

use super::freezing::dense;
use super::grpc::{self, Call, Message, PUBLIC, point_id, upsert_points};
use crate::subject::{Lab, Node};

const INVALID_ARGUMENT: u64 = 3;

async fn content(node: &Node) -> Value {
    let all = node.post("/collections/c/points/scroll", json!({"with_vector": true}));
    all.await.result()
}

/// Asserts the refusal of a request that does not wait for its write, which only a check before the log can refuse.
async fn assert_refused(node: &Node, method: &str, path: &str, body: Value, why: &str) {
    let path = format!("/collections/c/points{path}?wait=false");
    let answer = node.call(method, &path, Some(body.clone())).await.unwrap();
    assert_eq!(answer.status, 400, "{path} {body}: {answer:?}");
    assert!(answer.error().contains(why), "{path} {body}: {answer:?}");
}

async fn a_write_with_a_wrong_vector_changes_nothing(lab: Lab) {
    let mut node = lab.founder().await;
    let rows =
        json!({"size": 1, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}});
    let config = json!({"vectors": {"dense": dense(1), "rows": rows}, "sparse_vectors": {"sparse": {}},
        "optimizers_config": {"flush_interval_sec": 600}});
    node.put("/collections/c", config).await.result();
    let sparse = json!({"indices": [1], "values": [1]});
    let vectors = json!({"dense": [1], "rows": [1], "sparse": sparse});
    let points = json!({"points": [{"id": 0, "vector": vectors, "payload": {"n": 1}}]});
    (node.put("/collections/c/points?wait=true", points).await).result();
    let before = content(&node).await;
    let unknown = "Not existing vector name";
    for (name, vector, why) in [
        ("other", json!([2]), unknown),
        ("other", json!([[2]]), unknown),
        ("other", sparse.clone(), unknown),
        ("dense", json!([2, 2]), "expected dim: 1, got 2"),
        ("rows", json!([[2, 2]]), "expected dim: 1, got 2"),
        ("dense", json!([[2]]), "multi and regular"),
        ("dense", sparse.clone(), "sparse and regular"),
        ("sparse", json!([2]), "sparse and regular"),
        ("sparse", json!([[2]]), "multi and regular"),
    ] {
        let points = json!([{"id": 0, "vector": {name: vector}}]);
        let list = json!({"points": points});
        let conditional = json!({"points": points, "update_mode": "update_only"});
        let columns = json!({"batch": {"ids": [0], "vectors": {name: [vector]}}});
        for upsert in [&list, &conditional, &columns] {
            assert_refused(&node, "PUT", "", upsert.clone(), why).await;
        }
        assert_refused(&node, "PUT", "/vectors", list.clone(), why).await;
        for kind in ["upsert", "update_vectors"] {
            let batch = json!({"operations": [{"delete": {"points": [0]}}, {kind: list}]});
            assert_refused(&node, "POST", "/batch", batch, why).await;
        }
    }
    for (selector, points) in [("points", json!([0])), ("filter", json!({}))] {
        let deletion = json!({selector: points, "vector": ["dense", "other"]});
        assert_refused(&node, "POST", "/vectors/delete", deletion, unknown).await;
    }
    // The last value of a field counts, so this request for the unnamed vector does not wait either.
    let upsert = Call::new("Points/Upsert", &upsert_points(0).number(2, 0));
    let reply = upsert.send(node.spec.ip, PUBLIC).await.unwrap();
    assert_eq!(reply.code(), INVALID_ARGUMENT);
    let deletion = Message::of(
        9,
        Message::of(1, Message::of(1, Message::of(1, point_id(0)))),
    );
    let upsert = Message::of(
        1,
        Message::of(1, Message::of(1, point_id(0)).bytes(4, grpc::vectors())),
    );
    let batch = Message::to_collection().bytes(3, deletion).bytes(3, upsert);
    let batch = Call::new("Points/UpdateBatch", &batch);
    let reply = batch.send(node.spec.ip, PUBLIC).await.unwrap();
    assert_eq!(reply.code(), INVALID_ARGUMENT);
    node.kill();
    node = node.spec.start();
    node.leads_itself().await;
    assert_eq!(content(&node).await, before);
}

async fn a_refused_change_of_aliases_or_settings_changes_nothing(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 30).await;
    let create = |name, to| json!({"create_alias": {"alias_name": name, "collection_name": to}});
    let rename = |old, new| json!({"rename_alias": {"old_alias_name": old, "new_alias_name": new}});
    let delete = json!({"delete_alias": {"alias_name": "live"}});
    let actions = json!({"actions": [create("next", "c"), rename("next", "live")]});
    node.post("/collections/aliases", actions).await.result();
    let state = async || {
        let config = node.get("/collections/c").await.result()["config"].clone();
        (node.get("/aliases").await.result(), config)
    };
    let before = state().await;
    for (actions, status) in [
        (json!([delete, create("live", "other")]), 404),
        (json!([delete, rename("live", "next")]), 404),
        (json!([delete, create("c", "c")]), 409),
        (json!([rename("live", "c")]), 409),
    ] {
        let refused = node.post("/collections/aliases", json!({"actions": actions}));
        assert_eq!(refused.await.status, status, "{actions}");
        assert_eq!(state().await, before, "{actions}");
    }
    for kind in ["vectors", "sparse_vectors"] {
        let settings = json!({"hnsw_config": {"m": 5}, kind: {"other": {}}});
        let refused = node.call("PATCH", "/collections/c", Some(settings)).await;
        assert_eq!(refused.unwrap().status, 400);
        assert_eq!(state().await, before, "{kind}");
    }
}

async fn a_point_that_one_shard_key_lacks_changes_under_the_other(lab: Lab) {
    let node = lab.founder().await;
    let config = json!({"vectors": dense(1), "sharding_method": "custom"});
    node.put("/collections/c", config).await.result();
    for key in ["empty", "busy"] {
        node.put("/collections/c/shards", json!({"shard_key": key}))
            .await
            .result();
    }
    let ids = Vec::from_iter(0..50_000);
    let load = json!({"shard_key": "busy", "batch": {"vectors": vec![[1]; ids.len()], "ids": ids}});
    node.put("/collections/c/points?wait=false", load)
        .await
        .result();
    let change = json!({"shard_key": ["empty", "busy"], "points": [0], "payload": {"n": 1}});
    let answer = node
        .post("/collections/c/points/payload?wait=true", change)
        .await;
    assert_eq!(answer.status, 404, "{answer:?}");
    let deletion = json!({"shard_key": ["busy", "unknown"], "points": [0]});
    let answer = node
        .post("/collections/c/points/delete?wait=true", deletion)
        .await;
    assert_eq!(answer.status, 400, "{answer:?}");
    let point = node.get("/collections/c/points/0").await.result();
    assert_eq!(point["payload"], json!({"n": 1}));
}

super::proofs!("ordered-writes": [a_point_that_one_shard_key_lacks_changes_under_the_other], "request-limits": [
    a_write_with_a_wrong_vector_changes_nothing,
    a_refused_change_of_aliases_or_settings_changes_nothing,
]);
