//! The internal API can read and overwrite the points of a single replica. Content verification uses it for repairs.

use std::num::NonZeroU32;

use qdrant_api::{Client, PointId, UpdateQueue, WholePoint};
use serde_json::json;

use crate::subject::{Lab, Node, s};

pub fn client(node: &Node, port: u16) -> Client {
    let base = format!("http://{}:{port}", node.spec.ip).parse().unwrap();
    Client::new(base, None, s(10)).unwrap()
}

pub async fn content(node: &Node) -> Vec<WholePoint> {
    let limit = NonZeroU32::new(10).unwrap();
    client(node, 6335)
        .scroll_replica("c", 0, None, limit)
        .await
        .unwrap()
        .points
}

async fn an_overwrite_changes_one_replica_and_no_clock(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let dense = json!({"size": 2, "distance": "Dot"});
    let config =
        json!({"vectors": {"a": dense, "b": dense}, "shard_number": 1, "replication_factor": 2});
    nodes[0]
        .put("/collections/c?timeout=10", config)
        .await
        .result();
    let write = async |points| {
        let response = nodes[0].put("/collections/c/points?wait=true", json!({"points": points}));
        assert_eq!(response.await.result()["status"], "completed");
    };
    let uuid = "5c56c793-69f3-4fbf-87e6-c4bf54c28c26";
    let payload = json!({"n": -3, "x": 0.25, "deep": {"list": [null, true, "ü", []]}});
    write(json!([
        {"id": 0, "vector": {"a": [0.5, -2.0]}, "payload": payload},
        {"id": uuid, "vector": {}, "payload": {}},
    ]))
    .await;
    let (source, target) = (client(&nodes[0], 6335), client(&nodes[1], 6335));
    let ids = [0.into(), 1.into(), PointId::Uuid(uuid.to_owned())];
    let (old, stored) = (
        content(&nodes[0]).await,
        source.stored_points("c", 0, &ids).await.unwrap(),
    );

    let newer =
        |id| json!({"id": id, "vector": {"a": [1.0, 1.0], "b": [2.0, 2.0]}, "payload": {"new": 1}});
    write(ids.iter().map(newer).collect()).await;
    let new = content(&nodes[0]).await;
    let clocks = target.recovery_point("c", 0).await.unwrap();
    target.overwrite_points("c", 0, &stored).await.unwrap();

    assert_eq!(content(&nodes[1]).await, old);
    assert_eq!(content(&nodes[0]).await, new);
    assert_eq!(target.recovery_point("c", 0).await.unwrap(), clocks);
    let idle = UpdateQueue {
        length: 0,
        deferred_points: 0,
    };
    assert_eq!(target.update_queue("c", 0).await.unwrap(), idle);
    assert!(target.update_queue("c", 1).await.is_err());
}

async fn a_single_point_of_any_size_is_read_and_overwritten(lab: Lab) {
    let node = lab.founder().await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1});
    node.put("/collections/c?timeout=10", config).await.result();
    let point = json!({"id": 5, "vector": [1.0], "payload": {"file": "x".repeat(9 << 20)}});
    let write = node.put(
        "/collections/c/points?wait=true",
        json!({"points": [point]}),
    );
    write.await.result();
    let (client, ids) = (client(&node, 6335), [5.into()]);
    let (stored, expected) = (
        client.stored_points("c", 0, &ids).await.unwrap(),
        client.replica_points("c", 0, &ids).await.unwrap(),
    );
    node.write(5..6).await;
    client.overwrite_points("c", 0, &stored).await.unwrap();
    let page = client.scroll_replica("c", 0, None, NonZeroU32::MIN).await;
    let points = page.unwrap().points;
    assert!(points == expected && points[0].payload == point["payload"]);
}

async fn strict_mode_does_not_limit_the_page_of_a_replica(lab: Lab) {
    let node = lab.founder().await;
    let strict = json!({"enabled": true, "max_query_limit": 2});
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "strict_mode_config": strict});
    node.put("/collections/c?timeout=10", config).await.result();
    node.write(0..5).await;
    let client = client(&node, 6335);
    let page = async |offset: Option<PointId>| {
        let page = client.scroll_replica("c", 0, offset.as_ref(), NonZeroU32::new(3).unwrap());
        let page = page.await.unwrap();
        (page.points.len(), page.next_page_offset)
    };
    assert_eq!(page(None).await, (3, Some(3.into())));
    assert_eq!(page(Some(3.into())).await, (2, None));
}

async fn a_page_holds_the_points_as_rest_shows_them(lab: Lab) {
    let node = lab.founder().await;
    let dense = json!({"size": 2, "distance": "Dot"});
    let multi =
        json!({"size": 2, "distance": "Dot", "multivector_config": {"comparator": "max_sim"}});
    let config = json!({"vectors": {"d": dense, "m": multi}, "sparse_vectors": {"s": {}}, "shard_number": 1});
    node.put("/collections/c?timeout=10", config).await.result();
    let vector = json!({
        "d": [0.5, -2.0],
        "m": [[1.0, 2.0], [3.0, 4.0]],
        "s": {"indices": [0, 1 << 30], "values": [0.25, 8.0]},
    });
    let deep = (0..50).fold(json!(1), |inner, _| json!({"in": inner}));
    let payload = json!({"n": -3, "x": 0.25, "list": [null, false, "", [], {}], "deep": deep});
    let points = json!([
        {"id": 0, "vector": vector, "payload": payload},
        {"id": "5c56c793-69f3-4fbf-87e6-c4bf54c28c26", "vector": {}, "payload": {}},
    ]);
    let write = node.put("/collections/c/points?wait=true", json!({"points": points}));
    write.await.result();
    let expected: Vec<WholePoint> = serde_json::from_value(points).unwrap();
    assert_eq!(content(&node).await, expected);
}

crate::behaviours!(
    an_overwrite_changes_one_replica_and_no_clock,
    a_single_point_of_any_size_is_read_and_overwritten,
    strict_mode_does_not_limit_the_page_of_a_replica,
    a_page_holds_the_points_as_rest_shows_them
);
