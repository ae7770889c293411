//! Scenarios in which tasks are stopped, or restarted on their disks.

use std::time::Instant;

use anyhow::Context;
use futures::future::join_all;

use super::prelude::*;
use super::repairing::{COLLECTION, Wanted, begin, begin_with, end, end_unnoticed, setup};
use crate::world::points::rest::Rest;
use crate::world::points::{LIGHT, Load, Points};

/// Checks that a cluster whose processes all died restarts from its disks, with the same generation and the same peers.
pub(super) const ALL_RESTART: Scenario = Scenario {
    name: "all-restart",
    about: "every process is killed and the disks are kept: the same cluster comes back",
    cases: &[case!("", |_| (), all_restart)],
};

async fn all_restart(world: &World) -> Result<(), Failure> {
    world.ecs.scale(world.size());
    let before = world.rest(world.size()).await?;
    let tasks = world.ecs.running();
    world.fault(&tasks.iter().collect::<Vec<_>>(), "every process is killed");
    for task in &tasks {
        world.ecs.take_down(task);
    }
    for task in &tasks {
        world.ecs.bring_up(task).await?;
    }
    let after = world.rest(world.size()).await?;
    let identities = |sample: &crate::observe::sample::Sample| {
        let pairs = sample.running().map(|view| {
            (
                view.task,
                view.raft.as_ref().map(|raft| raft.peer_id),
                view.formed.clone(),
            )
        });
        pairs.collect::<Vec<_>>()
    };
    if identities(&before) == identities(&after) {
        return Ok(());
    }
    let detail = format!(
        "before {:?}, after {:?}",
        identities(&before),
        identities(&after)
    );
    Err(Failure::new("the same cluster comes back", detail))
}

/// Checks graceful shutdown: after SIGTERM under write load, every task shuts Qdrant down and exits with code 0 within
/// the stop timeout.
pub(super) const STOP_ALL: Scenario = Scenario {
    name: "stop-all",
    about: "SIGTERM to all tasks under write load: all exit cleanly within the stop timeout",
    cases: &[case!("", unprotected, stop_all)],
};

/// Disables task protection, because the scenario tests the shutdown and not whether ECS may request it.
fn unprotected(setup: &mut Setup) {
    setup.env.push(("ENTRYPOINT_PROTECTION", "off".into()));
}

async fn stop_all(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let tasks = world.ecs.running();
    let (rest, leader) = (Rest::new().context("build a client")?, world.leader()?);
    let created = rest.create(&leader, COLLECTION, None, 1).await;
    created.context("create the collection")?;
    let load = Load {
        writers: 1,
        ..LIGHT
    };
    let points = Points::start(world, COLLECTION, load).await?;
    let writers = join_all(tasks.iter().map(|task| points.to_the_end(task)));
    let stop = async {
        points.more(world, 50).await?;
        stop_cleanly(world, &tasks).await
    };
    let (written, ()) = tokio::try_join!(async { Ok(writers.await) }, stop)?;
    world.step(format!(
        "all tasks exited with code 0; they acknowledged {written:?} writes"
    ));
    Ok(())
}

async fn stop_cleanly(world: &World, tasks: &[Arc<Task>]) -> Result<(), Failure> {
    let asked = Instant::now();
    world.ecs.scale(0);
    for task in tasks {
        let ended = || task.ended();
        let exit = world
            .aim("every task to exit", timing::STOP * 2, ended)
            .await?;
        let took = exit.at.saturating_duration_since(asked);
        if exit.code != Some(0) || took >= timing::STOP {
            let detail = format!("{}: {exit} after {:.2} s", task.name(), took.as_secs_f64());
            return Err(Failure::new(
                "tasks exit cleanly within the stop timeout",
                detail,
            ));
        }
        let log = std::fs::read_to_string(&task.log).unwrap_or_default();
        if !world.standin && !log.to_lowercase().contains(" shutdown") {
            let detail = format!("{}: Qdrant's own log has no shutdown line", task.name());
            return Err(Failure::new("Qdrant shuts down gracefully", detail));
        }
    }
    Ok(())
}

/// Checks the handover: a task that gets SIGTERM leaves the cluster before it exits. Its replicas are rebuilt without
/// waiting for the dead timeout, and no read fails.
pub(super) const STOP_ONE: Scenario = Scenario {
    name: "stop-one",
    about: "SIGTERM to one task under load: it leaves Raft before it exits",
    cases: &[
        case!("follower", no_warnings, stop_one, ordinary),
        case!("leader", no_warnings, stop_one, World::leader),
        case!("only-copy", only_copy_setup, only_copy),
    ],
};

/// No task dies abruptly here, so none may be reported as dead.
fn no_warnings(strict: &mut Setup) {
    setup(strict);
    strict.allowed.events.clear();
}

async fn stop_one(world: &World, choose: Choose) -> Result<(), Failure> {
    let points = begin(world).await?;
    let task = choose(world)?;
    let since = world.timeline.now();
    world.stop(&task, "it must leave the cluster first");
    let ended = || task.ended();
    let exit = world
        .aim("the task to exit", timing::STOP * 2, ended)
        .await?;
    if exit.code != Some(0) {
        return Err(Failure::new("a clean exit", exit.to_string()));
    }
    let log = std::fs::read_to_string(&task.log).unwrap_or_default();
    let Some(done) = log.lines().find(|line| line.contains("\"handover.done\"")) else {
        let last = log.lines().rev().find(|line| line.contains("handover"));
        let detail = last.unwrap_or("the log does not mention a handover");
        return Err(Failure::new("the handover completes", detail));
    };
    world.step(format!(
        "the task exited {:.2} s after SIGTERM: {done}",
        world.timeline.now() - since
    ));
    world
        .repaired("a task was stopped", since, world.size())
        .await?;
    points.more(world, 30).await?;
    end_unnoticed(world, points).await
}

fn only_copy_setup(only: &mut Setup) {
    no_warnings(only);
    (only.size, only.least) = (4, 1);
    only.policy.stop = Duration::from_secs(60);
    only.env = vec![
        ("ENTRYPOINT_REPLICATION_FACTOR", "off".into()),
        ("ENTRYPOINT_STOP_TIMEOUT", "60s".into()),
    ];
}

/// Stops a task that holds the only replica of a shard.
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
        .aim("the task to exit", world.setup.policy.stop, || task.ended())
        .await?;
    world
        .repaired("a task was stopped", since, world.size())
        .await?;
    end(world, points).await
}
