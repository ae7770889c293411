//! Tests what a node does when its disk is nearly full: the patches `disk-reserve` and `request-limits`.

use std::path::PathBuf;

use nix::sys::statvfs::statvfs;
use serde_json::json;

use super::harmful_requests::assert_refused;
use crate::snapshots::{recover, served, streamed};
use crate::subject::{Lab, Node};

const MIB: u64 = 1 << 20;
/// The reserve of this disk is 4 MiB.
const DISK_MIB: u64 = 800;

/// A node whose collection `c` has 1,000 points, and accepts no write while less than 32 MiB are free.
async fn with_small_disk(lab: &Lab) -> Option<Node> {
    let spec = lab
        .node(1)
        .env("QDRANT__STORAGE__WAL__WAL_CAPACITY_MB", "16");
    let node = spec.small_disk(DISK_MIB)?.start();
    node.leads_itself().await;
    node.create(1, 1, 10).await;
    node.write(0..1000).await;
    Some(node)
}

fn disk(node: &Node) -> PathBuf {
    format!("/proc/{}/cwd", node.pid()).into()
}

fn free(node: &Node) -> u64 {
    let stat = statvfs(&disk(node)).unwrap();
    stat.blocks_available() * stat.fragment_size()
}

fn leave_free(node: &Node, mib: u64) {
    let filler = std::fs::File::create(disk(node).join("filler")).unwrap();
    let bytes = i64::try_from(free(node) - mib * MIB).unwrap();
    nix::fcntl::posix_fallocate(&filler, 0, bytes).unwrap();
}

async fn points_can_be_deleted_from_a_full_disk(lab: Lab) {
    let Some(node) = with_small_disk(&lab).await else {
        return;
    };
    leave_free(&node, 20);
    // Qdrant reuses a measurement of ample space for a few seconds.
    crate::subject::until("writes are refused", crate::subject::s(30), async || {
        let write = node.put(
            "/collections/c/points?wait=true&ordering=weak",
            crate::cluster::points(0..1),
        );
        let answer = write.await;
        anyhow::ensure!(
            answer.body.to_string().contains("No space left"),
            "{answer:?}"
        );
        Ok(())
    })
    .await;
    let by_filter = json!({"filter": {"must": [{"key": "n", "range": {"gte": 500}}]}});
    for deletion in [json!({"points": [1, 2]}), by_filter] {
        let deleted = node.post("/collections/c/points/delete?wait=true", deletion);
        deleted.await.result();
    }
    assert_eq!(node.count().await.unwrap(), 498);
}

async fn a_snapshot_that_does_not_fit_leaves_the_reserve(lab: Lab) {
    let Some(node) = with_small_disk(&lab).await else {
        return;
    };
    let location = served(streamed(&node, 0).await).await;
    leave_free(&node, 4);
    let answer = recover(&node, 0, json!({"location": location})).await;
    assert!(answer.error().contains("a reserve of 4 MiB"), "{answer:?}");
    assert_eq!(node.count().await.unwrap(), 1000);
}

async fn nothing_is_created_on_a_full_disk(lab: Lab) {
    let Some(node) = with_small_disk(&lab).await else {
        return;
    };
    let vector = json!({"size": 1, "distance": "Dot"});
    let tenants = json!({"vectors": vector, "sharding_method": "custom"});
    node.put("/collections/tenants", tenants).await.result();
    let index = |field| json!({"field_name": field, "field_schema": "integer"});
    (node.put("/collections/c/index?wait=true", index("n")).await).result();
    leave_free(&node, 20);
    for (path, body) in [
        ("/collections/new", json!({"vectors": vector})),
        ("/collections/tenants/shards", json!({"shard_key": "a"})),
        ("/collections/c/vectors/more", json!({"dense": vector})),
        ("/collections/c/index", index("more")),
    ] {
        let answer = node.put(path, body).await;
        assert!(
            answer.error().contains("not enough disk space"),
            "{answer:?}"
        );
        assert!([400, 422].contains(&answer.status), "{answer:?}");
    }
    let url = format!(
        "http://{}:6333/collections/c/snapshots/upload",
        node.spec.ip
    );
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    leave_free(&node, 4);
    let upload = client
        .post(url)
        .header("content-type", "multipart/form-data; boundary=b");
    let response = upload.body("--b--").send().await.unwrap();
    let (status, body) = (response.status().as_u16(), response.json().await.unwrap());
    assert_refused(
        &crate::subject::Answer { status, body },
        "not enough disk space",
    );
    // An application creates what it needs at every start.
    assert_eq!(
        node.put("/collections/c", json!({"vectors": vector}))
            .await
            .status,
        409
    );
    assert_eq!(node.count().await.unwrap(), 1000);
    node.delete("/collections/c").await.result();
}

super::proofs!(
    "disk-reserve": [
        points_can_be_deleted_from_a_full_disk,
        a_snapshot_that_does_not_fit_leaves_the_reserve,
    ],
    "request-limits": [nothing_is_created_on_a_full_disk],
);
