//! Tests the guarantees that the patches `ordered-writes`, `same-layout`, `unlocked-transfers` and `hidden-canary` give
//! to concurrent clients.

use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::one_replica::client;
use crate::shard_keys::versions_known;
use crate::subject::{Lab, Node, s, until};

const CLUSTER: &str = "/collections/c/cluster";
const POINTS: u64 = 100;

async fn peer_ids(nodes: &[Node]) -> Vec<u64> {
    join_all(nodes.iter().map(async |node| node.view().await.id)).await
}

async fn upsert(node: &Node, id: u64, by: usize) -> bool {
    let vector = crate::cluster::points(0..1)["points"][0]["vector"].clone();
    let point = json!({"id": id, "vector": vector, "payload": {"by": by}});
    let answer = node.put(
        "/collections/c/points?wait=true",
        json!({"points": [point]}),
    );
    answer.await.status == 200
}

async fn replica(node: &Node) -> Value {
    let all = json!({"limit": POINTS, "with_payload": true});
    let page = node
        .post("/collections/c/shards/0/points/scroll", all)
        .await;
    page.result()["points"].clone()
}

async fn until_all_active(node: &Node, replicas: usize) {
    until("all replicas are Active", s(60), async || {
        let states = node.replicas().await?;
        match states.values().filter(|state| *state == "Active").count() {
            active if active == replicas && states.len() == replicas => Ok(()),
            _ => bail!("{states:?}"),
        }
    })
    .await;
}

async fn contended_writes_leave_equal_replicas(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    for id in 0..POINTS {
        let upserts = nodes
            .iter()
            .enumerate()
            .map(|(by, node)| upsert(node, id, by));
        let by_filter = json!({"payload": {"by": id}, "filter": {"must": [{"has_id": [id]}]}});
        let by_filter = nodes[1].post("/collections/c/points/payload?wait=true", by_filter);
        let (upserts, by_filter) = tokio::join!(join_all(upserts), by_filter);
        assert_eq!((upserts, by_filter.status), (vec![true; 3], 200));
    }
    let replicas = join_all(nodes.iter().map(replica)).await;
    assert_eq!(replicas[0].as_array().unwrap().len() as u64, POINTS);
    assert_eq!((&replicas[0], &replicas[0]), (&replicas[1], &replicas[2]));
}

/// Clients see no error, and requests queued in the frozen node's socket do not make replicas diverge.
async fn writes_continue_when_the_first_replica_freezes(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    let ids = peer_ids(&nodes).await;
    let first = (0..3).max_by_key(|at| ids[*at]).unwrap();
    let (frozen, other) = (&nodes[first], &nodes[(first + 1) % 3]);
    assert!(upsert(other, 0, 0).await);
    frozen.pause();
    for by in 1..=3 {
        assert!(upsert(other, 0, by).await, "write {by}");
    }
    frozen.resume();
    until_all_active(other, 3).await;
    for node in &nodes {
        assert_eq!(replica(node).await[0]["payload"]["by"], 3);
    }
}

/// With a write consistency factor of 2 and only two replicas, one node's failure report must not deactivate the
/// replica that orders the writes.
async fn a_first_replica_stays_active_if_too_few_others_answer(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 2, 10).await;
    let both = json!({"params": {"write_consistency_factor": 2}});
    let changed = nodes[0].call("PATCH", "/collections/c", Some(both));
    assert_eq!(changed.await.unwrap().status, 200);
    let ids = peer_ids(&nodes).await;
    let first = nodes[0].replicas().await.unwrap().keys().max().unwrap().1;
    let first = ids.iter().position(|id| *id == first).unwrap();
    let other = &nodes[(first + 1) % 3];
    assert!(upsert(other, 0, 0).await);
    nodes[first].pause();
    let mut write = Box::pin(upsert(other, 0, 1));
    // Wait long enough for two attempts of the write to fail.
    let early = tokio::time::timeout(Duration::from_secs(6), &mut write).await;
    let states = other.replicas().await.unwrap();
    nodes[first].resume();
    assert!(early.is_err(), "{early:?}");
    assert!(states.values().all(|state| state == "Active"), "{states:?}");
    assert!(write.await);
}

/// An isolated node does not deactivate any replica. Freezing the other two nodes simulates the partition.
async fn a_node_that_reaches_no_other_deactivates_none(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    for (at, alone) in nodes.iter().enumerate() {
        let others = [&nodes[(at + 1) % 3], &nodes[(at + 2) % 3]];
        assert!(upsert(alone, 0, 0).await);
        others.iter().for_each(|node| node.pause());
        let mut write = Box::pin(upsert(alone, 0, 1));
        // Wait long enough for one attempt of the write to fail.
        let early = tokio::time::timeout(s(4), &mut write).await;
        others.iter().for_each(|node| node.resume());
        assert_ne!(early, Ok(true));
        // Unless this node holds the first replica, the write ends for lack of a quorum, so send another.
        assert!(upsert(alone, 0, 2).await);
        // A deactivation would have been decided before the write was acknowledged.
        let states = alone.replicas().await.unwrap();
        assert!(states.values().all(|state| state == "Active"), "{states:?}");
    }
}

/// A node in a minority partition does not deactivate any replica, even if a second replica confirmed the write, which
/// can happen just before the partition.
async fn a_node_in_a_minority_deactivates_none(lab: Lab) {
    let nodes = lab.cluster(5).await;
    nodes[0].create(1, 3, 10).await;
    let (ids, replicas) = (peer_ids(&nodes).await, nodes[0].replicas().await.unwrap());
    let mut sorted: Vec<_> = ids.iter().zip(&nodes).collect();
    sorted.sort_by_key(|(id, _)| (replicas.contains_key(&(0, **id)), **id));
    let (majority, first) = (&sorted[..3], sorted[4].1);
    assert!(upsert(first, 0, 0).await);
    majority.iter().for_each(|(_, node)| node.pause());
    let mut write = Box::pin(upsert(first, 0, 1));
    // Wait long enough for one attempt of the write to fail.
    let early = tokio::time::timeout(s(4), &mut write).await;
    majority.iter().for_each(|(_, node)| node.resume());
    assert!(early.is_err(), "{early:?}");
    assert!(write.await);
    let states = first.replicas().await.unwrap();
    assert!(states.values().all(|state| state == "Active"), "{states:?}");
}

/// Simulates an upsert of point 0 that reached only `holders` replicas, then updates the point's payload and returns
/// the HTTP status.
async fn change_a_point_of(nodes: &[Node], holders: usize) -> u16 {
    nodes[0].create(1, 3, 10).await;
    let internal = |node: &Node| client(node, 6335);
    let missing = internal(&nodes[0]).stored_points("c", 0, &[0.into()]).await;
    let missing = missing.unwrap();
    assert!(upsert(&nodes[0], 0, 0).await);
    for node in nodes[holders..].iter().map(internal) {
        node.overwrite_points("c", 0, &missing).await.unwrap();
    }
    let change = json!({"payload": {"changed": true}, "points": [0]});
    let changed = nodes[0].post("/collections/c/points/payload?wait=true", change);
    changed.await.status
}

async fn a_point_on_one_replica_deactivates_no_majority(lab: Lab) {
    let nodes = lab.cluster(3).await;
    assert_eq!(change_a_point_of(&nodes, 1).await, 404);
    for node in &nodes {
        let states = node.replicas().await.unwrap();
        assert!(states.values().all(|state| state == "Active"), "{states:?}");
    }
}

async fn a_point_on_most_replicas_can_be_changed(lab: Lab) {
    let nodes = lab.cluster(3).await;
    assert_eq!(change_a_point_of(&nodes, 2).await, 200);
}

async fn an_update_with_a_missing_id_changes_all_other_points(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..POINTS).await;
    let ids: Vec<u64> = (0..=POINTS).rev().collect();
    let change = json!({"payload": {"changed": true}, "points": ids});
    let changed = node.post("/collections/c/points/payload?wait=true", change);
    assert_eq!(changed.await.status, 404);
    let points = replica(&node).await;
    let points = points.as_array().unwrap().iter();
    let changed = points.filter(|point| point["payload"]["changed"] == true);
    assert_eq!(changed.count() as u64, POINTS);
}

async fn a_newcomer_replays_the_log_as_the_others_applied_it(lab: Lab) {
    let nodes = lab.cluster(3).await;
    // Until then, the first three nodes take the same branch as a newcomer.
    for node in &nodes {
        versions_known(node, 3).await;
    }
    nodes[0].create(2, 3, 10).await;
    nodes[0].write(0..POINTS).await;
    let ids = peer_ids(&nodes).await;
    let (source, target) = (ids[0], ids[2]);
    let change = async |change: Value| nodes[0].post(CLUSTER, change).await.result();
    change(json!({"drop_replica": {"shard_id": 0, "peer_id": target}})).await;
    // A frozen target keeps the transfer running until the other shard is dropped.
    nodes[2].pause();
    let route = json!({"shard_id": 0, "from_peer_id": source, "to_peer_id": target});
    change(json!({"replicate_shard": route})).await;
    change(json!({"drop_replica": {"shard_id": 1, "peer_id": source}})).await;
    nodes[2].resume();
    until_all_active(&nodes[0], 5).await;
    let newcomer = lab.node(4).join(&lab.uri(1)).start_joined().await;
    newcomer.is_voter_among(4).await;
    until_all_active(&newcomer, 5).await;
    assert_eq!(
        newcomer.replicas().await.unwrap(),
        nodes[0].replicas().await.unwrap()
    );
}

async fn shard_keys_change_during_a_transfer(lab: Lab) {
    let nodes = lab.cluster(3).await;
    let ids = peer_ids(&nodes).await;
    let vectors = json!({"size": 2, "distance": "Dot"});
    let custom = json!({"vectors": vectors, "sharding_method": "custom", "shard_number": 1});
    nodes[0].put("/collections/c", custom).await.result();
    let create = async |key: &str| {
        let key = json!({"shard_key": key, "placement": [ids[0]]});
        nodes[0].put("/collections/c/shards", key).await.result();
    };
    let replicate = async |shard: u64| {
        let route = json!({"shard_id": shard, "from_peer_id": ids[0], "to_peer_id": ids[1]});
        nodes[0]
            .post(CLUSTER, json!({"replicate_shard": route}))
            .await
            .result();
    };
    create("a").await;
    replicate(1).await;
    create("b").await;
    until_all_active(&nodes[0], 3).await;
    replicate(2).await;
    let deleted = nodes[0].post("/collections/c/shards/delete", json!({"shard_key": "b"}));
    deleted.await.result();
    for node in &nodes {
        until_all_active(node, 2).await;
        assert_eq!(
            node.get(CLUSTER).await.result()["shard_transfers"],
            json!([])
        );
    }
}

async fn only_a_recorded_canary_is_left_out_of_the_list(lab: Lab) {
    let node = lab.founder().await;
    let [canary, users] = ["aa", "bb"].map(|end| format!("entrypoint-canary-00000000000000{end}"));
    let record = json!({"format": 1, "collections": [canary]});
    let key = "/cluster/metadata/keys/entrypoint.canary?wait=true";
    node.put(key, record).await.result();
    for name in [&canary, &users] {
        node.put(&format!("/collections/{name}"), json!({}))
            .await
            .result();
    }
    let listed = node.get("/collections").await.result();
    assert_eq!(listed["collections"], json!([{"name": users}]));
    let exists = node.get(&format!("/collections/{canary}/exists")).await;
    assert_eq!(exists.result()["exists"], true);
}

super::proofs!(
    "ordered-writes": [
        contended_writes_leave_equal_replicas,
        writes_continue_when_the_first_replica_freezes,
        a_first_replica_stays_active_if_too_few_others_answer,
        a_node_that_reaches_no_other_deactivates_none,
        a_node_in_a_minority_deactivates_none,
        a_point_on_one_replica_deactivates_no_majority,
        a_point_on_most_replicas_can_be_changed,
        an_update_with_a_missing_id_changes_all_other_points,
    ],
    "same-layout": [
        a_newcomer_replays_the_log_as_the_others_applied_it,
    ],
    "unlocked-transfers": [
        shard_keys_change_during_a_transfer,
    ],
    "hidden-canary": [
        only_a_recorded_canary_is_left_out_of_the_list,
    ],
);
