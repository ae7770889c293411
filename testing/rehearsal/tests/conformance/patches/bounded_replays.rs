//! Tests that a snapshot with a long log needs less memory than its writes take in one appendable segment.

use serde_json::json;

use crate::snapshots::{recover, served};
use crate::subject::{Lab, Node};

const MEMORY_MIB: u64 = 160;
const BATCHES: u64 = 100;

async fn heap(node: &Node) -> u64 {
    let telemetry = node.get("/telemetry?details_level=1").await.result();
    telemetry["memory"]["allocated_bytes"].as_u64().unwrap()
}

fn keyword(id: u64, number: u64) -> String {
    format!("{id}-{number}-{}", "x".repeat(1000))
}

/// A snapshot with the shard's whole log and no segment, as a fold without a base is.
fn log_only(node: &Node) -> Vec<u8> {
    let shard = node.spec.dir.join("storage/collections/c/0");
    let mut archive = tar::Builder::new(Vec::new());
    archive.sparse(false);
    archive.append_dir("segments", &shard).unwrap();
    archive.append_dir_all("wal", shard.join("wal")).unwrap();
    for name in ["replica_state.json", "shard_config.json"] {
        archive
            .append_path_with_name(shard.join(name), name)
            .unwrap();
    }
    archive.into_inner().unwrap()
}

async fn a_replay_does_not_keep_all_its_writes_in_memory(lab: Lab) {
    let Some(spec) = lab.node(1).reported_memory(MEMORY_MIB) else {
        return;
    };
    let node = spec.start();
    node.leads_itself().await;
    // Nothing but the replay optimizes, and no flush shortens the log.
    let optimizers =
        json!({"max_optimization_threads": 0, "indexing_threshold": 1, "flush_interval_sec": 3600});
    let config = json!({"vectors": {"size": 64, "distance": "Dot"}, "hnsw_config": {"m": 0},
        "optimizers_config": optimizers});
    node.put("/collections/c", config).await.result();
    let index = json!({"field_name": "k", "field_schema": {"type": "keyword", "on_disk": true}});
    node.put("/collections/c/index?wait=true", index)
        .await
        .result();
    for batch in 0..BATCHES {
        let points = (batch * 10..batch * 10 + 10).map(|id| {
            let keywords = Vec::from_iter((0..100).map(|number| keyword(id, number)));
            json!({"id": id, "vector": vec![id; 64], "payload": {"k": keywords}})
        });
        // These reach points that the replay has optimized by then.
        let operations = json!({"operations": [
            {"upsert": {"points": Vec::from_iter(points)}},
            {"delete": {"points": [batch * 2]}},
            {"set_payload": {"payload": {"n": 1}, "points": [batch * 2 + 1]}},
        ]});
        node.post("/collections/c/points/batch?wait=true", operations)
            .await
            .result();
    }
    let unoptimized = heap(&node).await;
    let location = served(log_only(&node)).await;
    recover(
        &node,
        0,
        json!({"location": location, "priority": "no_sync"}),
    )
    .await
    .result();
    let replayed = heap(&node).await;
    assert!(
        replayed < unoptimized * 2 / 3,
        "{replayed} of {unoptimized} bytes"
    );
    assert_eq!(node.count().await.unwrap(), BATCHES * 9);
    for (key, value, expected) in [
        ("n", json!(1), BATCHES),
        ("k", json!(keyword(190, 0)), 0),
        ("k", json!(keyword(191, 0)), 1),
    ] {
        let filter = json!({"filter": {"must": [{"key": key, "match": {"value": value}}]}});
        let found = node
            .post("/collections/c/points/count", filter)
            .await
            .result();
        assert_eq!(found["count"], expected, "{key}");
    }
}

super::proofs!("bounded-replays": [a_replay_does_not_keep_all_its_writes_in_memory]);
