//! Tests that a collection snapshot covers the whole cluster, whichever node is asked, and what a node hands to its
//! entrypoint. The scenario `uploads` tests the rest of the way.

use std::collections::BTreeSet;

use anyhow::ensure;
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::peers::{cluster, cluster_with, place};
use crate::cluster::points;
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
    let checksum = store::sha256(&file).to_string();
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

fn ids_in(page: &Value) -> BTreeSet<u64> {
    let all = page["points"].as_array().unwrap().iter();
    all.map(|point| point["id"].as_u64().unwrap()).collect()
}

async fn ids(node: &Node, name: &str) -> BTreeSet<u64> {
    let path = format!("/collections/{name}/points/scroll");
    ids_in(&node.post(&path, json!({"limit": 100_000})).await.result())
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

/// Beside an entrypoint, which this test never makes it call, the file must not pass through the data disk.
async fn a_full_snapshot_holds_every_shard(lab: Lab) {
    let url = format!("http://{}:6336/", lab.node(1).ip);
    let peers: [_; 2] = cluster_with(&lab, |_, spec| spec.env("QDRANT_UPLOADS_URL", &url)).await;
    place(&peers, &[2]).await;
    peers[0].write(IN_SNAPSHOT).await;
    let taken = peers[0].post("/snapshots", json!({})).await.result();
    let path = format!("/snapshots/{}", taken["name"].as_str().unwrap());
    let (_, full) = peers[0].bytes(&path).await;
    let (mut archive, mut file) = (tar::Archive::new(&full[..]), Vec::new());
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let entry = entries.find(|it| it.path_bytes().starts_with(b"c-"));
    std::io::Read::read_to_end(&mut entry.unwrap(), &mut file).unwrap();
    assert_eq!(
        ids(&single(&lab, &file).await, "c").await,
        IN_SNAPSHOT.collect()
    );
    assert!(!peers[0].spec.dir.join("storage/tmp/c").exists());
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
    assert_eq!(
        ids(&single(&lab, &file).await, "c").await,
        IN_SNAPSHOT.collect()
    );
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

/// Waits until every node reads exactly these points. Qdrant's own recovery answers before the other replicas have them.
async fn until_all_read(nodes: &[Node], name: &str, expected: std::ops::Range<u64>) {
    let (path, all) = (
        format!("/collections/{name}/points/scroll"),
        json!({"limit": 100_000}),
    );
    until("the whole snapshot", s(60), async || {
        for node in nodes {
            let placement = node
                .get(&format!("/collections/{name}/cluster"))
                .await
                .result();
            let mut replicas = placement["local_shards"].as_array().unwrap().iter();
            ensure!(replicas.all(|it| it["state"] == "Active"), "{placement}");
            let page = node.post(&path, all.clone()).await;
            ensure!(page.status == 200, "{page:?}");
            ensure!(
                ids_in(&page.result()).into_iter().eq(expected.clone()),
                "other points"
            );
        }
        Ok(())
    })
    .await;
}

async fn without_an_entrypoint_a_whole_snapshot_comes_back_whole(lab: Lab) {
    let (nodes, file) = cluster_with_snapshot(&lab).await;
    for name in ["copy", "c"] {
        upload(&nodes[2], name, "", &file).await.result();
        until_all_read(&nodes, name, IN_SNAPSHOT).await;
        for node in &nodes {
            let placement = node.get(&format!("/collections/{name}/cluster")).await;
            let placement = placement.result();
            let replicas = placement["local_shards"].as_array().unwrap();
            assert_eq!(replicas.len(), 3, "a replica has moved: {placement}");
        }
    }
}

async fn a_recovery_answers_once_its_new_replica_is_listed(lab: Lab) {
    let peers = cluster::<2>(&lab).await;
    place(&peers, &[1]).await;
    peers[0].write(IN_SNAPSHOT).await;
    let file = snapshot(&peers[0], "c").await;

    let lost = peers[0].drop_proposals("set_shard_replica_state");
    let unlisted = upload(&peers[1], "c", "?priority=no_sync", &file).await;
    assert_ne!(unlisted.status, 200, "{unlisted:?}");
    drop(lost);
    (upload(&peers[1], "c", "?priority=no_sync", &file).await).result();
    assert_eq!(peers[1].replicas().await.unwrap()[&(0, 2)], "Active");
}

/// Fetches the shards of a file as the entrypoint does. Returns the number of their points, or any other message.
async fn as_entrypoint(qdrant: &str, message: Value) -> Result<Value, (StatusCode, String)> {
    let Some(shards) = message["file"]["shards"].as_array() else {
        return Ok(message);
    };
    let (client, mut points) = (reqwest::Client::builder().no_proxy().build().unwrap(), 0);
    for shard in shards {
        let id = message["file"]["id"].as_str().unwrap();
        let stream = client.get(format!("{qdrant}/uploaded-snapshots/{id}/shards/{shard}"));
        let stream = stream.send().await.unwrap();
        if stream.status() != 200 {
            return Err((stream.status(), stream.text().await.unwrap()));
        }
        points += stream.headers()["x-points"]
            .to_str()
            .unwrap()
            .parse::<u64>()
            .unwrap();
        assert!(stream.bytes().await.unwrap().ends_with(&[0; 1024]));
    }
    Ok(points.into())
}

async fn only_a_file_that_loads_reaches_the_entrypoint(lab: Lab) {
    let (sender, mut handed) = tokio::sync::mpsc::unbounded_channel();
    let qdrant = format!("http://{}:6333", lab.node(1).ip);
    let entrypoint = axum::routing::post(async move |axum::Json(body): axum::Json<Value>| {
        let answer = as_entrypoint(&qdrant, body).await;
        answer.map(|told| sender.send(told).map(|()| "false").unwrap())
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/", entrypoint)).into_future());
    let node = lab.node(1).env("QDRANT_UPLOADS_URL", &url).start();
    node.leads_itself().await;
    node.create(2, 1, 30).await;
    node.write(IN_SNAPSHOT).await;
    let file = snapshot(&node, "c").await;
    node.write(LATER).await;

    let corrupt = edited(&file, |path, data| {
        let is_hit = path.starts_with("1/") && path.ends_with("/segment.json");
        Some(if is_hit { b"{".to_vec() } else { data })
    });
    for bad in [&corrupt, &file[..file.len() / 2]] {
        assert_eq!(upload(&node, "c", "", bad).await.status, 400);
    }
    assert!(handed.is_empty() && !node.spec.dir.join("snapshots/c/a.snapshot").exists());
    let refusal = upload(&node, "c", "?wait=false", &corrupt).await;
    assert!(refusal.error().contains("does not load"), "{refusal:?}");

    // Until December 2023 at least, this file held a map.
    let old = edited(&file, |path, data| {
        Some(if path.ends_with("shard_key_mapping.json") {
            b"{}".to_vec()
        } else {
            data
        })
    });
    let refusal = upload(&node, "c", "", &old).await;
    assert!(
        refusal.error().contains("version that is too old"),
        "{refusal:?}"
    );

    // The client leaves while the file is being downloaded.
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let source = json!({"location": format!("http://{}/", server.local_addr().unwrap())});
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let recover = format!(
        "http://{}:6333/collections/c/snapshots/recover",
        node.spec.ip
    );
    let download = tokio::select! {
        download = server.accept() => download,
        answer = client.put(recover).json(&source).send() => panic!("{answer:?}"),
    };
    crate::subject::holds("the download goes on", s(1), async || {
        ensure!(handed.is_empty());
        Ok(())
    })
    .await;
    drop(download);
    let unheard = tokio::time::timeout(s(60), handed.recv())
        .await
        .unwrap()
        .unwrap();
    assert!(unheard["unheard"].is_string(), "{unheard}");

    let answer = upload(&node, "c", "", &file).await;
    assert!(
        answer.body["warning"].to_string().contains("lacks shards"),
        "{answer:?}"
    );
    assert_eq!(handed.try_recv().unwrap(), IN_SNAPSHOT.end);
    assert!(node.bytes("/collections/c/snapshots/a.snapshot").await == (200, file));
    assert_eq!(ids(&node, "c").await, (0..LATER.end).collect());
    assert!(handed.try_recv().unwrap()["outcome"].is_object());

    // A client that does not wait is answered only once the entrypoint has the file.
    for (path, file) in [
        ("/collections/c", "snapshots/a.snapshot"),
        ("/collections/c/shards/0", "snapshot"),
    ] {
        let recover = format!("{path}/snapshots/recover?wait=false");
        let from = |file| json!({"location": format!("http://{}:6333{path}/{file}", node.spec.ip)});
        let refusal = node.put(&recover, from("snapshots/missing")).await;
        assert!(refusal.status >= 400, "{refusal:?}");
        assert!(handed.is_empty());
        let answer = node.put(&recover, from(file)).await;
        assert_eq!(answer.body["status"], "accepted", "{answer:?}");
        assert!(handed.try_recv().unwrap().is_u64());
    }
}

async fn a_shard_that_was_downloaded_ahead_loads_without_its_source(lab: Lab) {
    // The routes exist only beside an entrypoint, which this test never makes it call.
    let node = lab
        .node(1)
        .env(
            "QDRANT_UPLOADS_URL",
            &format!("http://{}:6336/", lab.node(1).ip),
        )
        .start();
    node.leads_itself().await;
    node.create(1, 1, 30).await;
    node.write(IN_SNAPSHOT).await;
    let location = format!(
        "http://{}:6333/collections/c/shards/0/snapshot",
        node.spec.ip
    );
    let from = json!({"location": location, "priority": "no_sync"});
    let discarded = json!({"location": format!("{location}?discarded"), "priority": "no_sync"});
    node.put("/downloaded-snapshots", discarded.clone())
        .await
        .result();
    node.delete("/downloaded-snapshots").await.result();
    node.put("/downloaded-snapshots", from.clone())
        .await
        .result();
    node.delete("/collections/c").await.result();

    let peer = node.get("/cluster").await.result()["peer_id"].clone();
    let placed = |peer| json!({"collection": {"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1}, "placement": [[peer]]});
    assert_ne!(
        node.put("/collections/d/placed", placed(json!(7)))
            .await
            .status,
        200
    );
    node.put("/collections/d/placed", placed(peer))
        .await
        .result();
    let recover = "/collections/d/shards/0/snapshots/recover";
    assert_eq!(node.put(recover, discarded).await.status, 400);
    node.put(recover, from.clone()).await.result();
    assert_eq!(ids(&node, "d").await, IN_SNAPSHOT.collect());
    assert_eq!(node.put(recover, from).await.status, 400);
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
    until_all_read(&nodes, "back", 10..120).await;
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

super::proofs!("cluster-snapshots": [
    a_snapshot_from_any_node_opens_in_a_single_qdrant,
    a_full_snapshot_holds_every_shard,
    peers_may_have_different_rest_ports,
    no_snapshot_is_made_while_a_shard_is_unreachable,
    without_an_entrypoint_a_whole_snapshot_comes_back_whole,
    a_recovery_answers_once_its_new_replica_is_listed,
    only_a_file_that_loads_reaches_the_entrypoint,
    a_shard_that_was_downloaded_ahead_loads_without_its_source,
    shard_keys_survive_the_way_to_a_single_qdrant_and_back,
]);
