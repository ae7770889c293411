//! Scenarios in which Qdrant crashes or hangs while its entrypoint keeps running.

use anyhow::ensure;
use nix::sys::signal::Signal;

use super::prelude::*;
use super::repairing::{begin, end, setup_of_several};
use crate::world::qdrants::who;

fn outage(setup: &mut Setup) {
    super::repairing::setup(setup);
    // That nothing commits for so long is worth an alarm.
    setup.allowed.events = vec!["alarm", "qdrant.*", "action.failed"];
}

/// Proves that a common cause cannot throw disks away: when no Qdrant of the service starts any
/// more, every task keeps its data and tries again, for longer than the loss time-out, and all come
/// back as they were once the cause is gone.
pub(super) const CRASH_LOOP_EVERYWHERE: Scenario = Scenario {
    name: "crash-loop-everywhere",
    about: "every Qdrant ends and none starts for a while: no disk is thrown away, all come back",
    cases: &[case!("", breakable_outage, crash_loop_everywhere)],
};

/// Longer than the time after which a generation may be taken for lost.
const BROKEN: Duration = timing::LOSS.saturating_mul(2);

fn breakable_outage(setup: &mut Setup) {
    outage(setup);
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
        "every Qdrant ends, and none starts",
    );
    world.nobody_is_replaced(BROKEN).await?;
    qdrant.set(false)?;
    let since = world.timeline.now();
    world.fault(&[], "Qdrant starts again");
    world
        .repaired("no Qdrant started", since, world.size())
        .await?;
    world.same_as(&before)?;
    end(world, points).await
}

/// Proves that one task whose Qdrant cannot run with what its disk holds is repaired in place: by the
/// controller's permission its data is quarantined, it begins anew, and every copy is back, without
/// a point lost and without a task replaced.
pub(super) const CRASH_LOOP_ONE: Scenario = Scenario {
    name: "crash-loop-one",
    about: "one Qdrant ends again and again on its disk: the data is quarantined by permission, all copies return",
    cases: &[case!("", crash_loop_one_setup, crash_loop_one)],
};

fn crash_loop_one_setup(setup: &mut Setup) {
    super::repairing::setup(setup);
    setup.breakable_qdrant = true;
    let more = [
        "alarm",
        "qdrant.*",
        "action.failed",
        "disk.set_aside",
        "heal.refused",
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
        "one Qdrant ends, and cannot run with its disk any more",
    );
    world
        .until("the task is another peer", timing::REPAIRED, |sample| {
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
        .repaired(
            "one Qdrant could not run with its disk",
            since,
            world.size(),
        )
        .await?;
    let after = who(&world.observer.latest());
    let changed: Vec<_> = after.iter().filter(|now| !before.contains(now)).collect();
    if !matches!(changed[..], [(number, Some(_), _)] if *number == task.number) {
        let detail = format!("before {before:?}, after {after:?}");
        return Err(Failure::new(
            "the same task is another peer, and all others are as they were",
            detail,
        ));
    }
    let quarantined = task.disk.join("storage/.entrypoint/aside");
    let kept = std::fs::read_dir(&quarantined).is_ok_and(|mut entries| entries.next().is_some());
    if !kept {
        return Err(Failure::new(
            "what was quarantined is kept",
            quarantined.display().to_string(),
        ));
    }
    end(world, points).await
}

/// Proves that a Qdrant in trouble is no reason to kill its task: all killed at once as by the
/// out-of-memory killer, or all too busy to answer for longer than the loss time-out, every
/// container health check stays green, and the same cluster comes back on its disks.
pub(super) const BUSY_EVERYWHERE: Scenario = Scenario {
    name: "busy-everywhere",
    about: "all Qdrants are killed at once, or stand still: ECS kills nobody, all come back",
    cases: &[case!("killed", outage, killed), case!("busy", outage, busy)],
};

/// Longer than the time after which a generation may be taken for lost.
const BUSY: Duration = timing::LOSS.saturating_add(timing::DEAD);

async fn killed(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let before = who(&world.observer.latest());
    for round in 1..=3 {
        let why = format!("every Qdrant is killed, time {round}");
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
    world.signal_qdrants(&tasks, Signal::SIGSTOP, "every Qdrant stands still");
    world.nobody_is_replaced(BUSY).await?;
    let since = world.timeline.now();
    world.signal_qdrants(&tasks, Signal::SIGCONT, "every Qdrant goes on");
    world
        .repaired("all Qdrants stood still", since, world.size())
        .await?;
    world.same_as(&before)?;
    end(world, points).await
}

/// Proves that a task whose Qdrant hangs for good says that it is not ready, ends by itself, and takes nothing with it.
pub(super) const QDRANT_HANGS: Scenario = Scenario {
    name: "qdrant-hangs",
    about: "one Qdrant hangs for good: its task ends by the controller's permission",
    cases: &[case!("", hangs_setup, qdrant_hangs)],
};

/// The controller's patience is two minutes.
const UNREADY: Duration = Duration::from_secs(180);

fn hangs_setup(setup: &mut Setup) {
    setup_of_several(setup);
    let more = ["alarm", "qdrant.*", "handover.short"];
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
    world.step(world.aim("it is not ready", UNREADY, unready).await?);
    world
        .aim("its end", timing::STOP * 2, || hung.ended())
        .await?;
    let since = world.timeline.now();
    world.repaired("a Qdrant hung", since, world.size()).await?;
    end(world, points).await
}
