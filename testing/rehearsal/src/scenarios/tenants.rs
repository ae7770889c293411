//! Checks that promoting a tenant to its own shard key (`replicate_points`) blocks neither backups nor repairs, and
//! that quotas and a shard key's replication factor survive a total loss.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::lose_everything::{quiet_setup, replace_all};
use super::prelude::*;
use crate::direct::Direct;
use crate::observe::sample::Sample;
use crate::world::backups::made;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "tenants",
    about: "backup and repair during a tenant promotion; quotas and a shard key's replicas are restored",
    cases: &[
        Case {
            name: "restored",
            tier: Tier::Full,
            setup: |restored| {
                setup(restored);
                // A promotion that ends during the backup aborts it. The case then reports that it missed its moment.
                restored.allowed.events.push("set.given_up");
            },
            run: |world| Box::pin(restored(world)),
        },
        Case {
            name: "source-dies",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(source_dies(world)),
        },
    ],
};

const NAME: &str = "tenants";
const CLUSTER: &str = "/collections/tenants/cluster";
/// Enough points that the promotion takes longer than a backup.
const POINTS: u64 = 100_000;
const BATCH: u64 = 10_000;

fn setup(setup: &mut Setup) {
    quiet_setup(setup);
    setup.size = 3;
    // The log would ask for a backup of its own while the shard keys are created, and delay the case's.
    setup.without_write_log();
    setup.env.extend([
        ("ENTRYPOINT_REPLICATION_FACTOR", "off".into()),
        ("ENTRYPOINT_DEAD_TIMEOUT", "3s".into()),
    ]);
    setup.allowed.events.extend(["peer.gone", "heal.failed"]);
}

/// Creates a shared shard key with three replicas in a collection with replication factor 1, and starts replicating its
/// points to a new shard key on `host`.
async fn promote(direct: &Direct, host: &str) -> Result<()> {
    let collection = json!({
        "vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom",
        "shard_number": 1, "replication_factor": 1, "write_consistency_factor": 1,
    });
    direct
        .put(host, "/collections/tenants", &collection)
        .await?;
    let keys = "/collections/tenants/shards";
    direct
        .put(
            host,
            keys,
            &json!({"shard_key": "shared", "replication_factor": 3}),
        )
        .await?;
    for first in (0..POINTS).step_by(BATCH as usize) {
        let ids: Vec<_> = (first..first + BATCH).collect();
        let points =
            json!({"shard_key": "shared", "batch": {"vectors": vec![[1]; ids.len()], "ids": ids}});
        direct
            .put(host, "/collections/tenants/points?wait=true", &points)
            .await?;
    }
    let here = direct.get(host, CLUSTER).await?;
    let own =
        json!({"shard_key": "own", "initial_state": "Partial", "placement": [here.get("peer_id")]});
    direct.put(host, keys, &own).await?;
    let all = json!({"must_not": [{"has_id": [POINTS]}]});
    let promotion = json!({"replicate_points": {"filter": all, "from_shard_key": "shared", "to_shard_key": "own"}});
    direct.post(host, CLUSTER, &promotion).await.map(drop)
}

async fn restored(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    let quotas = json!({"enabled": true, "max_disk_usage_percent": 100});
    direct.put(&host, "/quotas?wait=true", &quotas).await?;
    promote(&direct, &host).await?;
    made(world).await?;
    if !direct.copies(&host, NAME).await?.moving {
        return Err(Failure::missed(
            "the tenant promotion, which ended before the backup",
        ));
    }
    replace_all(world).await?;
    Ok(is_as_before(&direct, &world.leader()?.address.to_string(), &quotas).await?)
}

async fn is_as_before(direct: &Direct, host: &str, quotas: &Value) -> Result<()> {
    let now = direct.get(host, "/quotas").await?;
    ensure!(now.get("config") == Some(quotas), "the quotas are {now}");
    let copies = direct.copies(host, NAME).await?;
    ensure!(copies.settled(3), "the replicas are {copies:?}");
    let points = direct.count_copy(host, NAME, 1).await?;
    ensure!(points == POINTS, "{points} points were restored");
    Ok(())
}

async fn source_dies(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, target) = (Direct::new()?, world.leader()?);
    let host = target.address.to_string();
    promote(&direct, &host).await?;
    let placed = direct.get(&host, CLUSTER).await?;
    let from = placed
        .pointer("/shard_transfers/0/from")
        .and_then(Value::as_u64)
        .context("a transfer")?;
    let sample = world.observer.latest();
    let source = sample
        .running()
        .find(|view| view.raft.as_ref().is_some_and(|raft| raft.peer_id == from));
    let source = source
        .and_then(|view| world.ecs.task(&view.id))
        .context("the transfer's source")?;
    if source.number == target.number {
        return Err(Failure::missed(
            "a transfer between two tasks: Qdrant chose the target as the source",
        ));
    }
    world
        .kill(&source, "it is the source of the tenant promotion")
        .await?;
    let removed = |sample: &Sample| {
        let mut rafts = sample
            .running()
            .filter(|view| view.task == target.number)
            .flat_map(|view| &view.raft);
        rafts
            .any(|raft| !raft.peers.contains_key(&from))
            .then_some(())
            .with_context(|| sample.describe())
    };
    world
        .until("the dead peer is removed", timing::REPAIRED, removed)
        .await
        .map(drop)
}
