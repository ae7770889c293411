//! Checks that users need not set a replication factor: a collection without one gets the entrypoint's default, one
//! with too few replicas gets more, and both survive the loss of a task under load.

use super::prelude::*;
use super::repairing::{COLLECTION, USUAL, Wanted, end, kill_and_repair, setup, writing};
use crate::world::repair::NewCollection;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "low-factor",
    about: "collections created with the default or one replica get three, and survive the loss of a task",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup,
        run: |world| Box::pin(run(world)),
    }],
};

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let since = world.timeline.now();
    let through = world.leader()?;
    let asking = |asked| NewCollection {
        asked,
        wanted: USUAL,
    };
    world.create(&through, COLLECTION, asking(None)).await?;
    let single = Wanted { copies: 1, ..USUAL };
    world
        .create(&through, "single", asking(Some(single)))
        .await?;
    let points = writing(world, "two collections were created", since).await?;
    let victim = ordinary(world)?;
    kill_and_repair(world, &points, &victim, "a task died").await?;
    end(world, points).await
}
