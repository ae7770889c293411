//! Checks that a drain loses no replica of a collection whose replication factor is 1.

use planner::repair::action::RepairReason;

use super::prelude::*;
use super::repairing::{COLLECTION, Points, Wanted, end};
use super::rolling::roll_out;
use crate::direct::Direct;
use crate::world::points::rest::Target;
use crate::world::points::{LIGHT, Load};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "drains",
    about: "a drain keeps the replicas that a user added, and moves no only replica to a stopping task",
    cases: &[
        case!("added-replicas", setup, added_replicas),
        case!("target-stops", slow_transfers, target_stops),
    ],
};

/// Enough for a real Qdrant to stream one shard of four for several seconds.
const MANY_POINTS: usize = 160_000;

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 134);
    (setup.size, setup.at_least, setup.least) = (3, 3, 1);
    setup
        .env
        .push(("ENTRYPOINT_REPLICATION_FACTOR", "off".into()));
}

fn slow_transfers(slow: &mut Setup) {
    setup(slow);
    (slow.size, slow.at_least) = (4, 4);
    // The stopped task has to hand over its own shard.
    slow.policy.stop = Duration::from_secs(60);
    slow.env.extend([
        ("ENTRYPOINT_STOP_TIMEOUT", "60s".into()),
        ("STANDIN_TRANSFER_MS", "4000".into()),
        (
            "QDRANT__STORAGE__SHARD_TRANSFER_METHOD",
            "stream_records".into(),
        ),
    ]);
}

async fn added_replicas(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (leader, since) = (world.leader()?, world.timeline.now());
    let key = Target {
        collection: COLLECTION.into(),
        key: Some("replicated".into()),
    };
    let (shards, copies) = (2, 3);
    world.create_custom(&leader, COLLECTION, 1).await?;
    world
        .create_key(&leader, &key, shards, Some(copies))
        .await?;
    world.repairing.want(COLLECTION, Wanted { shards, copies });
    let points = Points::start(world, key, LIGHT).await?;
    world
        .repaired("the shard key was created", since, world.size())
        .await?;
    roll_out(world, &points).await?;
    let (host, path) = (
        world.leader()?.address.to_string(),
        format!("/collections/{COLLECTION}"),
    );
    let info = Direct::new()?.get(&host, &path).await?;
    match info.pointer("/config/params/replication_factor") {
        Some(factor) if factor == 1 => end(world, points).await,
        factor => Err(Failure::new(
            "the replication factor stays 1",
            format!("it is {factor:?}"),
        )),
    }
}

/// The service shrinks by two tasks, so that the drain is still needed after its target has stopped.
async fn target_stops(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (shards, since) = (world.size(), world.timeline.now());
    world
        .create(&world.leader()?, COLLECTION, Wanted { shards, copies: 1 })
        .await?;
    let first = if world.standin {
        LIGHT.first
    } else {
        MANY_POINTS
    };
    let points = Points::start(world, COLLECTION, Load { first, ..LIGHT }).await?;
    world
        .repaired("the collection was created", since, world.size())
        .await?;

    let (remaining, since) = (world.size() - 2, world.timeline.now());
    world.ecs.scale(remaining);
    let target = world.transfer_target().await?;
    world.stop(&target, "it is the target of a move");
    let reason = RepairReason::TargetStopping.to_string();
    let has_aborted = |task: &Arc<Task>| {
        std::fs::read_to_string(&task.log).is_ok_and(|log| log.contains(&reason))
    };
    let aborted = || world.ecs.tasks().iter().any(has_aborted).then_some(());
    world
        .aim("the abort of the move", timing::REST, aborted)
        .await?;
    world
        .repaired_within(
            "a move's target stopped",
            since,
            remaining,
            timing::ROLL * 2,
        )
        .await?;
    end(world, points).await
}
