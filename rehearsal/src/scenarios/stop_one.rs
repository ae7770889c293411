//! Proves the hand-over: a task that is asked to stop leaves the cluster before it ends. Its copies
//! are made elsewhere at once, nobody waits for the gone time-out, and no read fails.

use super::prelude::*;
use super::repairing::{Wanted, begin, begin_with, end, end_unnoticed, setup};

/// See the head of this file.
pub const SCENARIO: Scenario = Scenario {
    name: "stop-one",
    about: "SIGTERM to one task under load: it leaves Raft before it ends",
    cases: &[
        Case {
            name: "follower",
            setup: calm,
            run: |world| Box::pin(run(world, ordinary)),
        },
        Case {
            name: "leader",
            setup: calm,
            run: |world| Box::pin(run(world, World::leader)),
        },
        Case {
            name: "only-copy",
            setup: |only| {
                calm(only);
                (only.size, only.least) = (4, 1);
                only.policy.stop = Duration::from_secs(60);
                only.env = vec![
                    ("ENTRYPOINT_COPIES", "off".into()),
                    ("ENTRYPOINT_STOP_TIMEOUT", "60s".into()),
                ];
            },
            run: |world| Box::pin(only_copy(world)),
        },
    ],
};

/// Nobody dies here, so nobody may be found dead.
fn calm(calm: &mut Setup) {
    setup(calm);
    calm.allowed.events.clear();
}

async fn run(
    world: &World,
    choose: fn(&World) -> Result<Arc<Task>, Failure>,
) -> Result<(), Failure> {
    let points = begin(world).await?;
    let task = choose(world)?;
    let since = world.timeline.now();
    world.stop(&task, "it has to leave first");
    let ended = || task.ended();
    let exit = world
        .aim("the end of the task", timing::STOP * 2, ended)
        .await?;
    if exit.code != Some(0) {
        return Err(Failure::new("a clean exit", exit.to_string()));
    }
    let log = std::fs::read_to_string(&task.log).unwrap_or_default();
    let Some(done) = log.lines().find(|line| line.contains("\"handover.done\"")) else {
        let last = log.lines().rev().find(|line| line.contains("handover"));
        let detail = last.unwrap_or("its log says nothing of it");
        return Err(Failure::new("the others take over", detail));
    };
    world.step(format!(
        "it ended {:.2} s after it was asked to: {done}",
        world.timeline.now() - since
    ));
    world
        .repaired("a task was stopped", since, world.size())
        .await?;
    points.more(world, 30).await?;
    end_unnoticed(world, points).await
}

/// Each task has a shard that no other has.
async fn only_copy(world: &World) -> Result<(), Failure> {
    let points = begin_with(
        world,
        Wanted {
            shards: 4,
            copies: 1,
        },
    )
    .await?;
    let (task, since) = (ordinary(world)?, world.timeline.now());
    world.stop(&task, "it has to move its shard first");
    world
        .aim("the end of the task", world.setup.policy.stop, || {
            task.ended()
        })
        .await?;
    world
        .repaired("a task was stopped", since, world.size())
        .await?;
    end(world, points).await
}
