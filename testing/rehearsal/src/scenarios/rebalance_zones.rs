//! Checks Availability Zone rebalancing. After a zone outage all tasks run in the other zones. When the zone returns,
//! ECS starts tasks there and stops others until the zones are even, and the replicas follow.

use anyhow::ensure;

use super::prelude::*;
use super::repairing::end;
use super::rolling::{begin, setup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "rebalance-zones",
    about: "ECS rebalances its tasks after a zone outage, and the replicas follow",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |world| {
            setup(world, 100, 117);
            world.policy.rebalancing = true;
            world.at_least = 6;
        },
        run: |world| Box::pin(run(world)),
    }],
};

async fn run(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let away = world.leader()?.zone.clone();
    world.ecs.shut_zones([away.as_str()]);
    let mut tasks = world.ecs.running();
    tasks.retain(|task| task.zone == away);
    let since = world.timeline.now();
    world.kill_all(&tasks, "its zone is lost").await?;
    world
        .repaired("a zone was lost", since, world.size())
        .await?;
    points.more(world, 100).await?;

    let begun = world.rolls("the zones were rebalanced")?;
    world.ecs.open_all_zones();
    let bound = timing::ROLL * u32::try_from(tasks.len() + 1).unwrap_or(u32::MAX);
    world
        .until("the zone has as many tasks as before", bound, |_| {
            let mut running = world.ecs.running();
            running.retain(|task| task.zone == away && task.stopping().is_none());
            ensure!(
                running.len() >= tasks.len(),
                "{} tasks in zone {away}",
                running.len()
            );
            Ok(())
        })
        .await?;
    world.rolled(begun, world.size()).await?;
    end(world, points).await
}
