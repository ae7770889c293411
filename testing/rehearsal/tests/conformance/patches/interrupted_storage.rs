//! Tests that a shard loses nothing when Qdrant is killed between two of its writes to disk.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::{Value, json};

use super::freezing::{
    LOADED, MANY, Stream, dense, loaded, occupy_cpu, optimize_with, release_cpu, segments,
    until_frozen, until_optimized, upsert, write,
};
use super::strace::Tracer;
use crate::subject::{Lab, Node, s, until};

async fn start_again(node: &mut Node) {
    *node = node.spec.start();
    node.leads_itself().await;
}

/// Changes a point with an update that cannot be replayed without the point.
async fn mark(node: &Node, id: u64) {
    let change = json!({"payload": {"marked": true}, "points": [id]});
    let changed = node.post("/collections/c/points/payload?wait=true", change);
    changed.await.result();
}

/// Waits until all earlier writes have left the log, and then stops the periodic flush.
async fn flush_for_the_last_time(node: &Node) {
    let point = json!({"id": LOADED - 1, "vector": {}});
    let last = upsert(node, json!([point])).await.result()["operation_id"].clone();
    let file = (node.spec.dir).join("storage/collections/c/0/wal/first-index");
    until("the writes have left the log", s(30), async || {
        let first: Value = serde_json::from_slice(&fs::read(&file)?)?;
        ensure!(first["ack_index"] == last, "{first}");
        Ok(())
    })
    .await;
    optimize_with(node, json!({"flush_interval_sec": 600})).await;
}

/// Kills the node after flushes that have all ended at this segment, and starts it again.
async fn crash_before_flushing(node: &mut Node, segment: &Path) {
    let file = segment.join("mutable_id_tracker.mappings");
    let content = fs::read(&file).ok();
    if content.is_some() {
        fs::remove_file(&file).unwrap();
    }
    fs::create_dir(&file).unwrap();
    optimize_with(node, json!({"flush_interval_sec": 0})).await;
    // Without a valid order, each flush picks one at random.
    until("the flushes fail", s(60), async || {
        ensure!(node.log().matches("Failed to flush:").count() >= 20);
        Ok(())
    })
    .await;
    node.kill();
    fs::remove_dir(&file).unwrap();
    if let Some(content) = content {
        fs::write(&file, content).unwrap();
    }
    start_again(node).await;
}

async fn a_point_that_moved_through_a_replaced_segment_survives_a_crash(lab: Lab) {
    let mut node = loaded(&lab).await;
    write(&node, LOADED..LOADED + MANY).await;
    until_optimized(&node).await;
    flush_for_the_last_time(&node).await;
    occupy_cpu(&node).await;
    let before = segments(&node);
    mark(&node, 0).await;
    write(&node, LOADED + MANY..LOADED + 2 * MANY).await;
    until_frozen(&node).await;
    let last = (&segments(&node) - &before).pop_first().unwrap();
    mark(&node, 0).await;
    release_cpu(&node).await;
    until_optimized(&node).await;
    crash_before_flushing(&mut node, &last).await;
    assert_eq!(node.count().await.unwrap(), LOADED + 2 * MANY);
}

async fn points_that_moved_in_both_directions_survive_a_crash(lab: Lab) {
    let mut node = loaded(&lab).await;
    flush_for_the_last_time(&node).await;
    occupy_cpu(&node).await;
    let before = segments(&node);
    let stream = Stream::start(&node).await;
    let second = (&segments(&node) - &before).pop_first().unwrap();
    mark(&node, 0).await;
    write(&node, LOADED..LOADED + MANY).await;
    stream.finish().await;
    until_frozen(&node).await;
    mark(&node, LOADED).await;
    crash_before_flushing(&mut node, &second).await;
    assert_eq!(node.count().await.unwrap(), LOADED + MANY);
}

/// Pauses the threads that take snapshots whenever they have woken another thread.
fn slow_down_snapshots(node: &Node) -> Option<Tracer> {
    let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
    let threads = tasks.map(Result::unwrap).filter_map(|thread| {
        let name = fs::read_to_string(thread.path().join("comm")).ok()?;
        let id = thread.file_name().into_string().ok();
        id.filter(|_| name.starts_with("tokio"))
    });
    let options = ["--trace=futex", "--inject=futex:delay_exit=40ms"];
    Tracer::attach(&Vec::from_iter(threads).join(","), &options)
}

/// The flush would record the update as stored, and the rest would never be flushed. Without the patch, only some
/// snapshots meet an update.
async fn a_snapshot_does_not_flush_half_an_update(lab: Lab) {
    let node = loaded(&lab).await;
    optimize_with(&node, json!({"flush_interval_sec": 600})).await;
    let change = json!({"payload": {"marked": true}, "points": Vec::from_iter(0..LOADED)});
    let update = async || {
        loop {
            let changed = node.post("/collections/c/points/payload?wait=true", change.clone());
            changed.await.result();
        }
    };
    let mut stream = Stream::start(&node).await;
    for _ in 0..12 {
        mark(&node, 0).await;
        let before = segments(&node);
        let next = Stream::queue(&node).await;
        mark(&node, 0).await;
        let Some(_slow) = slow_down_snapshots(&node) else {
            return;
        };
        drop(stream);
        stream = tokio::select! {
            begun = next.begun() => begun,
            ((), ()) = futures::future::join(update(), update()) => unreachable!(),
        };
        let temporary = (&segments(&node) - &before).pop_first().unwrap();
        let versions = fs::metadata(temporary.join("mutable_id_tracker.versions"));
        let flushed = versions.map_or(0, |file| file.len() / 8);
        assert!([0, LOADED].contains(&flushed), "{flushed} points");
    }
}

async fn points_survive_the_deletion_of_the_last_indexed_vector(lab: Lab) {
    delete_the_last_indexed_vector(loaded(&lab).await).await;
}

/// With this flag, an indexed segment lists its points in other files.
async fn points_with_ids_on_disk_survive_the_deletion_of_the_last_indexed_vector(lab: Lab) {
    let mut node = loaded(&lab).await;
    node.kill();
    let flag = "QDRANT__FEATURE_FLAGS__SERVERLESS_COMPATIBLE";
    node.spec = node.spec.clone().env(flag, "true");
    start_again(&mut node).await;
    delete_the_last_indexed_vector(node).await;
}

async fn delete_the_last_indexed_vector(mut node: Node) {
    write(&node, LOADED..LOADED + MANY).await;
    until_optimized(&node).await;
    flush_for_the_last_time(&node).await;
    let vector = |name| format!("/collections/c/vectors/{name}?wait=true");
    (node.put(&vector("new"), json!({"dense": dense(1)})).await).result();
    for name in ["a", "b", "s"] {
        node.delete(&vector(name)).await.result();
    }
    node.kill();
    start_again(&mut node).await;
    mark(&node, 0).await;
    assert_eq!(node.count().await.unwrap(), LOADED + MANY);
}

fn payload_storage(node: &Node) -> PathBuf {
    segments(node).pop_first().unwrap().join("payload_storage")
}

async fn a_stale_summary_of_free_blocks_is_replaced(lab: Lab) {
    let mut node = loaded(&lab).await;
    node.kill();
    // The summary has three numbers for each region of 8192 blocks. These call the first one free.
    let file = payload_storage(&node).join("gaps.dat");
    let mut gaps = fs::read(&file).unwrap();
    gaps[..6].copy_from_slice(&8192_u16.to_le_bytes().repeat(3));
    fs::write(file, gaps).unwrap();
    start_again(&mut node).await;
    write(&node, LOADED..LOADED + 1).await;
    assert_eq!(node.count().await.unwrap(), LOADED + 1);
}

async fn a_page_without_its_bitmask_is_completed(lab: Lab) {
    let mut node = loaded(&lab).await;
    node.kill();
    let page = |n: u32| payload_storage(&node).join(format!("page_{n}.dat"));
    let length = fs::metadata(page(0)).unwrap().len();
    let next = (1..9).map(page).find(|it| !it.exists()).unwrap();
    fs::File::create(next).unwrap().set_len(length).unwrap();
    start_again(&mut node).await;
    write(&node, LOADED..LOADED + 1).await;
    assert_eq!(node.count().await.unwrap(), LOADED + 1);
}

super::proofs!(
    "durable-writes": [
        a_point_that_moved_through_a_replaced_segment_survives_a_crash,
        a_snapshot_does_not_flush_half_an_update,
        a_page_without_its_bitmask_is_completed,
        points_survive_the_deletion_of_the_last_indexed_vector,
        points_with_ids_on_disk_survive_the_deletion_of_the_last_indexed_vector,
    ],
    "fixes-of-1-19-1": [a_stale_summary_of_free_blocks_is_replaced],
    "fixes-of-1-20-1": [points_that_moved_in_both_directions_survive_a_crash],
);
