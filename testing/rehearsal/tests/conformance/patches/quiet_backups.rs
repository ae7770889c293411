//! Tests that a backup causes no merge of indexed segments, and that a merge does not hold up writes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::ensure;
use serde_json::json;

use super::peers::promptly;
use super::strace::Tracer;
use crate::subject::{Lab, Node, s, until};

const INDEXED: u64 = 40_000;

async fn write(node: &Node, ids: Range<u64>) {
    let points = ids.map(|id| json!({"id": id, "vector": vec![id; 64]}));
    let points = json!({"points": Vec::from_iter(points)});
    (node.put("/collections/c/points?wait=true", points).await).result();
}

async fn create(node: &Node) {
    let optimizers =
        json!({"default_segment_number": 2, "indexing_threshold": 100, "flush_interval_sec": 1});
    let config = json!({"vectors": {"size": 64, "distance": "Dot"}, "hnsw_config": {"m": 0},
        "optimizers_config": optimizers});
    node.put("/collections/c", config).await.result();
}

fn directories(node: &Node) -> BTreeSet<PathBuf> {
    let segments = std::fs::read_dir(node.spec.dir.join("storage/collections/c/0/segments"));
    segments.unwrap().map(|it| it.unwrap().path()).collect()
}

/// Waits until no optimization is left and the merged segments are gone, and returns the sealed segments.
async fn settled(node: &Node) -> BTreeSet<PathBuf> {
    until("the optimizers are done", s(120), async || {
        let info = node.get("/collections/c").await.result();
        let work = node.get("/collections/c/optimizations").await.result();
        let is_idle = work["running"] == json!([]) && work["summary"]["queued_optimizations"] == 0;
        ensure!(
            is_idle && info["segments_count"] == directories(node).len(),
            "{work}"
        );
        Ok(())
    })
    .await;
    let is_sealed = |segment: &PathBuf| {
        let config = std::fs::read_to_string(segment.join("segment.json"));
        config.unwrap().contains("hnsw")
    };
    directories(node).into_iter().filter(is_sealed).collect()
}

async fn write_during_a_snapshot(node: &Node, id: u64) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!(
        "http://{}:6333/collections/c/shards/0/snapshot",
        node.spec.ip
    );
    // The stream is larger than the buffers on its way, so it lasts until it is read.
    let mut stream = client.get(&url).send().await.unwrap();
    stream.chunk().await.unwrap();
    write(node, id..id + 1).await;
    stream.bytes().await.unwrap();
    // A write wakes the optimizers.
    write(node, id..id + 1).await;
}

async fn snapshots_leave_few_segments_with_the_optimizers_off(lab: Lab) {
    let node = lab.founder().await;
    create(&node).await;
    let off = json!({"optimizers_config": {"max_optimization_threads": 0}});
    (node
        .call("PATCH", "/collections/c", Some(off))
        .await
        .unwrap())
    .result();
    write(&node, 0..INDEXED).await;
    for id in INDEXED..INDEXED + 8 {
        write_during_a_snapshot(&node, id).await;
    }
    let info = until("the segments are merged", s(30), async || {
        let info = node.get("/collections/c").await.result();
        ensure!(info["segments_count"].as_u64() <= Some(3), "{info}");
        Ok(info)
    })
    .await;
    assert_eq!(info["indexed_vectors_count"], 0);
    assert_eq!(node.count().await.unwrap(), INDEXED + 8);
}

async fn a_write_during_a_snapshot_rebuilds_no_indexed_segment(lab: Lab) {
    let node = lab.founder().await;
    create(&node).await;
    write(&node, 0..INDEXED).await;
    let before = settled(&node).await;
    assert!(!before.is_empty());
    for id in INDEXED..INDEXED + 4 {
        write_during_a_snapshot(&node, id).await;
        assert_eq!(settled(&node).await, before);
        assert!(directories(&node).len() <= before.len() + 2);
    }
    assert_eq!(node.count().await.unwrap(), INDEXED + 4);
}

async fn writes_do_not_wait_for_the_deletion_of_merged_segments(lab: Lab) {
    let node = lab.founder().await;
    create(&node).await;
    let options = [
        "-f",
        "--trace=unlinkat",
        "--inject=unlinkat:delay_enter=500ms",
    ];
    let Some(_slow_deletions) = Tracer::attach(&node.pid().to_string(), &options) else {
        return;
    };
    write(&node, 0..1000).await;
    let being_deleted = || {
        let mut all = directories(&node).into_iter();
        all.find(|it| it.extension().is_some_and(|it| it == "deleted"))
    };
    let mut next = 1000;
    let segment = until("a merged segment is being deleted", s(120), async || {
        // Its files stay until a later write is flushed.
        next += 1;
        let write = write(&node, next..next + 1);
        let _still_waits = tokio::time::timeout(s(1), write).await;
        being_deleted().ok_or_else(|| anyhow::anyhow!("none yet"))
    })
    .await;
    promptly(write(&node, 0..1)).await;
    assert!(segment.exists(), "the write has waited for the deletion");
}

super::proofs!("quiet-backups": [
    a_write_during_a_snapshot_rebuilds_no_indexed_segment,
    snapshots_leave_few_segments_with_the_optimizers_off,
    writes_do_not_wait_for_the_deletion_of_merged_segments,
]);
