//! Changes of every kind and size after the backup, which the shipper reads from Qdrant's files.

use futures::future::try_join_all;
use serde_json::{Value, json};

use super::contents::lose_nothing;
use super::{NAME, WEIGHT, WINDOW, host, made, pass};
use crate::direct::{Direct, Weight};
use crate::scenarios::prelude::*;

pub(super) async fn catalog(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, host(world)?);
    let create = async |name, ids| {
        world.repairing.unpromised(name);
        direct.create(&host, name, WEIGHT, 2, 3).await?;
        direct.upsert(&host, name, ids, WEIGHT, "wait=true").await
    };
    let tenant = async |key: &str, id: u64| {
        direct
            .put(
                &host,
                "/collections/tenants/shards",
                &json!({"shard_key": key}),
            )
            .await?;
        let body = json!({"shard_key": key, "points": [{"id": id, "vector": [1, 2, 3, 4]}]});
        direct
            .put(&host, "/collections/tenants/points?wait=true", &body)
            .await
    };
    for name in ["kept", "deleted", "again"] {
        create(name, 0..10).await?;
    }
    world.repairing.unpromised("tenants");
    let custom = json!({
        "vectors": {"size": 4, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 1,
        "replication_factor": 3,
    });
    direct.put(&host, "/collections/tenants", &custom).await?;
    tenant("first", 1).await?;
    tenant("second", 2).await?;
    world.alias("deleted", "live").await?;
    pass(WINDOW / 2).await;
    made(world).await?;
    pass(WINDOW / 2).await;

    for name in ["deleted", "again"] {
        direct
            .delete(&host, &format!("/collections/{name}"))
            .await?;
    }
    create("again", 20..25).await?;
    create("new", 30..35).await?;
    world.alias("new", "live").await?;
    world.index("kept", "colour").await?;
    world.limit("kept").await?;
    // The next key gets the id of the deleted one's shard.
    let key = json!({"shard_key": "second"});
    direct
        .post(&host, "/collections/tenants/shards/delete", &key)
        .await?;
    tenant("second", 3).await?;
    tenant("third", 4).await?;
    lose_nothing(world, &["again", "live", "tenants"]).await
}

/// One of ten kinds of writes, on the few points that all clients share.
fn random_write() -> Value {
    let (id, value) = (rand::random_range(0..60), rand::random_range(0..1000));
    let point = json!({"id": id, "vector": {"main": [value, 1, 2, 3]}, "payload": {"a": value % 5, "list": [{"x": 0}]}});
    let some = json!({"must": [{"key": "a", "match": {"value": value % 5}}]});
    let own = json!({"must": [{"has_id": [id]}]});
    match rand::random_range(0..14) {
        0 => json!({"delete": {"points": [id]}}),
        1 => json!({"set_payload": {"payload": {"b": value}, "filter": some}}),
        2 => json!({"set_payload": {"payload": {"x": value}, "key": "list[0]", "filter": own}}),
        3 => json!({"overwrite_payload": {"payload": {"a": value % 5}, "filter": own}}),
        4 => json!({"delete_payload": {"keys": ["b"], "filter": some}}),
        5 => json!({"clear_payload": {"filter": own}}),
        6 => json!({"delete_vectors": {"vector": ["main"], "filter": own}}),
        7 => json!({"upsert": {"points": [point], "update_filter": some}}),
        8 if value < 100 => json!({"delete": {"filter": some}}),
        _ => json!({"upsert": {"points": [point]}}),
    }
}

/// Every kind of write meets the backup, Qdrant restarts, and the base's replica is gone. The result is the live data.
pub(super) async fn exact(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, path) = (Direct::new()?, format!("/collections/{NAME}"));
    world.repairing.unpromised(NAME);
    let settings = json!({
        "vectors": {"main": {"size": 4, "distance": "Dot"}}, "shard_number": 1, "replication_factor": 3,
        "wal_config": {"wal_capacity_mb": 1},
    });
    direct.put(&host(world)?, &path, &settings).await?;
    let write = async |task: &Arc<Task>| {
        for _ in 0..300 {
            let (host, body) = (
                task.address.to_string(),
                json!({"operations": [random_write()]}),
            );
            // A write fails if a client has deleted its point since the filter was resolved.
            let _done_or_not = direct
                .post(&host, &format!("{path}/points/batch?wait=true"), &body)
                .await;
        }
        Ok::<_, Failure>(())
    };
    let write_all = async || try_join_all(world.ecs.running().iter().map(write)).await;
    write_all().await?;
    pass(WINDOW / 2).await;
    let (backup, _) = tokio::try_join!(made(world), write_all())?;
    pass(WINDOW / 2).await;
    let files = backup
        .manifest
        .iter()
        .flat_map(|it| &it.collections)
        .flat_map(|it| &it.files);
    for task in files.filter_map(|it| world.ecs.task(&it.source_task.0)) {
        world.kill(&task, "the source of the backup").await?;
    }
    settled(world).await?;
    ordinary(world)?.crash();
    pass(timing::STILL).await;
    settled(world).await?;
    let host = host(world)?;
    let vector = json!({"dense": {"size": 2, "distance": "Dot"}});
    direct
        .put(&host, &format!("{path}/vectors/later"), &vector)
        .await?;
    write_all().await?;
    // The entry is larger than a log file.
    let text = "x".repeat(3 << 20);
    let point = json!({"id": 99, "vector": {"later": [1, 2]}, "payload": {"text": text}});
    direct
        .put(
            &host,
            &format!("{path}/points?wait=true"),
            &json!({"points": [point]}),
        )
        .await?;
    lose_nothing(world, &[NAME]).await
}

/// A bulk load closes several log files between two polls, one entry exceeds 32 MiB, and an operator drops the entries
/// that Qdrant has not applied yet.
pub(super) async fn bulk(world: &World) -> Result<(), Failure> {
    const DIMENSIONS: usize = 1024;
    form(world).await?;
    let (direct, host, path) = (Direct::new()?, host(world)?, format!("/collections/{NAME}"));
    world.repairing.unpromised(NAME);
    let settings = json!({
        "vectors": {"size": DIMENSIONS, "distance": "Dot"}, "shard_number": 1, "replication_factor": 1,
        "wal_config": {"wal_capacity_mb": 1}, "optimizers_config": {"indexing_threshold": 0},
    });
    direct.put(&host, &path, &settings).await?;
    pass(WINDOW / 2).await;
    made(world).await?;
    let weight = Weight {
        dimensions: DIMENSIONS,
        payload: 0,
    };
    for first in (0..4000).step_by(200) {
        direct
            .upsert(&host, NAME, first..first + 200, weight, "wait=true")
            .await?;
    }
    // Each number takes four bytes in the request, and five in the log.
    let vector = vec![0.1; DIMENSIONS];
    let points = Vec::from_iter((4000..11_000).map(|id| json!({"id": id, "vector": vector})));
    let upsert = format!("{path}/points?wait=false");
    direct
        .put(&host, &upsert, &json!({"points": points}))
        .await?;
    let unapplied = json!({"points": [{"id": 0, "vector": vector}]});
    direct.put(&host, &upsert, &unapplied).await?;
    let dropped = direct
        .post(&host, &format!("{path}/truncate_unapplied_wal"), &json!({}))
        .await?;
    world.step(format!("Entries dropped from the log: {dropped}"));
    direct
        .upsert(&host, NAME, 0..10, weight, "wait=true")
        .await?;
    lose_nothing(world, &[NAME]).await
}
