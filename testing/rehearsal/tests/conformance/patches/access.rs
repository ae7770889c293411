//! Tests who may write, and when: the patches `internal-access` and `closed-for-restore`.

use anyhow::ensure;
use futures::future::join_all;
use serde_json::{Value, json};

use super::grpc::{Call, INTERNAL, Message, OK, PERMISSION_DENIED, PUBLIC, UNAVAILABLE};
use super::peers::{Peer, catch_up, cluster, place, stays_pending};
use crate::cluster::points;
use crate::subject::{AS_ENTRYPOINT, Lab, Node, s, until};

const RECORD: &str = "/cluster/metadata/keys/entrypoint.restore";

async fn a_read_only_key_cannot_write_through_the_internal_port(lab: Lab) {
    let spec = lab.node(1).key("full");
    let spec = spec.env("QDRANT__SERVICE__READ_ONLY_API_KEY", "reader");
    let spec = spec.env("QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH", "true");
    let node = spec.start();
    node.leads_itself().await;
    node.create(1, 1, 10).await;
    for (key, code, count) in [("reader", PERMISSION_DENIED, 0), ("full", OK, 1)] {
        let write = Call::upsert(0).with("api-key", key);
        let reply = write.send(spec.ip, INTERNAL).await.unwrap();
        assert_eq!((reply.code(), node.count().await.unwrap()), (code, count));
        // The Raft service has no permission checks of its own.
        let message = Message::default().number(1, node.view().await.id);
        let question = Call::new("Raft/WhoIs", &message).with("api-key", key);
        assert_eq!(question.send(spec.ip, INTERNAL).await.unwrap().code(), code);
    }
}

async fn status_of_a_write(peer: &Peer) -> u16 {
    let write = peer.put("/collections/c/points?wait=true", points(0..1));
    write.await.status
}

async fn record(peer: &Peer, finished: bool) {
    let path = format!("{RECORD}?wait=true");
    peer.put(&path, json!({"finished": finished}))
        .await
        .result();
}

/// The three nodes learn of the restore from the Raft log, from their disk and from a Raft snapshot.
async fn clients_cannot_write_during_a_restore(lab: Lab) {
    let mut peers = cluster::<3>(&lab).await;
    place(&peers, &[1]).await;
    let lag = peers[2].lag_except_for_snapshots();
    record(&peers[1], false).await;
    assert_eq!(status_of_a_write(&peers[1]).await, 503);

    peers[1].catch_up().await;
    peers[1].restart().await;
    assert_eq!(status_of_a_write(&peers[1]).await, 503);

    peers[2].post("/cluster/recover", json!({})).await.result();
    until("the snapshot is loaded", s(30), async || {
        ensure!(peers[2].get(RECORD).await.result().is_object());
        Ok(())
    })
    .await;
    assert_eq!(status_of_a_write(&peers[2]).await, 503);

    drop(lag);
    record(&peers[0], true).await;
    assert_eq!(status_of_a_write(&peers[0]).await, 200);
}

/// A request on each kind of route for the collection `c`.
fn requests_of_clients() -> Vec<(&'static str, &'static str, Option<Value>)> {
    let gets = [
        "/collections",
        "/%63ollections",
        "/aliases",
        "/snapshots",
        "/collections/c",
        "/collections/c/exists",
        "/collections/missing",
        "/collections/c/points/0",
        "/collections/c/shards/0/snapshot",
    ];
    let mut requests = Vec::from_iter(gets.map(|path| ("GET", path, None)));
    requests.extend([
        ("POST", "/collections/c/points/count", Some(json!({}))),
        ("POST", "/collections/c/snapshots", None),
        ("PUT", "/collections/new", Some(json!({}))),
    ]);
    requests.extend(changes_of_c());
    requests
}

fn changes_of_c() -> Vec<(&'static str, &'static str, Option<Value>)> {
    let index = json!({"field_name": "k", "field_schema": "keyword"});
    let alias = json!({"actions": [{"create_alias": {"alias_name": "a", "collection_name": "c"}}]});
    let settings = json!({"strict_mode_config": {"enabled": true}});
    vec![
        ("PUT", "/collections/c/points", Some(points(0..1))),
        ("PUT", "/collections/c/index", Some(index)),
        (
            "PUT",
            "/collections/c/vectors/words",
            Some(json!({"sparse": {}})),
        ),
        ("PATCH", "/collections/c", Some(settings)),
        ("POST", "/collections/aliases", Some(alias)),
        ("DELETE", "/collections/c", None),
    ]
}

/// The node has no record of the recovery yet.
async fn only_nodes_are_served_during_a_recovery(lab: Lab) {
    let spec = lab
        .node(1)
        .key("full")
        .env("QDRANT_EXPECTS_RECOVERY", "true");
    let node = spec
        .env("QDRANT__SERVICE__READ_ONLY_API_KEY", "reader")
        .start();
    node.leads_itself().await;
    let full = ("api-key", "full");
    let entrypoint = [full, AS_ENTRYPOINT];
    let config = Some(config_with_token(Value::Null));
    let created = node.call_with_headers(&entrypoint, "PUT", "/collections/c", config);
    created.await.unwrap().result();

    for (method, path, body) in requests_of_clients() {
        let answer = node.call(method, path, body).await.unwrap();
        assert_eq!(answer.status, 503, "{method} {path}: {answer:?}");
    }
    for method in ["Points/Count", "Collections/Get", "Collections/Delete"] {
        let call = Call::new(method, &Message::to_collection()).with("api-key", "full");
        let reply = call.send(node.spec.ip, PUBLIC).await.unwrap();
        assert_eq!(reply.code(), UNAVAILABLE, "{method}");
    }
    for (headers, status) in [
        (&entrypoint[..], 200),
        (&[full, ("user-agent", "Qdrant/1.19.0")], 200),
        (&[("api-key", "reader"), AS_ENTRYPOINT], 503),
        (
            &[full, AS_ENTRYPOINT, ("x-forwarded-for", "192.0.2.1")],
            503,
        ),
    ] {
        let answer = node.call_with_headers(headers, "GET", "/collections/c", None);
        assert_eq!(answer.await.unwrap().status, status, "{headers:?}");
    }
    assert_eq!(node.get("/collections/c/cluster").await.status, 200);

    let finished = json!({"finished": true});
    (node.put(&format!("{RECORD}?wait=true"), finished).await).result();
    assert!(node.try_write(0..1).await);
    assert_eq!(node.count().await.unwrap(), 1);
}

/// Records a manual restore with the token `t` that has closed these names.
async fn close(node: &Node, names: &[&str]) {
    let job = json!({"token": "t", "closed": names});
    node.put(&format!("{RECORD}_job?wait=true"), job)
        .await
        .result();
}

async fn a_node_that_lags_acknowledges_no_write_that_the_undo_backup_may_lack(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1, 2]).await;
    let record = format!("{RECORD}_job?wait=true");
    for ordering in ["weak", "medium"] {
        let lag = peers[2].lag();
        let job = json!({"token": "t", "closed": ["c"], "keeps_names": true});
        peers[0].put(&record, job).await.result();
        let path = format!("/collections/c/points?wait=true&ordering={ordering}");
        let mut write = Box::pin(peers[2].put(&path, points(0..1)));
        stays_pending(&mut write, s(1)).await;
        drop(lag);
        assert_eq!(write.await.status, 503, "{ordering}");

        close(&peers[0], &[]).await;
        catch_up(&peers).await;
        for holder in [1, 2] {
            peers[0].until_replica(0, holder, "Active", 1).await;
        }
        assert_eq!(status_of_a_write(&peers[2]).await, 200);
    }
}

async fn a_closed_name_takes_no_change(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    close(&node, &["c"]).await;
    let before = node.get("/collections/c").await.result();
    for (method, path, body) in changes_of_c() {
        let answer = node.call(method, path, body).await.unwrap();
        assert_eq!(answer.status, 503, "{method} {path}: {answer:?}");
    }
    let deletion = Call::new("Collections/Delete", &Message::to_collection());
    let reply = deletion.send(node.spec.ip, PUBLIC).await.unwrap();
    assert_eq!(reply.code(), UNAVAILABLE);
    assert_eq!(node.get("/collections/c").await.result(), before);

    let deletion = node.call_with_headers(&[AS_ENTRYPOINT], "DELETE", "/collections/c", None);
    assert_eq!(deletion.await.unwrap().result(), true);
}

async fn a_node_that_lags_acknowledges_no_change_of_a_closed_name(lab: Lab) {
    let peers = cluster::<3>(&lab).await;
    place(&peers, &[1]).await;
    let lag = peers[2].lag();
    close(&peers[0], &["c"]).await;
    let settings = Some(json!({"strict_mode_config": {"enabled": true}}));
    let mut change = Box::pin(peers[2].call("PATCH", "/collections/c", settings));
    stays_pending(&mut change, s(1)).await;
    drop(lag);
    assert_eq!(change.await.unwrap().status, 503);
}

fn config_with_token(token: Value) -> Value {
    json!({"vectors": {"size": 1, "distance": "Dot"}, "metadata": {"entrypoint.restore_job": token}})
}

async fn a_closed_name_is_neither_missing_nor_free(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    close(&node, &["d"]).await;
    assert_eq!(node.get("/collections/d/exists").await.status, 503);
    assert_eq!(node.get("/collections/other").await.status, 404);
    for token in [Value::Null, json!("of an earlier restore")] {
        let creation = node.put("/collections/d", config_with_token(token));
        assert_eq!(creation.await.status, 503);
    }

    // A request waits for the name, which here becomes an alias.
    let mut write = Box::pin(node.put("/collections/d/points?wait=true", points(0..1)));
    stays_pending(&mut write, s(1) / 10).await;
    let alias = json!({"create_alias": {"alias_name": "d", "collection_name": "c"}});
    let actions = Some(json!({"actions": [alias]}));
    let aliases = node.call_with_headers(&[AS_ENTRYPOINT], "POST", "/collections/aliases", actions);
    aliases.await.unwrap().result();
    close(&node, &[]).await;
    assert_eq!((write.await.status, node.count().await.unwrap()), (200, 1));
}

async fn a_partly_loaded_collection_serves_no_client(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    close(&node, &["c", "d"]).await;
    let config = Some(config_with_token(json!("t")));
    let creation = node.call_with_headers(&[AS_ENTRYPOINT], "PUT", "/collections/d", config);
    creation.await.unwrap().result();
    let search = json!({"vector": [1.0], "limit": 1});
    let recommend = json!({"positive": [[1.0]], "limit": 1});
    let discover = json!({"target": [1.0], "limit": 1});
    let reads = [
        ("points/count", json!({})),
        ("points", json!({"ids": [0]})),
        ("points/scroll", json!({})),
        ("points/search", search.clone()),
        ("points/query", json!({})),
        ("facet", json!({"key": "k"})),
        ("points/query/groups", json!({"group_by": "k"})),
        ("points/search/matrix/pairs", json!({})),
        ("points/recommend", recommend.clone()),
        ("points/recommend/batch", json!({"searches": [recommend]})),
        ("points/discover", discover.clone()),
        ("points/discover/batch", json!({"searches": [discover]})),
        ("snapshots", json!({})),
    ];
    // Each waits for the name to open.
    let refused = reads.map(async |(route, body)| {
        let path = format!("/collections/d/{route}");
        assert_eq!(node.post(&path, body).await.status, 503, "{route}");
    });
    join_all(refused).await;
    assert_eq!(node.get("/collections/d").await.status, 503);
    let count = Call::new("Points/Count", &Message::of(1, "d"));
    let reply = count.send(node.spec.ip, PUBLIC).await.unwrap();
    assert_eq!(reply.code(), UNAVAILABLE);
    let replica = node.post("/collections/d/shards/0/points/count", json!({}));
    assert_eq!(replica.await.status, 200);
    // The collection that is about to be replaced serves reads.
    let read = node.post("/collections/c/points/search", search);
    assert_eq!(read.await.status, 200);
    for name in ["c", "d"] {
        let path = format!("/collections/{name}/points?wait=true");
        assert_eq!(node.put(&path, points(0..1)).await.status, 503);
    }
}

super::proofs!(
    "internal-access": [a_read_only_key_cannot_write_through_the_internal_port],
    "closed-for-restore": [
        clients_cannot_write_during_a_restore,
        only_nodes_are_served_during_a_recovery,
        a_closed_name_takes_no_change,
        a_node_that_lags_acknowledges_no_change_of_a_closed_name,
        a_node_that_lags_acknowledges_no_write_that_the_undo_backup_may_lack,
        a_closed_name_is_neither_missing_nor_free,
        a_partly_loaded_collection_serves_no_client,
    ],
);
