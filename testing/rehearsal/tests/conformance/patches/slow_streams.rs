//! Tests the patch `yielding-streams`, with a snapshot stream whose reader has stopped reading.

use std::ops::Range;

use anyhow::ensure;
use serde_json::json;

use super::freezing::{Stream, loaded};
use super::peers::promptly;
use super::strace::Tracer;
use crate::subject::{Lab, Node, s, until};

async fn write(node: &Node, ids: Range<u64>) {
    let point = |id| json!({"id": id, "vector": vec![id % 7 + 1; 2048]});
    let points = json!({"points": Vec::from_iter(ids.map(point))});
    (node.put("/collections/c/points?wait=true", points).await).result();
}

async fn change(node: &Node, settings: serde_json::Value) {
    let changed = node.call("PATCH", "/collections/c", Some(settings));
    promptly(changed).await.unwrap().result();
}

/// Starts a stream that is larger than all buffers, and makes an optimizer wait for it.
async fn with_waiting_optimizer(lab: &Lab) -> (Node, reqwest::Response) {
    let node = lab.founder().await;
    let config = json!({"vectors": {"size": 2048, "distance": "Dot"}, "hnsw_config": {"m": 0},
        "optimizers_config": {"indexing_threshold": 500, "default_segment_number": 1}});
    node.put("/collections/c", config).await.result();
    for first in (0..4000).step_by(1000) {
        write(&node, first..first + 1000).await;
    }
    until_optimized(&node).await;
    let url = format!(
        "http://{}:6333/collections/c/shards/0/snapshot",
        node.spec.ip
    );
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let mut stream = client.get(url).send().await.unwrap();
    let mut read = 0;
    while read < 1 << 20 {
        read += stream.chunk().await.unwrap().unwrap().len();
    }
    write(&node, 4000..4200).await;
    write(&node, 4200..4201).await;
    (node, stream)
}

async fn until_optimized(node: &Node) -> serde_json::Value {
    until("the collection is optimized", s(60), async || {
        let info = node.get("/collections/c").await.result();
        ensure!(info["status"] == "green", "{info}");
        Ok(info)
    })
    .await
}

async fn new_settings_do_not_block_writes_during_a_stream(lab: Lab) {
    let (node, stream) = with_waiting_optimizer(&lab).await;
    change(&node, json!({"hnsw_config": {"m": 4, "ef_construct": 4}})).await;
    // This change needs the lock that a restart of the optimizers holds.
    change(&node, json!({"strict_mode_config": {"enabled": false}})).await;
    promptly(write(&node, 5000..5001)).await;
    let rest = stream.bytes().await.unwrap();
    assert_eq!(rest[rest.len() - 1024..], [0; 1024]);
    until("the new settings take effect", s(60), async || {
        let info = until_optimized(&node).await;
        ensure!(
            info["indexed_vectors_count"].as_u64() >= Some(4000),
            "{info}"
        );
        Ok(())
    })
    .await;
}

async fn a_deletion_does_not_wait_for_a_stream(lab: Lab) {
    let (node, stream) = with_waiting_optimizer(&lab).await;
    promptly(node.delete("/collections/c")).await.result();
    let rest = stream.bytes().await.unwrap_or_default();
    assert!(
        rest.len() < 4000 * 2048 * 4 - (2 << 20),
        "the stream was not cut short"
    );
    node.create(1, 1, 10).await;
}

async fn a_stream_creates_no_files_after_its_shard_is_removed(lab: Lab) {
    let node = loaded(&lab).await;
    let _first = Stream::start(&node).await;
    // This one builds a segment for the writes as soon as the first has ended.
    let second = Stream::queue(&node).await;
    let options = [
        "-f",
        "--trace=/^mkdir",
        "--inject=/^mkdir:delay_enter=100ms",
    ];
    let Some(_slow_segments) = Tracer::attach(&node.pid().to_string(), &options) else {
        return;
    };
    node.delete("/collections/c").await.result();
    second.finish().await;
    assert!(!node.has_folder());
}

/// Backups and transfers therefore wait for each other, and the repair planner keeps them apart.
async fn a_second_stream_is_silent_until_the_first_has_ended(lab: Lab) {
    let node = loaded(&lab).await;
    let first = Stream::start(&node).await;
    let mut second = std::pin::pin!(Stream::queue(&node).await.begun());
    assert!(tokio::time::timeout(s(3), &mut second).await.is_err());
    first.finish().await;
    promptly(second).await;
}

super::proofs!("yielding-streams": [
    a_second_stream_is_silent_until_the_first_has_ended,
    a_stream_creates_no_files_after_its_shard_is_removed,
    new_settings_do_not_block_writes_during_a_stream,
    a_deletion_does_not_wait_for_a_stream,
]);
