//! Tests the patches `request-limits` and `contained-names`: a harmful request is refused, and the node goes on.

use std::fs;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::freezing::{create_vector, delete_vector, dense};
use crate::subject::{AS_ENTRYPOINT, Answer, Lab, Node, s, until};

fn collection(settings: Value) -> Value {
    let mut config = json!({"vectors": {"size": 1, "distance": "Dot"}});
    let settings = settings.as_object().unwrap().clone();
    config.as_object_mut().unwrap().extend(settings);
    config
}

#[track_caller]
pub fn assert_refused(answer: &Answer, limit: &str) {
    assert_eq!(answer.status, 422, "{answer:?}");
    assert!(answer.error().contains(limit), "{answer:?}");
}

/// Checks that the node starts again and still has the points of `c`.
async fn assert_restarts(node: &mut Node, points: u64) {
    node.kill();
    *node = node.spec.start();
    node.leads_itself().await;
    assert_eq!(node.count().await.unwrap(), points);
}

async fn extreme_settings_are_refused(lab: Lab) {
    let mut node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..10).await;
    let dense = json!({"size": 1, "distance": "Dot", "hnsw_config": {"m": u32::MAX}});
    let many = (0..3000).map(|name| (name.to_string(), json!({})));
    let segments = json!({"optimizers_config": {"default_segment_number": 100_000}});
    for (settings, limit) in [
        (
            json!({"wal_config": {"wal_retain_closed": 0}}),
            "wal_retain_closed is 0, but must be at least 1",
        ),
        (
            json!({"wal_config": {"wal_capacity_mb": u64::MAX}}),
            "at most 4096",
        ),
        (
            json!({"wal_config": {"wal_segments_ahead": 100_000}}),
            "at most 64",
        ),
        (json!({"shard_number": u32::MAX}), "at most 1024"),
        (json!({"vectors": {"metadata": dense}}), "hnsw_config.m"),
        (
            json!({"optimizers_config": {"max_segment_size": 1}}),
            "at least 1000",
        ),
        (
            json!({"sparse_vectors": Value::from_iter(many)}),
            "limit of 2048",
        ),
        (
            json!({"metadata": {"text": "x".repeat(2 << 20)}}),
            "1048576",
        ),
        (segments.clone(), "limit of 2048"),
    ] {
        assert_refused(
            &node.put("/collections/new", collection(settings)).await,
            limit,
        );
    }
    let changed = node.call("PATCH", "/collections/c", Some(segments)).await;
    assert_refused(&changed.unwrap(), "limit of 2048");
    // Metadata is not a setting.
    let tenants = json!({"sharding_method": "custom", "metadata": {"hnsw_config": {"m": 9999}}});
    node.put("/collections/new", collection(tenants))
        .await
        .result();
    let key = json!({"shard_key": "a", "shards_number": u32::MAX});
    assert_refused(
        &node.put("/collections/new/shards", key).await,
        "at most 1024",
    );
    assert_restarts(&mut node, 10).await;
}

/// A backup may hold a collection that was created before the limits existed.
async fn a_restore_keeps_settings_beyond_the_limits(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    let mut config = node.get("/collections/c").await.result()["config"].clone();
    config["hnsw_config"]["m"] = json!(1000);
    let with = qdrant_api::Recreation::of(&config).unwrap();
    let client = crate::one_replica::client(&node, 6333);
    client
        .create_collection_from("restored", &with, 10)
        .await
        .unwrap();
    let restored = node.get("/collections/restored").await.result();
    assert_eq!(restored["config"]["hnsw_config"]["m"], 1000);
}

/// A JWT with these claims, signed with the API key.
fn token(key: &str, claims: &Value) -> String {
    let parts = [&json!({"alg": "HS256", "typ": "JWT"}), claims];
    let signed = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
        signed.as_bytes(),
    );
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// Every address is local here. `deploy/tests/as_people_run_it.py` sends the header from another host.
async fn a_client_cannot_pass_for_a_restore(lab: Lab) {
    let spec = lab.node(1).key("full");
    let node = spec.env("QDRANT__SERVICE__JWT_RBAC", "true").start();
    node.leads_itself().await;
    node.create(1, 1, 10).await;
    let send = async |path: &str, body: &Value, headers: &[(&str, &str)]| {
        let url = format!("http://{}:6333/collections/{path}", node.spec.ip);
        let mut request = reqwest::Client::new().put(url).json(body);
        for (name, value) in [headers, &[("x-restore", "1")]].concat() {
            request = request.header(name, value);
        }
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        let body = response.json().await.unwrap();
        Answer { status, body }
    };
    let tenant = token(
        "full",
        &json!({"access": [{"collection": "c", "access": "rw"}]}),
    );
    let index = json!({"field_name": "x".repeat(2 << 20), "field_schema": "keyword"});
    assert_refused(
        &send("c/index", &index, &[("api-key", &tenant)]).await,
        "1048576",
    );

    let settings = collection(json!({"hnsw_config": {"m": 1000}}));
    let (full, proxied) = (("api-key", "full"), ("x-forwarded-for", "192.0.2.1"));
    assert_refused(
        &send("new", &settings, &[full, proxied]).await,
        "hnsw_config.m",
    );
    send("new", &settings, &[full]).await.result();
}

async fn deeply_nested_values_are_refused(lab: Lab) {
    let mut node = lab.founder().await;
    node.create(1, 1, 10).await;
    let nested = |levels| (0..levels).fold(json!(1), |inner, _| json!([inner]));
    let upsert = async |levels| {
        let point = json!({"id": 1, "vector": [1], "payload": {"a": nested(levels)}});
        node.put(
            "/collections/c/points?wait=true",
            json!({"points": [point]}),
        )
        .await
    };
    assert_refused(&upsert(123).await, "100 levels");
    assert_refused(&upsert(101).await, "100 levels");
    let below_keys = json!({"points": [1], "payload": {"a": 1}, "key": vec!["k"; 200].join(".")});
    assert_refused(
        &node.post("/collections/c/points/payload", below_keys).await,
        "100 levels",
    );
    assert_refused(
        &node.put("/cluster/metadata/keys/deep", nested(126)).await,
        "100 levels",
    );
    let with_metadata = |levels| collection(json!({"metadata": {"a": nested(levels)}}));
    assert_refused(
        &node.put("/collections/new", with_metadata(101)).await,
        "100 levels",
    );

    node.put("/collections/new", with_metadata(100))
        .await
        .result();
    node.put("/cluster/metadata/keys/deep?wait=true", nested(100))
        .await
        .result();
    upsert(100).await.result();
    assert_restarts(&mut node, 1).await;
}

async fn a_read_of_a_shard_without_replicas_gets_an_error(lab: Lab) {
    let mut nodes = lab.cluster(3).await;
    crate::cluster::leader_first(&mut nodes).await;
    nodes[0].create(3, 1, 10).await;
    let lost = nodes[2].view().await.id;
    nodes[2].kill();
    nodes[0].force_out(lost).await;
    let answer = nodes[0]
        .post("/collections/c/points/scroll", json!({}))
        .await;
    assert!(
        answer
            .error()
            .contains("does not have enough active replicas"),
        "{answer:?}"
    );
}

async fn a_read_during_the_deletion_of_its_vector_gets_an_answer(lab: Lab) {
    let node = lab.founder().await;
    let config = json!({"vectors": {"kept": dense(1)}});
    node.put("/collections/c", config).await.result();
    let prefetch = json!({"query": [1], "using": "kept"});
    let reads = [
        ("query", json!({"query": [1]})),
        ("query", json!({"query": 0})),
        ("query", json!({"query": {"nearest": [1], "mmr": {}}})),
        ("query", json!({"query": [1], "prefetch": prefetch})),
        ("query/groups", json!({"query": [1], "group_by": "n"})),
        ("search/matrix/pairs", json!({})),
    ];
    let lost_vectors = std::cell::Cell::new(0);
    let read = async |(path, mut body): (&str, Value)| {
        body["using"] = json!("deleted");
        let path = format!("/collections/c/points/{path}");
        let mut had_it = false;
        loop {
            let answer = node.post(&path, body.clone()).await;
            assert!(answer.status < 500, "{path} {body}: {answer:?}");
            if std::mem::replace(&mut had_it, answer.status == 200) && answer.status != 200 {
                lost_vectors.set(lost_vectors.get() + 1);
            }
        }
    };
    let point =
        |id| json!({"id": id, "vector": {"kept": [1], "deleted": [1]}, "payload": {"n": 1}});
    let deletions = async {
        for _ in 0..30 {
            create_vector(&node, "deleted", json!({"dense": dense(1)})).await;
            let points = json!({"points": [point(0), point(1)]});
            (node.put("/collections/c/points?wait=true", points).await).result();
            delete_vector(&node, "deleted").await;
        }
    };
    tokio::select! {
        () = deletions => {}
        _ = futures::future::join_all(reads.map(&read)) => unreachable!(),
    }
    let times = lost_vectors.get();
    assert!(times >= 10, "only {times} reads met a deletion");
}

/// Sends the path as it is, because HTTP clients resolve dots. Returns the response.
async fn send_verbatim(node: &Node, method: &str, path: &str) -> String {
    let body = collection(json!({})).to_string();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: qdrant\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = tokio::net::TcpStream::connect((node.spec.ip, 6333))
        .await
        .unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

async fn dots_are_not_a_collection_name(lab: Lab) {
    let mut node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..10).await;
    for method in ["PUT", "DELETE"] {
        for name in [".", ".."] {
            let response = send_verbatim(&node, method, &format!("/collections/{name}")).await;
            assert!(response.starts_with("HTTP/1.1 422"), "{response}");
        }
    }
    node.put("/collections/...", collection(json!({})))
        .await
        .result();
    assert_restarts(&mut node, 10).await;
}

/// Editing the segments' files stands in for uploading a snapshot that has them.
async fn a_vector_name_stays_inside_its_segment(lab: Lab) {
    let mut node = lab.founder().await;
    let config = json!({"vectors": {"name": {"size": 1, "distance": "Dot"}}});
    node.put("/collections/c", config).await.result();
    node.kill();
    let shard = node.spec.dir.join("storage/collections/c/0");
    for segment in fs::read_dir(shard.join("segments")).unwrap() {
        let state = segment.unwrap().path().join("segment.json");
        let text = fs::read_to_string(&state).unwrap();
        assert!(text.contains(r#""name""#), "{text}");
        fs::write(
            state,
            text.replace(r#""name""#, r#""name/../../../escaped""#),
        )
        .unwrap();
    }
    let mut node = node.spec.start();
    until(
        "the segments are loaded or rejected",
        s(30),
        async || match node.alive() {
            true => node.cluster().await.map(drop),
            false => Ok(()),
        },
    )
    .await;
    assert!(!shard.join("escaped").exists());
}

async fn strict_mode_refuses_no_read_of_an_entrypoint(lab: Lab) {
    let node = lab.founder().await;
    let strict = json!({"enabled": true, "search_allow_exact": false, "read_rate_limit": 1});
    let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "strict_mode_config": strict});
    node.put("/collections/c", config).await.result();
    let exact = json!({"exact": true});
    for path in [
        "/collections/c/points/count",
        "/collections/c/shards/0/points/count",
    ] {
        assert_eq!(node.post(path, exact.clone()).await.status, 400, "{path}");
        for _ in 0..3 {
            let count = node.call_with_headers(&[AS_ENTRYPOINT], "POST", path, Some(exact.clone()));
            assert_eq!(count.await.unwrap().result()["count"], 0, "{path}");
        }
    }
}

super::proofs!(
    "request-limits": [
        extreme_settings_are_refused,
        a_restore_keeps_settings_beyond_the_limits,
        a_client_cannot_pass_for_a_restore,
    strict_mode_refuses_no_read_of_an_entrypoint,
        deeply_nested_values_are_refused,
        a_read_of_a_shard_without_replicas_gets_an_error,
        a_read_during_the_deletion_of_its_vector_gets_an_answer,
    ],
    "contained-names": [dots_are_not_a_collection_name, a_vector_name_stays_inside_its_segment],
);
