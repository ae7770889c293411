//! Checks that a collection ends up with all replicas, spread over the zones, whenever it is created: while the cluster
//! is forming, while a dead peer is still listed (Qdrant places replicas on it), or after a repair.

use anyhow::Context;

use super::prelude::*;
use super::repairing::{Wanted, begin, end, setup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "collections-uneven",
    about: "collections created during bootstrap or a failure get all their replicas, spread over the zones",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |uneven| {
            setup(uneven);
            // The controller must not raise the replication factor of the test's collections.
            uneven
                .env
                .push(("ENTRYPOINT_REPLICATION_FACTOR", "off".into()));
            // Four tasks join at once while collections are created, and Qdrant silently drops one of two concurrent
            // membership changes (conformance.rs).
            uneven.allowed.events.push("heal.failed");
        },
        run: |world| Box::pin(run(world)),
    }],
};

const fn wanted(shards: usize, copies: usize) -> Wanted {
    Wanted { shards, copies }
}

async fn run(world: &World) -> Result<(), Failure> {
    world.step("starting two tasks and creating a collection with replication factor 3");
    world.ecs.scale(2);
    world
        .until("two voters", timing::REST, |sample| {
            let voters = sample.running().filter(|view| view.votes()).count();
            (voters == 2)
                .then_some(())
                .with_context(|| sample.describe())
        })
        .await?;
    world
        .create(&world.leader()?, "early", wanted(1, 3))
        .await?;
    let points = begin(world).await?;

    let victim = world.any(&world.ecs.running())?;
    let since = world.timeline.now();
    world
        .kill(&victim, "a collection is created right afterwards")
        .await?;
    let mut living = world.ecs.running();
    living.retain(|task| task.number != victim.number);
    // Use two replicas, so that at most one lands on the dead peer. A sole replica placed there could not be repaired.
    let through = world.any(&living)?;
    world
        .create(&through, "with-the-dead", wanted(3, 2))
        .await?;
    let fault = "a collection was created while a dead peer was listed";
    world.repaired(fault, since, world.size()).await?;

    let since = world.timeline.now();
    world.create(&world.leader()?, "late", wanted(3, 3)).await?;
    world
        .create(&world.leader()?, "one-copy", wanted(1, 1))
        .await?;
    world
        .repaired("two more collections were created", since, world.size())
        .await?;
    end(world, points).await
}
