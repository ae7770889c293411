//! Checks that a 401 response counts as a live peer: new tasks with a different API key wait, report why, and never
//! bootstrap. With the correct key they join.

use planner::alarms::AlarmName;

use super::prelude::*;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "key-rotated",
    about: "new tasks have a different API key: they wait, report why, and do not bootstrap",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |setup| {
            setup.at_least = 3;
            setup.allowed.events = vec!["peer.gone"];
            setup.allowed.alarms = vec![AlarmName::NodeUnreadable];
            setup.allowed.blocked = vec!["key", "401", "403"];
        },
        run: |world| Box::pin(run(world)),
    }],
};

async fn run(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let dead = ordinary(world)?;
    world.ecs.change("QDRANT__SERVICE__API_KEY", "rotated-key");
    world.fault(&[], "new tasks get a different API key");
    world
        .kill(&dead, "its replacement has a different key")
        .await?;
    let newcomer = world
        .aim("the replacement", timing::REST, || {
            world.ecs.running().into_iter().last()
        })
        .await?;
    let key = newcomer.number;
    no_task_bootstraps(world, 1).await?;
    let sample = world.observer.latest();
    let view = sample.running().last().filter(|view| view.task >= key);
    let words = view
        .and_then(|view| view.status.as_ref())
        .map(|status| format!("{} {}", status.reason, status.alarms.join(" ")).to_lowercase());
    let reports_cause =
        words.is_some_and(|words| ["key", "401", "403"].iter().any(|w| words.contains(w)));
    if !reports_cause {
        return Err(Failure::new(
            "a waiting task reports the cause",
            sample.describe(),
        ));
    }
    world
        .ecs
        .change("QDRANT__SERVICE__API_KEY", crate::world::API_KEY);
    world.fault(&[], "new tasks get the right key again");
    for task in world
        .ecs
        .running()
        .iter()
        .filter(|task| task.api_key != crate::world::API_KEY)
    {
        world.kill(task, "it has the wrong key").await?;
    }
    world.rest(world.size()).await.map(|_| ())
}
