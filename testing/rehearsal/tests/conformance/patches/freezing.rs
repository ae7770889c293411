//! Holds the segments of the collection `c` behind proxies: with a snapshot stream that is not read, or with an
//! optimization that waits for a CPU.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::subject::{Answer, Lab, Node, s, until};

/// The points that [`loaded`] writes. Their vectors are below the indexing threshold, and their payloads are larger
/// than all buffers of a stream.
pub const LOADED: u64 = 100;

/// This many more points exceed the indexing threshold.
pub const MANY: u64 = 600;

pub fn dense(size: u64) -> Value {
    json!({"size": size, "distance": "Dot"})
}

/// Starts a node with one CPU for its optimizers, and one segment that has the vectors `a`, `b` and the sparse `s`.
pub async fn loaded(lab: &Lab) -> Node {
    let budget = "QDRANT__STORAGE__PERFORMANCE__OPTIMIZER_CPU_BUDGET";
    let node = lab.node(1).env(budget, "1").start();
    node.leads_itself().await;
    let optimizers =
        json!({"default_segment_number": 1, "indexing_threshold": 100, "flush_interval_sec": 1});
    let config = json!({"vectors": {"a": dense(64), "b": dense(2)}, "sparse_vectors": {"s": {}},
        "hnsw_config": {"m": 0}, "optimizers_config": optimizers});
    node.put("/collections/c", config).await.result();
    // No merge repairs a segment before the test has seen it.
    optimize_with(&node, json!({"default_segment_number": 16})).await;
    let mut random = StdRng::seed_from_u64(1);
    let text = String::from_iter((0..300_000).map(|_| random.random_range('a'..='z')));
    for id in 0..LOADED {
        let vectors = json!({"a": vec![1; 64], "b": [1, 1], "s": {"indices": [1], "values": [1]}});
        let point = json!({"id": id, "vector": vectors, "payload": {"n": 1, "text": text}});
        upsert(&node, json!([point])).await.result();
    }
    node
}

pub async fn upsert(node: &Node, points: Value) -> Answer {
    let points = json!({"points": points});
    node.put("/collections/c/points?wait=true", points).await
}

pub async fn write(node: &Node, ids: Range<u64>) {
    let point = |id| json!({"id": id, "vector": {"a": vec![1; 64]}, "payload": {"n": 1}});
    upsert(node, ids.map(point).collect()).await.result();
}

pub async fn create_vector(node: &Node, name: &str, config: Value) {
    let path = format!("/collections/c/vectors/{name}?wait=true");
    node.put(&path, config).await.result();
}

pub async fn delete_vector(node: &Node, name: &str) {
    let path = format!("/collections/c/vectors/{name}?wait=true");
    node.delete(&path).await.result();
}

pub async fn change(node: &Node, settings: Value) {
    let changed = node.call("PATCH", "/collections/c", Some(settings));
    changed.await.unwrap().result();
}

pub async fn optimize_with(node: &Node, settings: Value) {
    change(node, json!({"optimizers_config": settings})).await;
}

/// The directories of the segments, including replaced ones that are not deleted yet.
pub fn segments(node: &Node) -> BTreeSet<PathBuf> {
    let all = std::fs::read_dir(node.spec.dir.join("storage/collections/c/0/segments"));
    all.unwrap().map(|it| it.unwrap().path()).collect()
}

pub async fn until_optimized(node: &Node) {
    until("the optimizers are done", s(60), async || {
        let info = node.get("/collections/c").await.result();
        let work = node.get("/collections/c/optimizations").await.result();
        let is_idle = work["running"] == json!([]) && work["summary"]["queued_optimizations"] == 0;
        ensure!(is_idle && info["status"] == "green", "{info} {work}");
        Ok(())
    })
    .await;
}

/// Waits until an optimization of this collection is in this step.
async fn until_step(node: &Node, collection: &str, step: &str) {
    fn is_in(progress: &Value, step: &str) -> bool {
        let is_running = progress["started_at"].is_string() && progress["finished_at"].is_null();
        let mut children = progress["children"].as_array().into_iter().flatten();
        (progress["name"] == step && is_running) || children.any(|it| is_in(it, step))
    }
    let path = format!("/collections/{collection}/optimizations");
    until(step, s(60), async || {
        let running = &node.get(&path).await.result()["running"];
        ensure!(is_in(&running[0]["progress"], step), "{running}");
        Ok(())
    })
    .await;
}

/// Occupies the optimizers' CPU with another collection, until [`release_cpu`].
pub async fn occupy_cpu(node: &Node) {
    let config = json!({"vectors": dense(64),
        "hnsw_config": {"m": 64, "ef_construct": 20_000, "max_indexing_threads": 1},
        "optimizers_config": {"default_segment_number": 1, "indexing_threshold": 1}});
    node.put("/collections/slow", config).await.result();
    let mut random = StdRng::seed_from_u64(1);
    let point =
        |id| json!({"id": id, "vector": Vec::from_iter((0..64).map(|_| random.random::<i8>()))});
    let points = json!({"points": Vec::from_iter((0..20_000).map(point))});
    (node.put("/collections/slow/points?wait=true", points).await).result();
    until_step(node, "slow", "main_graph").await;
}

pub async fn release_cpu(node: &Node) {
    node.delete("/collections/slow").await.result();
}

/// Waits until an optimization has copied its segments, and waits for the CPU.
pub async fn until_frozen(node: &Node) {
    until_step(node, "c", "wait_cpu_permit").await;
}

/// A snapshot stream of the shard. While one exists, no change of settings cancels an optimization.
pub struct Stream {
    response: reqwest::Response,
    read: Vec<u8>,
}

impl Stream {
    /// Requests a stream, which waits for the earlier ones.
    pub async fn queue(node: &Node) -> Self {
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let ip = node.spec.ip;
        let request = client.get(format!("http://{ip}:6333/collections/c/shards/0/snapshot"));
        let response = request.send().await.unwrap().error_for_status().unwrap();
        let read = Vec::new();
        Self { response, read }
    }

    /// Reads on until the stream has certainly frozen the segments.
    pub async fn begun(mut self) -> Self {
        while self.read.len() < 1 << 20 {
            let chunk = self.response.chunk().await.unwrap().unwrap();
            self.read.extend_from_slice(&chunk);
        }
        self
    }

    pub async fn start(node: &Node) -> Self {
        Self::queue(node).await.begun().await
    }

    pub async fn finish(mut self) -> Vec<u8> {
        let rest = self.response.bytes().await.unwrap();
        self.read.extend_from_slice(&rest);
        self.read
    }
}
