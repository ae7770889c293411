//! Checks that clocks which stay different neither stop the repair of a shard nor condemn its replicas.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::super::prelude::*;
use super::super::repairing::COLLECTION;
use super::nothing_differs;
use super::shard::{Shard, host, internal};
use crate::observe::ask;

/// A clock of a writer that has left the cluster.
const DEPARTED: (u64, u32) = (7, 0);

/// One replica is `ticks` ahead, as after a write that was interrupted or retried and never acknowledged. Another has
/// a stale point.
pub(super) async fn ahead(world: &World, ticks: u64) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, stale, _] = &shard.holders;
    let old = shard.save(&[7]).await?;
    shard.write(0, [7], 2).await?;
    let expected = shard.read(first).await?;
    let leader = world.leader()?;
    ask::pause(&leader, true).await?;
    let clock = [(DEPARTED, ticks)].into();
    let advanced = internal(first)?.advance_clocks(COLLECTION, 0, &clock).await;
    advanced.context("advance a clock")?;
    shard.damage(&[(stale, &old)]).await?;
    world
        .eventually(
            "the point is repaired and the clocks are equal",
            async || {
                let marks = shard.record("entrypoint.incomplete").await?;
                ensure!(marks.get(1).is_none(), "the marks are {marks}");
                for task in &shard.holders {
                    let clocks = internal(task)?.recovery_point(COLLECTION, 0).await?;
                    ensure!(clocks.get(&DEPARTED) == Some(&ticks), "{clocks:?}");
                }
                Ok(())
            },
        )
        .await?;
    shard.until_cleared("entrypoint.incomplete").await?;
    shard.ends_with(&expected).await
}

/// An older controller has marked all replicas as missing writes, although they are equal.
pub(super) async fn all_marked(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let leader = world.leader()?;
    let mut marks = Vec::new();
    for task in &shard.holders {
        let peer = shard.peer(task).await?;
        marks.push(json!({"collection": COLLECTION, "shard": 0, "peer": peer, "lacks": "writes"}));
    }
    let path = "/cluster/metadata/keys/entrypoint.incomplete?wait=true";
    (shard.direct.put(&host(&leader), path, &Value::from(marks))).await?;
    world.repairing.harm(&leader);
    let shard = shard
        .without(&leader, "the next leader reads the marks")
        .await?;
    shard.until_cleared("entrypoint.incomplete").await?;
    nothing_differs(world).await
}
