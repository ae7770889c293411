//! Checks that collections with custom sharding are repaired like any other. One shard key is created on a healthy
//! cluster, one while a dead peer is listed, and one with a single replica. Every shard must end up with one replica
//! per zone and all of its points.

use super::prelude::*;
use super::repairing::{end, kill_and_repair, setup};
use crate::world::points::rest::Target;
use crate::world::points::{LIGHT, Points};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "shard-keys",
    about: "custom sharding: shard keys created at any time get one replica per zone",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |keys| {
            setup(keys);
            // With fewer tasks, a shard key's replicas might not span three zones.
            keys.at_least = 6;
        },
        run: |world| Box::pin(run(world)),
    }],
};

const COLLECTION: &str = "tenants";
/// The collection's replication factor.
const COPIES: usize = 3;
/// Number of writes between two faults.
const BETWEEN: u64 = 30;

fn key(name: &str) -> Target {
    Target {
        collection: COLLECTION.into(),
        key: Some(name.into()),
    }
}

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let since = world.timeline.now();
    let through = world.leader()?;
    world.create_custom(&through, COLLECTION, COPIES).await?;
    world.create_key(&through, &key("early"), 2, None).await?;
    let early = Points::start(world, key("early"), LIGHT).await?;
    world
        .repaired("the first shard key was created", since, world.size())
        .await?;
    early.more(world, BETWEEN).await?;

    let since = world.timeline.now();
    let victim = world.any(&world.ecs.running())?;
    world
        .kill(&victim, "a shard key is created right afterwards")
        .await?;
    let mut living = world.ecs.running();
    living.retain(|task| task.number != victim.number);
    let through = world.any(&living)?;
    world.create_key(&through, &key("late"), 2, None).await?;
    let late = Points::start(world, key("late"), LIGHT).await?;
    let fault = "a shard key was created while a dead peer was listed";
    world.repaired(fault, since, world.size()).await?;

    let since = world.timeline.now();
    let single = key("single");
    world
        .create_key(&world.leader()?, &single, 1, Some(1))
        .await?;
    let single = Points::start(world, single, LIGHT).await?;
    world
        .repaired(
            "a shard key was created with one replica",
            since,
            world.size(),
        )
        .await?;

    let victim = world.any(&world.ecs.running())?;
    kill_and_repair(
        world,
        &early,
        &victim,
        "a task died while all shard keys were being written",
    )
    .await?;
    for points in [early, late, single] {
        end(world, points).await?;
    }
    Ok(())
}
