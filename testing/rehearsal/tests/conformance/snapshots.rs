//! Streaming shard snapshots and recovering replicas from them, the basis of backup and restore.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::bail;
use serde_json::json;
use store::sha256;
use tar::Archive;

use crate::subject::{Lab, Node, s, until};

/// Downloads a shard's complete snapshot stream.
pub async fn streamed(node: &Node, shard: u64) -> Vec<u8> {
    let path = format!("/collections/c/shards/{shard}/snapshot");
    let (status, bytes) = node.bytes(&path).await;
    assert_eq!(status, 200, "{}", node.tail());
    bytes
}

/// Serves one file on a loopback address until the test ends.
pub async fn served(bytes: Vec<u8>) -> String {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let address = listener.local_addr().unwrap();
    let file = axum::routing::get(move || async move { bytes });
    let app = axum::Router::new().route("/file", file);
    tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
    format!("http://{address}/file")
}

pub async fn recover(node: &Node, shard: u64, body: serde_json::Value) -> crate::subject::Answer {
    let path = format!("/collections/c/shards/{shard}/snapshots/recover?wait=true");
    node.put(&path, body).await
}

/// A streamed shard snapshot is a properly terminated tar archive with the files that a restore needs.
async fn a_stream_is_a_complete_archive(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..100).await;
    let bytes = streamed(&node, 0).await;
    assert_eq!(bytes.len() % 512, 0);
    assert_eq!(bytes[bytes.len() - 1024..], [0; 1024]);
    let mut archive = Archive::new(&bytes[..]);
    let names: BTreeSet<String> = archive
        .entries()
        .unwrap()
        .map(|entry| entry.unwrap().path().unwrap().display().to_string())
        .collect();
    for name in [
        "replica_state.json",
        "shard_config.json",
        "newest_clocks.json",
    ] {
        assert!(names.contains(name), "{name} is not among {names:?}");
    }
    assert!(
        names.iter().any(|name| name.starts_with("segments/")),
        "{names:?}"
    );
    assert!(
        names.iter().any(|name| name.starts_with("wal/")),
        "{names:?}"
    );
}

/// Streaming fails for a non-local shard, an unknown shard and an unknown collection.
async fn streams_are_refused(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let status = nodes[0]
        .get("/collections/c/shards/0/snapshot")
        .await
        .status;
    assert_eq!(status, 404);
    nodes[0].create(1, 1, 10).await;
    let holder = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let first = nodes[0].view().await.id;
    let other = &nodes[usize::from(holder == first)];
    let refused = other.get("/collections/c/shards/0/snapshot").await;
    assert_eq!(refused.status, 400, "{refused:?}");
    // Qdrant returns this error as plain text, unlike every other error response.
    let text = refused.body.as_str().unwrap_or_default();
    assert!(text.contains("not a local"), "{refused:?}");
    let refused = other.get("/collections/c/shards/7/snapshot").await;
    assert_eq!(refused.status, 404, "{refused:?}");
}

/// Recovering every replica from the same file with `no_sync` leaves all of them Active with the file's contents,
/// without any transfer.
async fn one_file_restores_every_replica(lab: Lab) {
    let nodes = lab.cluster(3).await;
    nodes[0].create(1, 3, 10).await;
    nodes[0].write(0..100).await;
    let bytes = streamed(&nodes[1], 0).await;
    let checksum = sha256(&bytes);
    nodes[0].write(100..150).await;
    let deleted = nodes[0].delete("/collections/c?timeout=30").await;
    assert_eq!(deleted.result(), json!(true));
    nodes[0].create(1, 3, 10).await;
    let location = served(bytes).await;
    for node in &nodes {
        let body = json!({"location": location, "priority": "no_sync", "checksum": checksum});
        assert_eq!(recover(node, 0, body).await.result(), json!(true));
    }
    for node in &nodes {
        until("the replica as in the file", s(20), async || {
            let replicas = node.replicas().await?;
            let active = replicas.values().all(|state| state == "Active");
            match (active && replicas.len() == 3, node.local_points().await?) {
                (true, 100) => Ok(()),
                (_, points) => bail!("{points} points, {replicas:?}"),
            }
        })
        .await;
        assert_eq!(node.count().await.unwrap(), 100);
    }
}

/// A streamed shard snapshot contains the writes acknowledged before it began, and no later ones.
async fn a_stream_is_the_state_at_its_start(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..50).await;
    let bytes = streamed(&node, 0).await;
    node.write(50..60).await;
    let location = served(bytes).await;
    let body = json!({"location": location, "priority": "no_sync"});
    assert_eq!(recover(&node, 0, body).await.result(), json!(true));
    until("the older state", s(20), async || {
        match node.count().await? {
            50 => Ok(()),
            now => bail!("{now}"),
        }
    })
    .await;
}

/// A wrong checksum, a truncated archive or a missing file is rejected, and the replica is unchanged.
async fn a_bad_file_is_refused(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..50).await;
    let bytes = streamed(&node, 0).await;
    let nowhere = "http://127.0.0.1:9/file";
    let whole = served(bytes.clone()).await;
    let cut = served(bytes[..bytes.len() / 2].to_vec()).await;
    for body in [
        json!({"location": whole, "checksum": sha256(b"another")}),
        json!({"location": cut, "checksum": sha256(&bytes)}),
        json!({"location": nowhere}),
    ] {
        let refused = recover(&node, 0, body.clone()).await;
        assert!((400..=500).contains(&refused.status), "{body}: {refused:?}");
        assert_eq!(node.count().await.unwrap(), 50, "{body}");
    }
}

/// Recovering by URL on a peer without a replica creates one, so a restore must target only existing replicas.
async fn recovery_by_url_creates_a_replica(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 1, 10).await;
    nodes[0].write(0..20).await;
    let holder = nodes[0].replicas().await.unwrap().keys().next().unwrap().1;
    let at = usize::from(nodes[0].view().await.id != holder);
    let location = served(streamed(&nodes[at], 0).await).await;
    let body = json!({"location": location, "priority": "no_sync"});
    let other = &nodes[1 - at];
    assert_eq!(recover(other, 0, body).await.result(), json!(true));
    let id = other.view().await.id;
    other.until_replica(0, id, "Active", 20).await;
    assert_eq!(other.replicas().await.unwrap().len(), 2);
    assert_eq!(other.local_points().await.unwrap(), 20);
}

/// Every start deletes `tmp` in the snapshots directory, even if a separate temp directory is configured and other
/// nodes are using it. Other files are kept. With our patch and a separate temp directory, `tmp` is kept too.
async fn a_start_deletes_what_is_temporary_in_its_directories(lab: Lab) {
    let shared = lab.node(1).dir.with_file_name("shared");
    let there = |path: &str| {
        let path = shared.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, "of another node").unwrap();
        path
    };
    let (others, own) = (there("tmp/other/part"), there("own/tmp/part"));
    let patched = lab.has_patch("durable-snapshot-paths");
    let kept = [
        there("c/c-1.snapshot"),
        there("c/c-1.tmp"),
        there("own/part"),
    ];
    let path = |path: &str| shared.join(path).display().to_string();
    let node = lab.node(1);
    let node = node.env("QDRANT__STORAGE__SNAPSHOTS_PATH", &path(""));
    let node = node.env("QDRANT__STORAGE__TEMP_PATH", &path("own")).start();
    node.leads_itself().await;
    assert_eq!(others.exists(), patched, "{}", node.tail());
    assert!(!own.exists(), "{}", node.tail());
    assert!(kept.iter().all(|path| path.exists()), "{}", node.tail());
}

crate::behaviours!(
    a_start_deletes_what_is_temporary_in_its_directories,
    a_stream_is_a_complete_archive,
    streams_are_refused,
    one_file_restores_every_replica,
    a_stream_is_the_state_at_its_start,
    a_bad_file_is_refused,
    recovery_by_url_creates_a_replica,
);
