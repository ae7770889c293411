//! Checks that disaster recovery works with fewer tasks than the lost cluster had, and with more.

use super::lose_everything::{self, RESTORED, lose, newest, one_more, restored_within};
use super::prelude::*;
use super::repairing::begin;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-resize",
    about: "all tasks die at once and the desired count changes: all data is restored",
    cases: &[
        Case {
            name: "fewer",
            tier: Tier::Full,
            setup: |fewer| {
                lose_everything::setup(fewer);
                // The old tasks outnumber the new desired count, so ECS may refuse a protection request.
                fewer.allowed.events.push("protection.refused");
            },
            run: |world| Box::pin(resized(world, world.size() / 2)),
        },
        Case {
            name: "more",
            tier: Tier::Full,
            setup: |more| {
                lose_everything::setup(more);
                more.at_least = 3;
                more.size = 3;
            },
            run: |world| Box::pin(resized(world, world.size() * 2)),
        },
    ],
};

async fn resized(world: &World, tasks: usize) -> Result<(), Failure> {
    let (mut points, then) = one_more(world, begin(world).await?).await?;
    world.ecs.scale(tasks);
    world.step(format!("the desired count is now {tasks}"));
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?.id;
    restored_within(world, points, since, from, tasks, RESTORED).await
}
