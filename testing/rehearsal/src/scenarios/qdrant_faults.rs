//! Scenarios in which Qdrant crashes or hangs while its entrypoint keeps running.

use anyhow::ensure;
use nix::sys::signal::Signal;
use planner::alarms::AlarmName;

use super::prelude::*;
use super::repairing::{begin, end, setup_of_several};
use crate::world::qdrants::who;

fn outage(setup: &mut Setup) {
    super::repairing::setup(setup);
    // A long period without Raft commits raises an alarm.
    setup.allowed.alarms = vec![AlarmName::QuorumLost];
    setup.allowed.events = vec!["action.failed"];
}

fn killed_setup(setup: &mut Setup) {
    outage(setup);
    setup.allowed.events.push("qdrant.exited");
}

/// Allows that the scenario kills Qdrant, which then exits on every start.
pub(super) fn allow_crash_loop(setup: &mut Setup) {
    setup.allowed.events.push("qdrant.exited");
    setup.allowed.crashes.push("exited with code 101");
    setup
        .allowed
        .alarms
        .extend([AlarmName::QdrantRestarts, AlarmName::DataCannotRun]);
}

/// Checks that a fault affecting all tasks causes no data loss. While every Qdrant fails to start, each task keeps its
/// disk and retries for longer than the loss timeout. Once the fault clears, the same cluster recovers.
pub(super) const CRASH_LOOP_EVERYWHERE: Scenario = Scenario {
    name: "crash-loop-everywhere",
    about: "every Qdrant crash-loops for a while: no data is discarded, and all recover",
    cases: &[case!("", breakable_outage, crash_loop_everywhere)],
};

/// How long every Qdrant fails to start. It exceeds the loss timeout, after which a generation may be declared lost.
const BROKEN: Duration = timing::LOSS.saturating_mul(2);

fn breakable_outage(setup: &mut Setup) {
    outage(setup);
    allow_crash_loop(setup);
    setup.breakable_qdrant = true;
}

async fn crash_loop_everywhere(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let before = who(&world.observer.latest());
    let qdrant = world.breakable()?;
    qdrant.set(true)?;
    let tasks = world.ecs.running();
    world.signal_qdrants(
        &tasks,
        Signal::SIGKILL,
        "every Qdrant is killed and fails to restart",
    );
    world.nobody_is_replaced(BROKEN).await?;
    qdrant.set(false)?;
    let since = world.timeline.now();
    world.fault(&[], "Qdrant can start again");
    world
        .repaired("every Qdrant crash-looped", since, world.size())
        .await?;
    world.same_as(&before)?;
    end(world, points).await
}

/// Checks that a task whose Qdrant cannot run on its data is repaired in place. With the controller's permission it
/// quarantines the data and rejoins empty; no point is lost and no task is replaced.
pub(super) const CRASH_LOOP_ONE: Scenario = Scenario {
    name: "crash-loop-one",
    about: "one Qdrant crash-loops on its data: the data is quarantined and the replicas are rebuilt",
    cases: &[case!("", crash_loop_one_setup, crash_loop_one)],
};

fn crash_loop_one_setup(setup: &mut Setup) {
    super::repairing::setup(setup);
    setup.breakable_qdrant = true;
    allow_crash_loop(setup);
    let more = [
        "qdrant.killed",
        "action.failed",
        "disk.set_aside",
        "heal.failed",
    ];
    setup.allowed.events.extend(more);
}

async fn crash_loop_one(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let before = who(&world.observer.latest());
    let task = ordinary(world)?;
    let since = world.timeline.now();
    world.breakable()?.poison(&task)?;
    world.signal_qdrants(
        &[Arc::clone(&task)],
        Signal::SIGKILL,
        "one Qdrant is killed and can no longer run on its data",
    );
    world
        .until("the task has a new peer id", timing::REPAIRED, |sample| {
            let now = who(sample);
            let mut ours = now.iter().filter(|(number, ..)| *number == task.number);
            ensure!(
                ours.any(|it| it.1.is_some() && !before.contains(it)),
                "{now:?}"
            );
            Ok(())
        })
        .await?;
    world
        .repaired("one Qdrant could not run on its data", since, world.size())
        .await?;
    let after = who(&world.observer.latest());
    let changed: Vec<_> = after.iter().filter(|now| !before.contains(now)).collect();
    if !matches!(changed[..], [(number, Some(_), _)] if *number == task.number) {
        let detail = format!("before {before:?}, after {after:?}");
        return Err(Failure::new(
            "only the affected task gets a new peer id",
            detail,
        ));
    }
    let quarantined = task.disk.join("storage/.entrypoint/aside");
    let kept = std::fs::read_dir(&quarantined).is_ok_and(|mut entries| entries.next().is_some());
    if !kept {
        return Err(Failure::new(
            "quarantined data is kept",
            quarantined.display().to_string(),
        ));
    }
    end(world, points).await
}

/// Checks that ECS does not replace tasks whose Qdrant is failing. When every Qdrant is killed at once (as by the OOM
/// killer) or is unresponsive for longer than the loss timeout, the container health checks keep passing and the same
/// cluster recovers from its disks.
pub(super) const BUSY_EVERYWHERE: Scenario = Scenario {
    name: "busy-everywhere",
    about: "every Qdrant is killed or frozen at once: ECS replaces no task, and all recover",
    cases: &[
        case!("killed", killed_setup, killed),
        case!("busy", outage, busy),
    ],
};

/// How long every Qdrant is unresponsive. It exceeds the loss timeout, after which a generation may be declared lost.
const BUSY: Duration = timing::LOSS.saturating_add(timing::DEAD);

async fn killed(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let before = who(&world.observer.latest());
    for round in 1..=3 {
        let why = format!("every Qdrant is killed (round {round})");
        let since = world.timeline.now();
        world.signal_qdrants(&world.ecs.running(), Signal::SIGKILL, &why);
        world.nobody_is_replaced(timing::CLAIM).await?;
        world.repaired(&why, since, world.size()).await?;
    }
    world.same_as(&before)?;
    end(world, points).await
}

async fn busy(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let before = who(&world.observer.latest());
    let tasks = world.ecs.running();
    world.signal_qdrants(&tasks, Signal::SIGSTOP, "every Qdrant freezes");
    world.nobody_is_replaced(BUSY).await?;
    let since = world.timeline.now();
    world.signal_qdrants(&tasks, Signal::SIGCONT, "every Qdrant resumes");
    world
        .repaired("every Qdrant froze", since, world.size())
        .await?;
    world.same_as(&before)?;
    end(world, points).await
}

/// Checks that a task whose Qdrant hangs permanently reports not ready and exits, without data loss.
pub(super) const QDRANT_HANGS: Scenario = Scenario {
    name: "qdrant-hangs",
    about: "one Qdrant hangs permanently: its task exits with the controller's permission",
    cases: &[case!("", hangs_setup, qdrant_hangs)],
};

/// Time limit for the task to report not ready: longer than the controller's two-minute wait for a hung Qdrant.
const UNREADY: Duration = Duration::from_secs(180);

fn hangs_setup(setup: &mut Setup) {
    setup_of_several(setup);
    let more = ["qdrant.killed", "handover.short"];
    setup.allowed.events.extend(more);
}

async fn qdrant_hangs(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let hung = ordinary(world)?;
    world.signal_qdrants(
        std::slice::from_ref(&hung),
        Signal::SIGSTOP,
        "its Qdrant hangs",
    );
    let unready = || {
        let sample = world.observer.latest();
        let status = sample
            .running()
            .find(|view| view.task == hung.number)?
            .status
            .clone()?;
        (!status.ready).then_some(status.ready_reason)
    };
    world.step(
        world
            .aim("the task to report not ready", UNREADY, unready)
            .await?,
    );
    world
        .aim("the task to exit", timing::STOP * 2, || hung.ended())
        .await?;
    let since = world.timeline.now();
    world.repaired("a Qdrant hung", since, world.size()).await?;
    end(world, points).await
}
