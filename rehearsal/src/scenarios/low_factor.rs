//! Proves that nobody has to know about copies: a collection created without a number gets our
//! defaults, one created with too few copies gets the rest, and both outlive the death of a task
//! under load.

use super::prelude::*;
use super::repairing::{COLLECTION, USUAL, Wanted, end, kill_and_repair, setup, writing};
use crate::world::repair::NewCollection;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "low-factor",
    about: "collections that ask for nothing, or for one copy, get three, and outlive a death",
    cases: &[Case {
        name: "",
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
