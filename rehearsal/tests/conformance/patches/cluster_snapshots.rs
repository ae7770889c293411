//! Tests that a collection snapshot covers the whole cluster, whichever node is asked.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::cluster::points;
use crate::snapshots::served;
use crate::subject::{Answer, Lab, Node, s, until};

const IN_SNAPSHOT: std::ops::Range<u64> = 0..300;
const LATER: std::ops::Range<u64> = 300..400;

/// Four nodes, of which each lacks one of the four shards of `c`, and a snapshot of it. Later points follow.
async fn cluster_with_snapshot(lab: &Lab) -> (Vec<Node>, Vec<u8>) {
    let nodes = lab.cluster(4).await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 4, "replication_factor": 3,
        "write_consistency_factor": 2, "optimizers_config": {"default_segment_number": 1}});
    nodes[0].put("/collections/c", config).await.result();
    let index = json!({"field_name": "n", "field_schema": "integer"});
    (nodes[0].put("/collections/c/index?wait=true", index).await).result();
    nodes[0].write(IN_SNAPSHOT).await;
    let file = snapshot(&nodes[1], "c").await;
    nodes[0].write(LATER).await;
    (nodes, file)
}

async fn snapshot(node: &Node, name: &str) -> Vec<u8> {
    let path = format!("/collections/{name}/snapshots");
    let taken = node.post(&path, json!({})).await.result();
    let (status, file) = (node.bytes(&format!("{path}/{}", taken["name"].as_str().unwrap()))).await;
    let checksum = entrypoint::store::sha256(&file).to_string();
    assert_eq!((status, &taken["checksum"]), (200, &json!(checksum)));
    file
}

async fn upload(node: &Node, name: &str, query: &str, file: &[u8]) -> Answer {
    let head = "--part\r\nContent-Disposition: form-data; name=\"snapshot\"; filename=\"a.snapshot\"\r\n\r\n";
    let url = format!(
        "http://{}:6333/collections/{name}/snapshots/upload{query}",
        node.spec.ip
    );
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client
        .post(url)
        .header("content-type", "multipart/form-data; boundary=part");
    let body = [head.as_bytes(), file, b"\r\n--part--\r\n"].concat();
    let response = request.body(body).send().await.unwrap();
    let (status, body) = (response.status().as_u16(), response.json().await.unwrap());
    Answer { status, body }
}

/// The file with each entry's data replaced by what `change` returns for its path; `None` drops the entry.
fn edited(file: &[u8], change: impl Fn(&str, Vec<u8>) -> Option<Vec<u8>>) -> Vec<u8> {
    let mut edited = tar::Builder::new(Vec::new());
    for entry in tar::Archive::new(file).entries().unwrap() {
        let (mut entry, mut data) = (entry.unwrap(), Vec::new());
        std::io::Read::read_to_end(&mut entry, &mut data).unwrap();
        let path = entry.path().unwrap().display().to_string();
        if let Some(data) = change(&path, data).filter(|_| !entry.header().entry_type().is_dir()) {
            let mut header = tar::Header::new_gnu();
            header.set_size(data.len() as u64);
            header.set_mode(0o644);
            edited.append_data(&mut header, path, &data[..]).unwrap();
        }
    }
    edited.into_inner().unwrap()
}

/// What an unpatched node with only these shards writes.
fn with_shards(file: &[u8], shards: [char; 2]) -> Vec<u8> {
    let is_kept = |path: &str| path.starts_with(shards) || !path.contains("/segments/");
    edited(file, |path, data| is_kept(path).then_some(data))
}

fn ids_in(page: &Value) -> BTreeSet<u64> {
    let all = page["points"].as_array().unwrap().iter();
    all.map(|point| point["id"].as_u64().unwrap()).collect()
}

async fn ids(node: &Node, name: &str) -> BTreeSet<u64> {
    let path = format!("/collections/{name}/points/scroll");
    ids_in(&node.post(&path, json!({"limit": 100_000})).await.result())
}

/// Checks that each shard has this many Active replicas, which are equal, and returns the ids of all points.
async fn ids_on_all_replicas(nodes: &[Node], name: &str, replicas: usize) -> BTreeSet<u64> {
    until("equal replicas", s(10), async || {
        let mut shards: BTreeMap<u64, Vec<BTreeSet<u64>>> = BTreeMap::new();
        for node in nodes {
            let placement = node
                .get(&format!("/collections/{name}/cluster"))
                .await
                .result();
            for replica in placement["local_shards"].as_array().unwrap() {
                ensure!(replica["state"] == "Active", "{placement}");
                let shard = replica["shard_id"].as_u64().unwrap();
                let path = format!("/collections/{name}/shards/{shard}/points/scroll");
                let page = node.post(&path, json!({"limit": 100_000})).await.result();
                shards.entry(shard).or_default().push(ids_in(&page));
            }
        }
        for (shard, all) in &shards {
            ensure!(
                all.len() == replicas,
                "shard {shard} has {} replicas",
                all.len()
            );
            ensure!(all.iter().all(|it| *it == all[0]), "shard {shard}: {all:?}");
        }
        Ok(shards.into_values().flatten().flatten().collect())
    })
    .await
}

/// A Qdrant without a cluster, which starts from this snapshot of `c`.
async fn single(lab: &Lab, file: &[u8]) -> Node {
    let spec = lab
        .node(9)
        .without_uri()
        .env("QDRANT__CLUSTER__ENABLED", "false");
    std::fs::create_dir_all(&spec.dir).unwrap();
    std::fs::write(spec.dir.join("file"), file).unwrap();
    let node = spec.arg("--snapshot").arg("file:c").start();
    until("Qdrant has started", s(60), async || node.count().await).await;
    node
}

async fn a_snapshot_from_any_node_opens_in_a_single_qdrant(lab: Lab) {
    let (mut nodes, file) = cluster_with_snapshot(&lab).await;
    let single = single(&lab, &file).await;
    assert_eq!(ids(&single, "c").await, IN_SNAPSHOT.collect());

    // Each shard that node 4 shares with the others has another source.
    nodes[3].kill();
    for (number, node) in nodes[..3].iter().enumerate() {
        let name = format!("from-{number}");
        upload(&single, &name, "", &snapshot(node, "c").await)
            .await
            .result();
        assert_eq!(ids(&single, &name).await, (0..LATER.end).collect());
        let info = single.get(&format!("/collections/{name}")).await.result();
        assert_eq!(info["payload_schema"]["n"]["data_type"], "integer");
    }
}

async fn peers_may_have_different_rest_ports(lab: Lab) {
    let node = lab.founder().await;
    let other = lab.node(2).join(&lab.uri(1));
    let other = other.env("QDRANT__SERVICE__HTTP_PORT", "7333").start();
    until("the other node has joined", s(60), async || {
        ensure!(other.listens(7333), "{}", other.tail());
        Ok(())
    })
    .await;
    node.create(2, 1, 30).await;
    node.write(IN_SNAPSHOT).await;
    let file = snapshot(&node, "c").await;
    node.write(LATER).await;
    upload(&node, "c", "", &file).await.result();
    assert_eq!(ids(&node, "c").await, IN_SNAPSHOT.collect());
}

async fn no_snapshot_is_made_while_a_shard_is_unreachable(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    nodes[0].create(3, 1, 10).await;
    nodes[2].kill();
    let refused = nodes[0].post("/collections/c/snapshots", json!({})).await;
    assert!(refused.error().contains("cannot be read"), "{refused:?}");
    let left = std::fs::read_dir(nodes[0].spec.dir.join("snapshots/c"));
    assert_eq!(left.unwrap().count(), 0);
}

async fn a_snapshot_replaces_every_replica_under_writes(lab: Lab) {
    let (nodes, file) = cluster_with_snapshot(&lab).await;
    upload(&nodes[2], "copy", "", &file).await.result();
    assert_eq!(
        ids_on_all_replicas(&nodes, "copy", 3).await,
        IN_SNAPSHOT.collect()
    );

    // A write is part of the restored data if it began after a read had seen that data in all shards.
    let is_over = Cell::new(false);
    let restore = async {
        upload(&nodes[3], "c", "", &file).await.result();
        is_over.set(true);
    };
    let write = async {
        let (mut promised, mut next) = (BTreeSet::new(), 1000);
        while !is_over.get() || promised.is_empty() {
            let node = &nodes[next as usize % nodes.len()];
            let later = json!({"ids": Vec::from_iter(LATER)});
            let later = node.post("/collections/c/points", later).await;
            if node.try_write(next..next + 1).await && later.body["result"] == json!([]) {
                promised.insert(next);
            }
            next += 1;
        }
        promised
    };
    let ((), promised) = tokio::join!(restore, write);
    let kept = ids_on_all_replicas(&nodes, "c", 3).await;
    assert!(kept.range(..1000).copied().eq(IN_SNAPSHOT), "{kept:?}");
    assert_eq!(&promised - &kept, BTreeSet::new());
}

async fn a_file_that_lacks_shards_does_not_pass_for_a_whole_one(lab: Lab) {
    let (nodes, file) = cluster_with_snapshot(&lab).await;
    let halves = [
        with_shards(&file, ['0', '1']),
        with_shards(&file, ['2', '3']),
    ];
    for name in ["c", "new"] {
        let refused = upload(&nodes[0], name, "", &halves[0]).await;
        assert!(
            refused.error().contains("lacks shard 2, shard 3"),
            "{refused:?}"
        );
        assert_eq!(
            upload(&nodes[0], name, "", &file[..file.len() / 2])
                .await
                .status,
            400
        );
    }
    assert_eq!(ids(&nodes[0], "c").await, (0..LATER.end).collect());
    assert_eq!(nodes[0].get("/collections/new").await.status, 404);

    let source = json!({"location": served(halves[1].clone()).await, "priority": "snapshot"});
    let (first, second) = tokio::join!(
        upload(&nodes[0], "c", "?priority=snapshot", &halves[0]),
        nodes[1].put("/collections/c/snapshots/recover", source),
    );
    for answer in [first, second] {
        assert!(
            answer.body["warning"].to_string().contains("lacks shards"),
            "{answer:?}"
        );
        assert_eq!(answer.result(), false);
    }
    assert_eq!(
        ids_on_all_replicas(&nodes, "c", 3).await,
        IN_SNAPSHOT.collect()
    );
}

async fn one_file_for_each_node_may_be_uploaded_at_once(lab: Lab) {
    let (nodes, file) = cluster_with_snapshot(&lab).await;
    let uploads = nodes
        .iter()
        .map(|node| upload(node, "new", "?priority=snapshot", &file));
    for answer in join_all(uploads).await {
        assert_eq!(answer.result(), true);
    }
    assert_eq!(
        ids_on_all_replicas(&nodes, "new", 3).await,
        IN_SNAPSHOT.collect()
    );
}

async fn a_snapshot_with_a_corrupt_shard_changes_nothing(lab: Lab) {
    let (nodes, file) = cluster_with_snapshot(&lab).await;
    let corrupt = edited(&file, |path, data| {
        let is_hit = path.starts_with("2/") && path.ends_with("/segment.json");
        Some(if is_hit { b"{".to_vec() } else { data })
    });
    let refused = upload(&nodes[0], "c", "", &corrupt).await;
    assert!(
        refused.error().contains("`c` is unchanged: "),
        "{refused:?}"
    );
    assert_eq!(
        ids_on_all_replicas(&nodes, "c", 3).await,
        (0..LATER.end).collect()
    );
}

/// The returning node must not be revived from the log, which would keep its later points.
async fn a_node_that_misses_a_recovery_keeps_no_old_replica(lab: Lab) {
    let (mut nodes, file) = cluster_with_snapshot(&lab).await;
    crate::cluster::leader_first(&mut nodes).await;
    nodes[3].kill();
    upload(&nodes[0], "c", "", &file).await.result();
    nodes[3] = nodes[3].spec.start();
    until("the node has no replica", s(60), async || {
        let placement = nodes[3].call("GET", "/collections/c/cluster", None).await?;
        ensure!(
            placement.body["result"]["local_shards"] == json!([]),
            "{placement:?}"
        );
        Ok(())
    })
    .await;
    assert_eq!(ids(&nodes[3], "c").await, IN_SNAPSHOT.collect());
}

async fn shard_keys_survive_the_way_to_a_single_qdrant_and_back(lab: Lab) {
    let nodes = lab.cluster(3).await;
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1,
        "replication_factor": 2, "optimizers_config": {"default_segment_number": 1}});
    nodes[0].put("/collections/c", config).await.result();
    let keys = [
        (json!("deleted"), 1, 0..10),
        (json!("wide"), 3, 10..100),
        (json!(7), 1, 100..120),
    ];
    for (key, shards, ids) in keys.clone() {
        let create = json!({"shard_key": key, "shards_number": shards});
        nodes[0].put("/collections/c/shards", create).await.result();
        let mut write = points(ids);
        write["shard_key"] = key;
        (nodes[0].put("/collections/c/points?wait=true", write).await).result();
    }
    let deletion = json!({"shard_key": "deleted"});
    (nodes[0]
        .post("/collections/c/shards/delete", deletion)
        .await)
        .result();

    nodes[1].catch_up().await;
    let single = single(&lab, &snapshot(&nodes[1], "c").await).await;
    assert_eq!(ids(&single, "c").await, (10..120).collect());
    let file = snapshot(&single, "c").await;
    upload(&nodes[2], "back", "", &file).await.result();
    assert_eq!(
        ids_on_all_replicas(&nodes, "back", 2).await,
        (10..120).collect()
    );
    // A deletion goes only to the shard that a point's id hashes to.
    for (key, _, ids) in keys.into_iter().skip(1) {
        let deletion = json!({"shard_key": key, "points": Vec::from_iter(ids)});
        (nodes[0]
            .post("/collections/back/points/delete?wait=true", deletion)
            .await)
            .result();
    }
    assert_eq!(ids(&nodes[0], "back").await, BTreeSet::new());
}

async fn a_snapshot_is_not_recovered_into_a_closed_name(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    let file = snapshot(&node, "c").await;
    let record = "/cluster/metadata/keys/entrypoint.restore_job?wait=true";
    node.put(record, json!({"closed": ["c"]})).await.result();
    assert_eq!(upload(&node, "c", "", &file).await.status, 503);
}

super::proofs!("cluster-snapshots": [
    a_snapshot_from_any_node_opens_in_a_single_qdrant,
    peers_may_have_different_rest_ports,
    no_snapshot_is_made_while_a_shard_is_unreachable,
    a_snapshot_replaces_every_replica_under_writes,
    a_file_that_lacks_shards_does_not_pass_for_a_whole_one,
    one_file_for_each_node_may_be_uploaded_at_once,
    a_snapshot_with_a_corrupt_shard_changes_nothing,
    a_node_that_misses_a_recovery_keeps_no_old_replica,
    shard_keys_survive_the_way_to_a_single_qdrant_and_back,
    a_snapshot_is_not_recovered_into_a_closed_name,
]);
