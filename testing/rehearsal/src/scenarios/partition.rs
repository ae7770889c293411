//! Checks that a partitioned minority is removed and its replicas are rebuilt. When it returns, it is fenced within a
//! time limit, quarantines its data and rejoins. The tasks are also frozen, so that they return with a stale view of
//! the cluster.

use super::prelude::*;
use super::repairing::{begin, end, followers, setup_of_several};
use crate::ecs::cut::Cut;
use crate::ecs::task::Pause;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "partition",
    about: "two members are partitioned until they are removed: they rejoin as new peers",
    cases: &[
        Case {
            name: "followers",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(run(world, false)),
        },
        Case {
            name: "with-the-leader",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(run(world, true)),
        },
    ],
};

/// How long a removed member may still accept writes after it resumes.
const FENCING_TIMEOUT: Duration = Duration::from_secs(2);

fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.breakable_network = true;

    setup.allowed.events.extend(super::returns::EVENTS);
    setup.allowed.alarms.extend(super::returns::ALARMS);
}

async fn run(world: &World, leader: bool) -> Result<(), Failure> {
    let points = begin(world).await?;
    let first = match leader {
        true => world.leader()?,
        false => world.any(&followers(world, &[])?)?,
    };
    let mut others = followers(world, &[&first])?;
    others.retain(|task| task.zone != first.zone);
    let cut = [first.clone(), world.any(&others)?];
    let since = world.timeline.now();
    let network = Cut::off(&cut, &world.network)?;
    for task in &cut {
        world.repairing.harm(task);
        task.pause(Pause::Whole);
    }
    world.fault(
        &cut.iter().collect::<Vec<_>>(),
        "partitioned from all other tasks",
    );
    let left = world.size() - cut.len();
    world
        .repaired("two tasks were partitioned", since, left)
        .await?;
    points.more(world, 30).await?;
    let peers: Vec<_> = cut.iter().map(|task| peer_of(world, task)).collect();

    let since = world.timeline.now();
    world.fault(&cut.iter().collect::<Vec<_>>(), "the partition heals");
    drop(network);
    for task in &cut {
        world.repairing.harm(task);
        task.resume();
    }
    points.until_deaf(world, &cut, FENCING_TIMEOUT).await?;
    world
        .repaired("the partitioned tasks returned", since, world.size())
        .await?;
    for (task, before) in cut.iter().zip(peers) {
        let after = peer_of(world, task);
        if !task.running() || after.is_none() || after == before {
            let detail = format!("{}: before {before:?}, after {after:?}", task.name());
            return Err(Failure::new("a removed task joins as a new peer", detail));
        }
    }
    end(world, points).await
}

fn peer_of(world: &World, task: &Task) -> Option<u64> {
    let story = world.observer.story();
    story.tasks.get(&task.number).and_then(|task| task.peer_id)
}
