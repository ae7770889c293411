//! A collection's description (configuration, payload indexes, aliases) is enough to recreate it.

use std::assert_matches;

use anyhow::{Context, bail, ensure};
use qdrant_api::{Alias, AliasChange, Client, Description, ShardKey, UpdateStatus};
use serde_json::{Value, json};

use crate::subject::{Lab, Node, s, until};

const INDEX: &str = "/collections/c/index";

impl Node {
    fn api(&self) -> Client {
        let address = std::net::SocketAddr::from((self.spec.ip, 6333));
        Client::new(address.try_into().unwrap(), None, s(60)).unwrap()
    }

    /// Counts the points of a collection or alias, or returns the error status.
    async fn count_in(&self, name: &str) -> Result<u64, Option<u16>> {
        let counted = self.api().count(name, true, None).await;
        counted.map_err(|why| why.code())
    }

    /// Creates a collection with this many points.
    async fn filled(&self, name: &str, points: u64) {
        let body = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1});
        let path = format!("/collections/{name}");
        assert_eq!(self.put(&path, body).await.result(), json!(true));
        if points > 0 {
            let path = format!("{path}/points?wait=true");
            let written = self.put(&path, crate::cluster::points(0..points)).await;
            assert_eq!(written.result()["status"], "completed");
        }
    }

    /// Creates a payload index and waits until it is built.
    async fn index(&self, collection: &str, field: &str, schema: &Value) {
        let client = self.api();
        let made = client
            .create_index(collection, field, schema, true, 10)
            .await;
        assert_eq!(made.unwrap().status, UpdateStatus::Completed);
    }

    /// Sends these alias actions as a raw REST request.
    async fn alias(&self, actions: Value) -> crate::subject::Answer {
        let request = json!({"actions": actions});
        self.post("/collections/aliases", request).await
    }

    /// Waits until the `payload_schema` of `c` equals `wanted`.
    async fn until_indexes(&self, wanted: Value) {
        until("the indexes", s(20), async || {
            let answer = self.call("GET", "/collections/c", None).await?;
            match &answer.body["result"]["payload_schema"] {
                shown if *shown == wanted => Ok(()),
                other => bail!("{} {other}", answer.status),
            }
        })
        .await;
    }
}

fn give(alias: &str, collection: &str) -> Value {
    json!({"create_alias": {"alias_name": alias, "collection_name": collection}})
}

/// A create-collection request that uses one of each kind of setting.
fn everything() -> Value {
    json!({
        "vectors": {
            "image": {
                "size": 4, "distance": "Dot", "on_disk": true, "datatype": "float16",
                "hnsw_config": {"m": 24, "on_disk": true},
                "quantization_config": {
                    "scalar": {"type": "int8", "quantile": 0.99, "always_ram": true},
                },
            },
            "words": {
                "size": 8, "distance": "Cosine", "multivector_config": {"comparator": "max_sim"},
            },
        },
        "sparse_vectors": {"text": {"index": {"full_scan_threshold": 500}, "modifier": "idf"}},
        "shard_number": 2,
        "replication_factor": 2,
        "write_consistency_factor": 2,
        "on_disk_payload": false,
        "hnsw_config": {"m": 32, "payload_m": 8, "ef_construct": 123},
        "optimizers_config": {
            "default_segment_number": 2, "indexing_threshold": 20000,
            "max_optimization_threads": 1, "flush_interval_sec": 7,
        },
        "wal_config": {"wal_capacity_mb": 2, "wal_segments_ahead": 1},
        "quantization_config": {"binary": {"always_ram": true}},
        "strict_mode_config": {"enabled": true, "max_query_limit": 1000, "max_timeout": 60},
        "metadata": {"made_by": "a test", "numbers": [1, 2]},
    })
}

/// Creates collection `d` from the description of `c`, and returns that description and how `d` differs from it.
async fn again(node: &Node, nodes: &[Node]) -> (Description, Vec<String>) {
    let client = node.api();
    let described = client.describe_collection("c").await.unwrap();
    let recreation = described.recreation().unwrap();
    client
        .create_collection_from("d", &recreation, 10)
        .await
        .unwrap();
    for (field, index) in &described.indexes {
        node.index("d", field, &index.schema()).await;
    }
    client.limit_collection("d", &recreation, 10).await.unwrap();
    // The settings come from whichever replica answers first, also one on a node that is behind.
    for node in nodes {
        node.catch_up().await;
    }
    let new = client.describe_collection("d").await.unwrap();
    let differences = described.differences(&new);
    (described, differences)
}

/// A collection recreated from its description has an equal description on every node.
async fn a_collection_is_recreated_from_its_description(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let made = nodes[0].put("/collections/c", everything()).await;
    assert_eq!(made.result(), json!(true));
    let path = "/collections/c?timeout=10";
    let fan_out = json!({"params": {"read_fan_out_factor": 1, "read_fan_out_delay_ms": 50}});
    let changed = nodes[0].call("PATCH", path, Some(fan_out)).await.unwrap();
    assert_eq!(changed.result(), json!(true));
    for (field, schema) in [
        ("by_type", json!("keyword")),
        (
            "nested.n",
            json!({"type": "integer", "range": false, "lookup": true}),
        ),
        (
            "text",
            json!({"type": "text", "min_token_len": 2, "lowercase": false}),
        ),
        (
            "\"with space\".x",
            json!({"type": "float", "on_disk": true}),
        ),
    ] {
        nodes[1].index("c", field, &schema).await;
    }
    nodes[0].catch_up().await;
    let (described, differences) = again(&nodes[0], &nodes).await;
    assert_eq!(differences, [""; 0]);
    assert_eq!(described.indexes.len(), 4, "{described:?}");
    let config = &described.config;
    for (path, wanted) in [
        ("/params/shard_number", json!(2)),
        ("/params/read_fan_out_factor", json!(1)),
        ("/params/on_disk_payload", json!(false)),
        ("/params/vectors/image/hnsw_config/m", json!(24)),
        ("/params/sparse_vectors/text/modifier", json!("idf")),
        ("/hnsw_config/payload_m", json!(8)),
        ("/hnsw_config/full_scan_threshold", json!(10000)),
        ("/optimizer_config/max_optimization_threads", json!(1)),
        ("/wal_config/wal_capacity_mb", json!(2)),
        ("/quantization_config/binary/always_ram", json!(true)),
        ("/strict_mode_config/max_query_limit", json!(1000)),
        ("/metadata/made_by", json!("a test")),
    ] {
        assert_eq!(config.pointer(path), Some(&wanted), "{path} in {config}");
    }
    let there = nodes[1].api().describe_collection("d").await.unwrap();
    assert_eq!(described.differences(&there), [""; 0]);
}

/// A collection with default settings can be recreated from its description, even on a node with none of its replicas.
async fn a_default_collection_is_recreated_from_its_description(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].create(1, 1, 10).await;
    for node in &nodes {
        let (described, differences) = again(node, &nodes).await;
        assert_eq!(differences, [""; 0]);
        let other = nodes[0].api().describe_collection("c").await.unwrap();
        assert_eq!(described.differences(&other), [""; 0]);
        assert!(node.api().delete_collection("d").await.unwrap());
        for node in &nodes {
            until("d is gone", s(10), async || {
                let all = node.api().collections().await;
                match all?.as_slice() {
                    [only] if only == "c" => Ok(()),
                    all => bail!("{all:?}"),
                }
            })
            .await;
        }
    }
}

/// With custom sharding the shard keys are listed, and a new shard key inherits the existing payload indexes.
async fn a_key_gets_the_indexes(lab: Lab) {
    let node = lab.founder().await;
    let body = json!({
        "vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom",
    });
    assert_eq!(node.put("/collections/c", body).await.result(), json!(true));
    let client = node.api();
    assert_eq!(client.shard_keys("c").await.unwrap(), Some(Vec::new()));
    let schema = json!("keyword");
    let made = client.create_index("c", "a", &schema, true, 10).await;
    // The collection has no shards yet, so the operation is acknowledged but not completed.
    assert_eq!(made.unwrap().status, UpdateStatus::Acknowledged);
    let shown = json!({"a": {"data_type": "keyword", "points": 0}});
    node.until_indexes(shown.clone()).await;
    for key in [json!("eu"), json!(7)] {
        let made = node.put("/collections/c/shards", json!({"shard_key": key}));
        assert_eq!(made.await.result(), json!(true));
    }
    node.until_indexes(shown).await;
    let mut keys = client.shard_keys("c").await.unwrap().unwrap();
    keys.sort();
    let wanted = [ShardKey::Number(7), ShardKey::Keyword("eu".into())];
    assert_eq!(keys, wanted);
    let described = client.describe_collection("c").await.unwrap();
    let recreation = described.recreation().unwrap();
    assert_eq!(recreation.create["sharding_method"], "custom");
    let made = client.create_collection_from("d", &recreation, 10).await;
    made.unwrap();
    let new = client.describe_collection("d").await.unwrap();
    assert_eq!(described.differences(&new), ["payload_schema.a"]);
    node.filled("plain", 0).await;
    assert_eq!(client.shard_keys("plain").await.unwrap(), None);
}

/// Existing and new replicas report an index with its parameters and point count, even after a restart.
async fn an_index_outlives_restarts_and_moves(lab: Lab) {
    let mut nodes = lab.cluster(2).await;
    nodes[0].create(1, 2, 10).await;
    nodes[0].write(0..30).await;
    let schema = json!({"type": "integer", "range": false});
    nodes[1].index("c", "n", &schema).await;
    let by_type = json!({"field_name": "other", "field_schema": "uuid"});
    let made = nodes[0].put(&format!("{INDEX}?wait=true"), by_type).await;
    assert_eq!(made.result()["status"], "completed");
    let params = json!({"type": "integer", "lookup": null, "range": false, "is_principal": null});
    let shown = json!({
        "n": {"data_type": "integer", "params": params, "points": 30},
        "other": {"data_type": "uuid", "points": 0},
    });
    for node in &nodes {
        node.until_indexes(shown.clone()).await;
    }
    nodes.iter_mut().for_each(|node| node.kill());
    let nodes: Vec<Node> = (1..=2).map(|n| lab.node(n).start()).collect();
    for node in &nodes {
        node.is_voter_among(2).await;
        node.until_indexes(shown.clone()).await;
    }
    let third = lab.node(3).join(&lab.uri(1)).start_joined().await;
    let to = third.is_voter_among(3).await.id;
    let from = nodes[0].view().await.id;
    let route = json!({"shard_id": 0, "from_peer_id": from, "to_peer_id": to});
    let request = json!({"replicate_shard": route});
    let begun = nodes[0].post("/collections/c/cluster", request).await;
    assert_eq!(begun.result(), json!(true));
    third.until_replica(0, to, "Active", 30).await;
    third.until_indexes(shown).await;

    let path = format!("{INDEX}/n?wait=true");
    assert_eq!(third.delete(&path).await.result()["status"], "completed");
    let left = json!({"other": {"data_type": "uuid", "points": 0}});
    for node in nodes.iter().chain([&third]) {
        node.until_indexes(left.clone()).await;
    }
    // Deleting a missing index is not an error.
    assert_eq!(third.delete(&path).await.result()["status"], "completed");
}

/// An index of another type replaces the field's existing index.
async fn an_index_is_replaced(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    node.write(0..10).await;
    for (schema, shown) in [
        (
            json!("keyword"),
            json!({"data_type": "keyword", "points": 0}),
        ),
        (
            json!("integer"),
            json!({"data_type": "integer", "points": 10}),
        ),
    ] {
        node.index("c", "n", &schema).await;
        node.until_indexes(json!({"n": shown})).await;
    }
}

/// An invalid index is rejected and leaves nothing behind.
async fn refused_indexes(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    for body in [
        json!({"field_name": "a", "field_schema": "sparkle"}),
        json!({"field_name": "a", "field_schema": {"type": "sparkle"}}),
        json!({"field_name": "a", "field_schema": {"type": "keyword", "is_tenant": 7}}),
        json!({"field_name": "a b", "field_schema": "keyword"}),
        json!({"field_name": "", "field_schema": "keyword"}),
        json!({"field_schema": "keyword"}),
        json!({"field_name": "a"}),
    ] {
        let refused = node.put(INDEX, body.clone()).await;
        assert_eq!(refused.status, 400, "{body}: {refused:?}");
        assert!(!refused.error().is_empty(), "{body}");
    }
    let body = json!({"field_name": "a", "field_schema": "keyword"});
    let nowhere = node.put("/collections/nowhere/index", body).await;
    assert_eq!(nowhere.status, 404, "{nowhere:?}");
    assert_eq!(
        node.delete("/collections/nowhere/index/a").await.status,
        404
    );
    node.until_indexes(json!({})).await;
}

/// An alias is listed on every node and switches collections atomically: concurrent reads see one or the other.
async fn aliases_switch_atomically(lab: Lab) {
    let nodes = lab.cluster(2).await;
    nodes[0].filled("old", 10).await;
    nodes[0].filled("new", 20).await;
    let alias = |name: &str, collection: &str| Alias {
        alias_name: name.into(),
        collection_name: collection.into(),
    };
    let give = |collection: &str| AliasChange::Create(alias("now", collection));
    let take = || AliasChange::Delete {
        alias_name: "now".into(),
    };
    let client = nodes[0].api();
    client.set_aliases(&[give("old")], 10).await.unwrap();
    for node in &nodes {
        let listed = node.api().aliases().await.unwrap();
        assert_eq!(listed, [alias("now", "old")]);
        assert_eq!(node.count_in("now").await, Ok(10));
    }
    let moves = async {
        for to in ["new", "old"].into_iter().cycle().take(21) {
            client.set_aliases(&[take(), give(to)], 10).await.unwrap();
        }
    };
    let reads = async {
        loop {
            for node in &nodes {
                let found = node.count_in("now").await;
                assert_matches!(found, Ok(10 | 20));
            }
        }
    };
    tokio::select! {
        () = moves => {}
        _ = reads => {}
    }
    for node in &nodes {
        assert_eq!(node.count_in("now").await, Ok(20));
        let of = node.get("/collections/new/aliases").await.result();
        let wanted = json!([{"alias_name": "now", "collection_name": "new"}]);
        assert_eq!(of["aliases"], wanted);
        let of = node.get("/collections/old/aliases").await.result();
        assert_eq!(of["aliases"], json!([]));
    }
    let changed = nodes[1].alias(json!([
        {"rename_alias": {"old_alias_name": "now", "new_alias_name": "then"}},
    ]));
    assert_eq!(changed.await.result(), json!(true));
    assert_eq!(client.aliases().await.unwrap(), [alias("then", "new")]);
    assert_eq!(nodes[0].count_in("now").await, Err(Some(404)));
}

/// An alias can be used in place of its collection's name.
async fn an_alias_is_a_name(lab: Lab) {
    let node = lab.founder().await;
    node.create(1, 1, 10).await;
    assert_eq!(
        node.alias(json!([give("a", "c")])).await.result(),
        json!(true)
    );
    let written = node.put(
        "/collections/a/points?wait=true",
        crate::cluster::points(0..7),
    );
    assert_eq!(written.await.result()["status"], "completed");
    assert_eq!(node.count_in("c").await, Ok(7));
    node.index("a", "n", &json!("integer")).await;
    let of = [
        node.api().describe_collection("a").await.unwrap(),
        node.api().describe_collection("c").await.unwrap(),
    ];
    assert_eq!(of[0], of[1]);
    assert!(of[0].indexes.contains_key("n"), "{of:?}");
    let placed = node.api().collection_cluster("a").await.unwrap();
    assert_eq!(placed.local_shards.len(), 1, "{placed:?}");
    assert_eq!(node.api().collections().await.unwrap(), ["c"]);
    // Deleting a collection does not resolve aliases.
    assert!(!node.api().delete_collection("a").await.unwrap());
    assert_eq!(node.count_in("a").await, Ok(7));
}

/// Invalid alias changes are rejected; without the patch `request-limits`, earlier steps of the request remain applied.
async fn refused_aliases(lab: Lab) {
    let node = lab.founder().await;
    node.filled("c", 0).await;
    node.filled("d", 0).await;
    let rename = json!({"rename_alias": {"old_alias_name": "x", "new_alias_name": "y"}});
    for (actions, status, why) in [
        (json!([give("a", "nowhere")]), 404, "doesn't exist"),
        (json!([give("c", "d")]), 409, "already exists"),
        (json!([rename]), 404, "does not exist"),
        (json!([{"sparkle": {}}]), 400, "Format error"),
        (
            json!([give("a", "c"), give("b", "nowhere"), give("e", "c")]),
            404,
            "doesn't exist",
        ),
        // An alias cannot point to another alias.
        (json!([give("b", "a")]), 404, "doesn't exist"),
    ] {
        let refused = node.alias(actions.clone()).await;
        assert_eq!(refused.status, status, "{actions}: {refused:?}");
        assert!(refused.error().contains(why), "{actions}: {refused:?}");
    }
    let stayed = Alias {
        alias_name: "a".into(),
        collection_name: "c".into(),
    };
    if lab.lists_patch("request-limits") {
        assert_eq!(node.api().aliases().await.unwrap(), []);
        node.alias(json!([give("a", "c")])).await.result();
    }
    assert_eq!(node.api().aliases().await.unwrap(), [stayed]);
    let body = json!({"vectors": {"size": 1, "distance": "Dot"}});
    let refused = node.put("/collections/a", body).await;
    assert_eq!(refused.status, 400, "{refused:?}");
    assert!(
        refused.error().contains("Alias with the same name"),
        "{refused:?}"
    );
    let unknown = json!([{"delete_alias": {"alias_name": "nobody"}}]);
    assert_eq!(node.alias(unknown).await.result(), json!(true));
    let of = node.get("/collections/nowhere/aliases").await.result();
    assert_eq!(of["aliases"], json!([]));
}

/// Aliases survive restarts, are replicated to peers that join later, and are deleted with their collection.
async fn aliases_are_deleted_with_their_collection(lab: Lab) {
    let mut nodes = lab.cluster(2).await;
    nodes[0].filled("c", 3).await;
    nodes[0].filled("d", 4).await;
    let given = json!([give("a", "c"), give("b", "c"), give("of_d", "d")]);
    assert_eq!(nodes[1].alias(given).await.result(), json!(true));
    nodes.iter_mut().for_each(|node| node.kill());
    let mut nodes: Vec<Node> = (1..=2).map(|n| lab.node(n).start()).collect();
    for node in &nodes {
        node.is_voter_among(2).await;
    }
    nodes.push(lab.node(3).join(&lab.uri(1)).start_joined().await);
    nodes[2].is_voter_among(3).await;
    let names = async |node: &Node, wanted: &[&str]| {
        until("the aliases", s(20), async || {
            let listed = node.api().aliases().await?;
            let mut names: Vec<String> = listed.into_iter().map(|a| a.alias_name).collect();
            names.sort();
            ensure!(names == wanted, "{names:?}");
            Ok(())
        })
        .await;
    };
    for node in &nodes {
        names(node, &["a", "b", "of_d"]).await;
    }
    assert!(nodes[2].api().delete_collection("c").await.unwrap());
    for node in &nodes {
        names(node, &["of_d"]).await;
        assert_eq!(node.count_in("a").await, Err(Some(404)));
        assert_eq!(node.count_in("of_d").await, Ok(4));
    }
    // The name of a deleted alias can be reused for a collection.
    nodes[0].filled("a", 1).await;
    assert_eq!(nodes[0].count_in("a").await, Ok(1));
}

/// A collection has a uuid that all nodes agree on and that a later collection of the same name does not share.
/// Metadata set at creation stays until it is removed.
async fn a_recreated_collection_has_a_new_uuid(lab: Lab) {
    let nodes = lab.cluster(2).await;
    let create = async |mark: &str| {
        let body = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 1,
            "metadata": {"mark": mark, "theirs": 7}});
        let made = nodes[0].put("/collections/c", body).await;
        assert_eq!(made.result(), json!(true));
    };
    let seen = async |node: &Node, wanted: &Value| {
        until("the metadata", s(20), async || {
            let all = node.api().collection_identities().await?;
            let there = all.get("c").context("there is no c")?;
            let shown = json!(there.metadata);
            let uuid = there.uuid.clone().context("it has no uuid")?;
            ensure!(shown == *wanted, "{shown}");
            Ok(uuid)
        })
        .await
    };
    create("one").await;
    let one = json!({"mark": "one", "theirs": 7});
    let first = seen(&nodes[0], &one).await;
    assert_eq!(seen(&nodes[1], &one).await, first);
    let unmark = async |key: &str| nodes[1].api().unmark_collection("c", key, 10).await;
    unmark("mark").await.unwrap();
    for node in &nodes {
        assert_eq!(seen(node, &json!({"theirs": 7})).await, first);
    }
    // Removing a metadata key that is already gone, or never existed, succeeds.
    unmark("mark").await.unwrap();
    unmark("other").await.unwrap();
    assert!(nodes[0].api().delete_collection("c").await.unwrap());
    create("two").await;
    let two = json!({"mark": "two", "theirs": 7});
    assert_ne!(seen(&nodes[1], &two).await, first);
    assert!(nodes[0].api().delete_collection("c").await.unwrap());
    let gone = unmark("mark").await.unwrap_err();
    assert_eq!(gone.code(), Some(404));
}

crate::behaviours!(
    a_recreated_collection_has_a_new_uuid,
    a_collection_is_recreated_from_its_description,
    a_default_collection_is_recreated_from_its_description,
    a_key_gets_the_indexes,
    an_index_outlives_restarts_and_moves,
    an_index_is_replaced,
    refused_indexes,
    aliases_switch_atomically,
    an_alias_is_a_name,
    refused_aliases,
    aliases_are_deleted_with_their_collection,
);
