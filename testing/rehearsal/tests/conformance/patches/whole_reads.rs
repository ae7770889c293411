//! Reads that several segments, replicas or shards answer (patch `whole-reads`).

use std::time::Instant;

use anyhow::ensure;
use futures::future::join_all;
use qdrant_api::PointId;
use serde_json::json;

use super::peers::{Peer, cluster, place};
use crate::one_replica::client;
use crate::subject::{Answer, Lab, Node, s, until};

const LEVELS: [&str; 5] = ["majority", "quorum", "all", "2", "3"];

async fn with_ten_points(lab: &Lab) -> [Peer; 3] {
    let peers = cluster(lab).await;
    place(&peers, &[1, 2, 3]).await;
    peers[0].write(0..10).await;
    peers
}

async fn count(node: &Node, level: &str) -> Answer {
    let path = format!("/collections/c/points/count?consistency={level}");
    node.post(&path, json!({"exact": true})).await
}

async fn every_level_is_answered_without_a_dead_replica(lab: Lab) {
    let [first, _second, mut third] = with_ten_points(&lab).await;
    third.node.kill();
    assert_eq!(count(&first, "majority").await.result()["count"], 10);
    assert_eq!(count(&first, "all").await.status, 500);
    until("written without it", s(60), async || {
        ensure!(first.try_write(10..20).await, "not acknowledged");
        Ok(())
    })
    .await;
    for level in LEVELS {
        assert_eq!(count(&first, level).await.result()["count"], 20, "{level}");
    }
}

async fn a_hit_that_one_replica_has_alone_displaces_no_other(lab: Lab) {
    let peers = with_ten_points(&lab).await;
    let third = client(&peers[2], 6335);
    let stored = third.stored_points("c", 0, &[PointId::Num(0)]).await;
    let deletion = json!({"points": [0]});
    (peers[0]
        .post("/collections/c/points/delete?wait=true", deletion)
        .await)
        .result();
    third
        .overwrite_points("c", 0, &stored.unwrap())
        .await
        .unwrap();
    for (peer, level) in peers.iter().flat_map(|it| [(it, "majority"), (it, "all")]) {
        let path = format!("/collections/c/points/scroll?consistency={level}");
        let page = peer.post(&path, json!({"limit": 3})).await.result();
        let ids = page["points"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| &it["id"]);
        assert_eq!(Vec::from_iter(ids), [1, 2, 3], "{level}");
        assert_eq!(page["next_page_offset"], 4, "{level}");
    }
}

async fn a_read_of_all_replicas_outlasts_the_removal_of_one(lab: Lab) {
    let [first, second, third] = with_ten_points(&lab).await;
    let lag = second.lag();
    first
        .change("drop_replica", json!({"shard_id": 0, "peer_id": 3}))
        .await;
    third.catch_up().await;
    let mut reads = third.tap.hold(|call| call.is("Count"));
    let catch_up = async move {
        reads.next().await.pass().await;
        drop((lag, reads));
    };
    let (answer, ()) = tokio::join!(count(&second, "all"), catch_up);
    assert_eq!(answer.result()["count"], 10);
}

async fn a_shard_without_replicas_is_not_read_as_empty(lab: Lab) {
    let mut peers: [Peer; 3] = cluster(&lab).await;
    place(&peers, &[3]).await;
    peers[0].write(0..10).await;
    peers[2].node.kill();
    peers[0].force_out(3).await;
    for level in LEVELS {
        assert_eq!(count(&peers[0], level).await.status, 500, "{level}");
    }
}

async fn a_lost_shard_key_is_not_read_as_empty(lab: Lab) {
    let mut peers: [Peer; 3] = cluster(&lab).await;
    peers[0].create_custom(1).await;
    for (key, peer, ids) in [("lost", 3, 0..10), ("kept", 1, 10..15)] {
        let request = json!({"shard_key": key, "placement": [peer]});
        peers[0].key(request).await;
        peers[0].write_to(json!(key), ids).await.result();
    }
    peers[2].node.kill();
    peers[0].force_out(3).await;
    let with_fallback = |target: &str| json!({"target": target, "fallback": "kept"});
    for keys in [json!(null), with_fallback("lost")] {
        assert_eq!(peers[0].count_of(keys.clone()).await.status, 500, "{keys}");
    }
    let of_no_key = peers[0].count_of(with_fallback("none")).await;
    assert_eq!(of_no_key.result()["count"], 5);
    let described = peers[0].get("/collections/c").await.result();
    assert_eq!(described["points_count"], 5);
}

async fn an_exact_facet_counts_every_shard(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(3, 1, 30).await;
    let index = json!({"field_name": "k", "field_schema": "integer"});
    (nodes[0].put("/collections/c/index?wait=true", index).await).result();
    let point = |id: u64| json!({"id": id, "vector": [1.0], "payload": {"k": id % 10}});
    let points = json!({"points": Vec::from_iter((0..300).map(point))});
    (nodes[0]
        .put("/collections/c/points?wait=true", points)
        .await)
        .result();
    for node in &nodes {
        let facet = json!({"key": "k", "limit": 2, "exact": true});
        let found = node.post("/collections/c/facet", facet).await.result();
        assert_eq!(
            found["hits"],
            json!([{"value": 0, "count": 30}, {"value": 1, "count": 30}])
        );
    }
}

/// Each overwrite moves its point out of an indexed segment, and the optimizers then change the list of segments.
async fn a_point_that_is_being_written_is_never_missed(lab: Lab) {
    const POINTS: u64 = 2000;
    let node = lab.founder().await;
    let collection = json!({
        "vectors": {"size": 64, "distance": "Dot"},
        "hnsw_config": {"m": 0},
        "optimizers_config": {"indexing_threshold": 1, "default_segment_number": 6},
    });
    node.put("/collections/c", collection).await.result();
    let write = async |ids: Vec<u64>, value: u64| {
        let point = |id| json!({"id": id, "vector": vec![value; 64]});
        let points = json!({"points": Vec::from_iter(ids.into_iter().map(point))});
        (node.put("/collections/c/points?wait=true", points).await).result();
    };
    let all = Vec::from_iter(0..POINTS);
    write(all.clone(), 0).await;

    let end = Instant::now() + s(30);
    let turns = || (1_u64..).take_while(|_| Instant::now() < end);
    let overwrite = async |writer: u64| {
        for turn in turns() {
            let ids = (0..20).map(|n| (n * 100 + turn * 2 + writer) % POINTS);
            write(ids.collect(), turn).await;
        }
    };
    let count = async |_| {
        for turn in turns() {
            assert_eq!(node.count().await.unwrap(), POINTS, "count {turn}");
        }
    };
    let retrieve = async |_| {
        for turn in turns() {
            let request = json!({"ids": all, "with_payload": false});
            let found = node.post("/collections/c/points", request).await.result();
            let found = found.as_array().unwrap().len();
            assert_eq!(found, all.len(), "retrieval {turn}");
        }
    };
    tokio::join!(
        join_all((0..2).map(overwrite)),
        join_all((0..4).map(count)),
        join_all((0..2).map(retrieve)),
    );
}

super::proofs!("whole-reads": [
    every_level_is_answered_without_a_dead_replica,
    a_hit_that_one_replica_has_alone_displaces_no_other,
    a_read_of_all_replicas_outlasts_the_removal_of_one,
    a_shard_without_replicas_is_not_read_as_empty,
    a_lost_shard_key_is_not_read_as_empty,
    an_exact_facet_counts_every_shard,
    a_point_that_is_being_written_is_never_missed,
]);
