//! Tests that snapshots and transfers contain every acknowledged change.

use std::ops::Range;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::freezing::{create_vector, delete_vector, dense};
use super::peers::{Peer, catch_up, cluster, join, place, promptly, route};
use super::tap::method;
use crate::snapshots::{recover, served, streamed};
use crate::subject::{Lab, Node, s, until};

async fn upsert(node: &Node, ids: Range<u64>, mut point: impl FnMut(u64) -> Value) {
    let points = json!({"points": Vec::from_iter(ids.map(&mut point))});
    let written = node.put("/collections/c/points?wait=true", points);
    written.await.result();
}

/// Replaces shard 0 of each node with a stream of the first one's, which has no write-ahead log.
async fn restore_from_a_stream(nodes: &[&Node]) {
    let location = served(streamed(nodes[0], 0).await).await;
    for node in nodes {
        let source = json!({"location": location, "priority": "no_sync"});
        recover(node, 0, source).await.result();
    }
}

async fn a_collection_snapshot_has_no_gap(lab: Lab) {
    const BEFORE: u64 = 5000;
    let node = lab.founder().await;
    let optimizers = json!({"flush_interval_sec": 0, "indexing_threshold": 0});
    let config =
        json!({"vectors": {"size": 1, "distance": "Dot"}, "optimizers_config": optimizers});
    node.put("/collections/c", config).await.result();
    let mut random = StdRng::seed_from_u64(1);
    let text = String::from_iter((0..20_000).map(|_| random.random_range('A'..='z')));
    let point = |id| json!({"id": id, "vector": [1], "payload": {"text": text}});
    for first in (0..BEFORE).step_by(500) {
        upsert(&node, first..first + 500, point).await;
    }
    let insert = async {
        for id in BEFORE..u64::MAX {
            upsert(&node, id..id + 1, point).await;
        }
    };
    let name = tokio::select! {
        created = node.post("/collections/c/snapshots", json!({})) => created.result()["name"].clone(),
        () = insert => unreachable!(),
    };
    let file = node
        .spec
        .dir
        .join("snapshots/c")
        .join(name.as_str().unwrap());
    let source = json!({"location": format!("file://{}", file.display())});
    let restored = node.put("/collections/copy/snapshots/recover", source);
    restored.await.result();
    let page = json!({"offset": BEFORE, "limit": 100_000, "with_payload": false});
    let page = node.post("/collections/copy/points/scroll", page).await;
    let ids = page.result()["points"].as_array().unwrap().clone();
    let last = ids.last().expect("no insert overlapped the snapshot");
    assert_eq!(last["id"], BEFORE + ids.len() as u64 - 1);
}

async fn a_stream_lacks_points_deleted_during_an_optimization(lab: Lab) {
    const POINTS: u64 = 20_000;
    let node = lab.founder().await;
    let optimizers = json!({"indexing_threshold": 0, "default_segment_number": 1});
    let config = json!({"vectors": {"size": 64, "distance": "Dot"}, "optimizers_config": optimizers,
        "hnsw_config": {"ef_construct": 4000, "max_indexing_threads": 1}});
    node.put("/collections/c", config).await.result();
    let mut random = StdRng::seed_from_u64(1);
    let mut point =
        |id| json!({"id": id, "vector": Vec::from_iter((0..64).map(|_| random.random::<i8>()))});
    upsert(&node, 0..POINTS, &mut point).await;
    let index = json!({"optimizers_config": {"indexing_threshold": 1}});
    let changed = node.call("PATCH", "/collections/c", Some(index));
    changed.await.unwrap().result();
    let builds_the_index = async || {
        let running = &node.get("/collections/c/optimizations").await.result()["running"];
        ensure!(running.to_string().contains("main_graph"), "{running}");
        Ok(())
    };
    until("an index is being built", s(30), builds_the_index).await;
    let deletion = json!({"points": Vec::from_iter(0..1000)});
    let deleted = node.post("/collections/c/points/delete?wait=true", deletion);
    deleted.await.result();
    let location = served(streamed(&node, 0).await).await;
    builds_the_index().await.unwrap();
    let source = json!({"location": location});
    recover(&node, 0, source).await.result();
    assert_eq!(node.count().await.unwrap(), POINTS - 1000);
}

async fn assert_both_have(peers: &[Peer], points: u64) {
    peers[0].until_no_transfer().await;
    peers[0].assert_all_active().await;
    for peer in peers {
        until("all points are applied", s(5), async || {
            let found = peer.local_points().await?;
            ensure!(found == points, "{found} points on peer {}", peer.id);
            Ok(())
        })
        .await;
    }
}

async fn a_snapshot_transfer_sends_the_first_entry_of_an_empty_log(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    peers[0].write(0..10).await;
    restore_from_a_stream(&[&peers[0]]).await;
    let mut recoveries = peers[1].tap.hold(method("Recover"));
    let replicate = route(1, 2, "snapshot");
    peers[0].change("replicate_shard", replicate).await;
    let recovery = recoveries.next().await;
    let reply = recovery.forward().await;
    peers[0].write(10..11).await;
    recovery.reply(reply);
    assert_both_have(&peers, 11).await;
}

/// The target applies the deletions from Raft before the source sends the writes that it has queued.
async fn a_transfer_delivers_the_writes_before_the_deletion_of_their_vector(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    for name in ["gone", "resized"] {
        create_vector(&peers[0], name, json!({"dense": dense(1)})).await;
    }
    upsert(&peers[0], 0..2, |id| json!({"id": id, "vector": [1]})).await;
    let mut recoveries = peers[1].tap.hold(method("Recover"));
    let replicate = route(1, 2, "snapshot");
    peers[0].change("replicate_shard", replicate).await;
    let recovery = recoveries.next().await;
    let reply = recovery.forward().await;
    let list =
        |id| json!({"points": [{"id": id, "vector": {"": [2], "gone": [2], "resized": [2]}}]});
    let columns =
        json!({"batch": {"ids": [3], "vectors": {"": [[2]], "gone": [[2]], "resized": [[2]]}}});
    let deletion = json!({"points": [1], "vector": ["", "gone"]});
    let writes = json!({"operations": [
        {"update_vectors": list(0)}, {"delete_vectors": deletion}, {"upsert": list(2)}, {"upsert": columns},
    ]});
    let written = peers[0].post("/collections/c/points/batch?wait=true", writes);
    written.await.result();
    for name in ["gone", "resized"] {
        delete_vector(&peers[0], name).await;
    }
    create_vector(&peers[0], "resized", json!({"dense": dense(2)})).await;
    catch_up(&peers).await;
    recovery.reply(reply);
    assert_both_have(&peers, 4).await;
    peers[0]
        .change("drop_replica", json!({"shard_id": 0, "peer_id": 1}))
        .await;
    let all = peers[1].post("/collections/c/points/scroll", json!({"with_vector": true}));
    let all = all.await.result()["points"].take();
    let vectors = Vec::from_iter(all.as_array().unwrap().iter().map(|point| &point["vector"]));
    assert_eq!(json!(vectors), json!([[2.0], {}, [2.0], [2.0]]));
}

async fn a_batch_in_flight_outlives_the_deletion_of_its_vector(lab: Lab) {
    const TWO_BATCHES: u64 = 150;
    let peers = cluster::<3>(&lab).await;
    let [leader, source, target] = &peers;
    place(&peers, &[source.id]).await;
    create_vector(leader, "gone", json!({"dense": dense(1)})).await;
    let point = |id| json!({"id": id, "vector": {"": [1], "gone": [1]}});
    upsert(source, 0..TWO_BATCHES, point).await;
    let mut batches = target.tap.hold(method("Sync"));
    let replicate = route(source.id, target.id, "stream_records");
    leader.change("replicate_shard", replicate).await;
    let first_batch = batches.next().await;
    drop(batches);
    // The source applies the deletion only after it has sent the batch.
    let deliver = async {
        let lacks_it = async || {
            let file = target.spec.dir.join("storage/collections/c/config.json");
            let settings = std::fs::read_to_string(file)?;
            ensure!(!settings.contains("gone"), "{settings}");
            Ok(())
        };
        until("the target knows of the deletion", s(5), lacks_it).await;
        target.catch_up().await;
        first_batch.pass().await;
    };
    tokio::join!(delete_vector(leader, "gone"), deliver);
    assert_both_have(&peers[1..], TWO_BATCHES).await;
}

async fn a_replica_that_is_behind_keeps_a_write_with_a_new_vector(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 3]).await;
    let [leader, _, behind] = &peers;
    let lag = behind.lag();
    let write = async {
        let lists_it = async || {
            let settings = leader.get("/collections/c").await.result();
            let vectors = &settings["config"]["params"]["vectors"];
            ensure!(vectors.get("new").is_some(), "{vectors}");
            Ok(())
        };
        until("the leader knows the vector", s(5), lists_it).await;
        leader.catch_up().await;
        let mut upserts = behind.tap.watch(method("Upsert"));
        let points = json!({"points": [{"id": 0, "vector": {"new": [1]}}]});
        let written = leader.put("/collections/c/points?wait=false", points);
        let release = async {
            upserts.next().await;
            drop(lag);
        };
        tokio::join!(written, release).0.result();
    };
    let config = json!({"dense": dense(1)});
    tokio::join!(create_vector(leader, "new", config), write);
    assert_both_have(&peers[2..], 1).await;
}

async fn a_wal_delta_from_an_empty_log_becomes_a_snapshot(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1, 2]).await;
    peers[0].write(0..10).await;
    restore_from_a_stream(&[&peers[0], &peers[1]]).await;
    catch_up(&peers).await;
    let mut recoveries = peers[1].tap.watch(method("Recover"));
    let replicate = route(1, 2, "wal_delta");
    peers[0].change("replicate_shard", replicate).await;
    promptly(recoveries.next()).await;
    assert_both_have(&peers, 10).await;
}

async fn a_snapshot_is_streamed_to_a_peer_whose_version_is_unknown(lab: Lab) {
    let peers = cluster::<1>(&lab).await;
    place(&peers, &[1]).await;
    let _versions = peers[0].drop_proposals("UpdatePeerMetadata");
    let newcomer = join(&lab, &peers, |_, spec| spec).await;
    let mut recoveries = newcomer.tap.watch(method("Recover"));
    let replicate = route(1, 2, "snapshot");
    peers[0].change("replicate_shard", replicate).await;
    let call = recoveries.next().await.call;
    let is_file = call.contains(b"/shards/0/snapshots/");
    assert!(call.contains(b"/shards/0/snapshot") && !is_file, "{call:?}");
}

async fn a_stream_arrives_in_large_chunks(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..20_000).await;
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!(
        "http://{}:6333/collections/c/shards/0/snapshot",
        node.spec.ip
    );
    let mut stream = client.get(url).send().await.unwrap();
    let mut largest = 0;
    while let Some(chunk) = stream.chunk().await.unwrap() {
        largest = chunk.len().max(largest);
    }
    assert!(largest > 8192, "{largest}");
}

super::proofs!(
    "whole-snapshots": [a_collection_snapshot_has_no_gap],
    "pending-deletions": [a_stream_lacks_points_deleted_during_an_optimization],
    "first-write": [
        a_snapshot_transfer_sends_the_first_entry_of_an_empty_log,
        a_wal_delta_from_an_empty_log_becomes_a_snapshot,
    ],
    "request-limits": [
        a_transfer_delivers_the_writes_before_the_deletion_of_their_vector,
        a_batch_in_flight_outlives_the_deletion_of_its_vector,
        a_replica_that_is_behind_keeps_a_write_with_a_new_vector,
    ],
    "same-layout": [a_snapshot_is_streamed_to_a_peer_whose_version_is_unknown],
    "wide-snapshot-streams": [a_stream_arrives_in_large_chunks],
);
