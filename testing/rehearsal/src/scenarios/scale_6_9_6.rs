//! Checks scaling from six tasks to nine and back. On scale-out, replicas move to the new tasks without reducing
//! redundancy. On scale-in, tasks are drained before they stop, as far as ECS allows.

use super::prelude::*;
use super::repairing::{Wanted, begin_with, end_unnoticed};
use super::rolling::{setup, setup_without_ecs_apis};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "scale-6-9-6",
    about: "scale out by half and back in: replicas spread over all tasks, and no data is lost",
    cases: &[
        Case {
            name: "",
            tier: Tier::Full,
            setup: |world| setup(world, 100, 200),
            run: |world| Box::pin(there_and_back(world)),
        },
        Case {
            name: "only-up-without-protection",
            tier: Tier::Full,
            setup: |world| setup_without_ecs_apis(world, 100, 200),
            run: |world| Box::pin(up(world)),
        },
    ],
};

async fn there_and_back(world: &World) -> Result<(), Failure> {
    let points = grown(world).await?;
    let begun = world.rolls("the service was scaled in")?;
    world.ecs.scale(world.size());
    world.rolled(begun, world.size()).await?;
    points.more(world, 30).await?;
    end_unnoticed(world, points).await
}

async fn up(world: &World) -> Result<(), Failure> {
    let points = grown(world).await?;
    end_unnoticed(world, points).await
}

async fn grown(world: &World) -> Result<super::repairing::Points, Failure> {
    // Create as many replicas as there are tasks after the scale-out, so that each new task must get one.
    let more = world.size() * 3 / 2;
    let wanted = Wanted {
        shards: more / 3,
        copies: 3,
    };
    let points = begin_with(world, wanted).await?;
    let begun = world.rolls("the service was scaled out")?;
    world.ecs.scale(more);
    world.rolled(begun, more).await?;
    Ok(points)
}
