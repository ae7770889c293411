//! Tests that `durable-snapshot-paths` makes a snapshot directory safe to share between nodes on a network file system.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::strace::Tracer;
use crate::snapshots::served;
use crate::subject::{Lab, Node};

const LIST: &str = "/collections/c/snapshots";

/// A node with a collection, and the directory of that collection's snapshots.
async fn with_folder(lab: &Lab) -> (Node, PathBuf) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    let folder = node.spec.dir.join("snapshots/c");
    fs::create_dir_all(&folder).unwrap();
    (node, folder)
}

async fn create(node: &Node, path: &str) -> String {
    let created = node.post(path, json!({})).await.result();
    created["name"].as_str().unwrap().to_owned()
}

async fn a_snapshot_is_flushed_before_it_is_published(lab: Lab) {
    // On another file system, the snapshot is copied instead of renamed.
    let shared = tempfile::tempdir_in("/dev/shm").unwrap();
    let folder = shared.path().to_str().unwrap();
    let spec = lab.node(1).env("QDRANT__STORAGE__SNAPSHOTS_PATH", folder);
    let spec = spec.env("QDRANT__STORAGE__TEMP_PATH", "./temp");
    let node = spec.start();
    node.leads_itself().await;
    node.create(1, 1, 10).await;
    let options = ["--follow-forks", "--decode-fds", "--trace=fsync,/^rename"];
    let Some(tracer) = Tracer::attach(&node.pid().to_string(), &options) else {
        return;
    };
    let name = create(&node, LIST).await;
    let stem = name.strip_suffix(".snapshot").unwrap();
    let steps = [
        ("fsync(", format!("{stem}.tmp>"), "flush the archive"),
        ("fsync(", format!("{folder}/c>"), "flush the folder"),
        (
            "rename",
            format!("{name}.checksum\""),
            "publish the checksum",
        ),
        ("rename", format!("{name}\""), "publish the archive"),
    ];
    let trace = tracer.calls();
    let done = trace
        .lines()
        .filter(|line| !line.contains("EXDEV"))
        .filter_map(|line| {
            let mut steps = steps.iter();
            let step = steps.find(|(call, file, _)| {
                line.contains(call) && line.contains(folder) && line.contains(file)
            });
            step.map(|(.., step)| *step)
        });
    let expected = [
        // A network file system reports a failed write only on the descriptor that made it.
        "flush the archive",
        "flush the folder",
        "flush the archive",
        "publish the checksum",
        "flush the folder",
        "publish the archive",
        "flush the folder",
    ];
    assert_eq!(Vec::from_iter(done), expected);
}

async fn snapshots_are_listed_while_others_are_deleted(lab: Lab) {
    let (node, folder) = with_folder(&lab).await;
    let churn = tokio::task::spawn_blocking(move || {
        for round in 0..100 {
            let files =
                Vec::from_iter((0..100).map(|n| folder.join(format!("{round}-{n}.snapshot"))));
            files.iter().for_each(|file| fs::write(file, "").unwrap());
            files.iter().for_each(|file| fs::remove_file(file).unwrap());
        }
    });
    while !churn.is_finished() {
        node.get(LIST).await.result();
    }
    churn.await.unwrap();
}

async fn a_snapshot_has_a_time_on_any_file_system(lab: Lab) {
    let (node, folder) = with_folder(&lab).await;
    // Like NFS, /proc has no creation times.
    let link = folder.join("c-1-2026-01-02-03-04-05.snapshot");
    std::os::unix::fs::symlink("/proc/version", link).unwrap();
    let listed = node.get(LIST).await.result();
    assert_eq!(listed[0]["creation_time"], "2026-01-02T03:04:05");
}

async fn snapshot_names_contain_the_peer(lab: Lab) {
    let (node, _) = with_folder(&lab).await;
    let peer = node.view().await.id.to_string();
    for path in ["/collections/c/shards/0/snapshots", "/snapshots"] {
        let name = create(&node, path).await;
        assert!(name.contains(&peer), "{name}");
    }
}

async fn a_node_joins_although_the_snapshot_directory_is_broken(lab: Lab) {
    let spec = |n| {
        lab.node(n)
            .env("QDRANT__CLUSTER__CONSENSUS__COMPACT_WAL_ENTRIES", "1")
    };
    let first = spec(1).start();
    first.leads_itself().await;
    first.create(1, 1, 10).await;
    // The log is compacted, so the newcomer gets the collection from a Raft snapshot.
    first.catch_up().await;
    first.catch_up().await;
    let second = spec(2).join(&lab.uri(1));
    fs::create_dir_all(second.dir.join("snapshots")).unwrap();
    fs::write(second.dir.join("snapshots/c"), "not a directory").unwrap();
    let second = second.start_joined().await;
    second.is_voter_among(2).await;
    assert_eq!(second.count().await.unwrap(), 0);
}

async fn no_collection_name_reaches_the_store(lab: Lab) {
    let node = lab.node(1).env("QDRANT_STORE_DIRECTORY", "store").start();
    node.leads_itself().await;
    for name in [".cluster", ".moved", "store"] {
        let folder = node.spec.dir.join("snapshots").join(name);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("identity.json"), "{}").unwrap();
        let config = json!({"vectors": {"size": 1, "distance": "Dot"}});
        let collection = format!("/collections/{name}");
        node.put(&collection, config).await.result();
        for method in ["GET", "DELETE"] {
            let path = format!("{collection}/snapshots/identity.json");
            let answer = node.call(method, &path, None).await.unwrap();
            assert_eq!(answer.status, 404, "{method} {path}");
        }
        for snapshots in ["snapshots", "shards/0/snapshots"] {
            let snapshots = format!("{collection}/{snapshots}");
            let own = create(&node, &snapshots).await;
            assert_eq!(node.bytes(&format!("{snapshots}/{own}")).await.0, 200);
        }
        node.call("DELETE", &collection, None)
            .await
            .unwrap()
            .result();
        let left = folder.read_dir().unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(Vec::from_iter(left), ["identity.json"]);
    }
}

async fn a_shard_with_a_long_name_is_streamed_and_restored(lab: Lab) {
    let node = lab.founder().await;
    // The name ends in a newline.
    let collection = format!("/collections/{}%0A", "c".repeat(249));
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}});
    node.put(&collection, config).await.result();
    let (status, stream) = node.bytes(&format!("{collection}/shards/0/snapshot")).await;
    assert_eq!(status, 200, "{}", node.tail());
    let source = json!({"location": served(stream).await});
    let path = format!("{collection}/shards/0/snapshots/recover");
    node.put(&path, source).await.result();
}

super::proofs!("durable-snapshot-paths": [
    a_snapshot_is_flushed_before_it_is_published,
    snapshots_are_listed_while_others_are_deleted,
    a_snapshot_has_a_time_on_any_file_system,
    snapshot_names_contain_the_peer,
    a_node_joins_although_the_snapshot_directory_is_broken,
    no_collection_name_reaches_the_store,
    a_shard_with_a_long_name_is_streamed_and_restored,
]);
