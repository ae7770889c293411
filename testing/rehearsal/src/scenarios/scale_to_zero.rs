//! Checks scaling to zero under writes: every task exits cleanly and in time, with or without task protection and the
//! ECS API. After scaling out again, every acknowledged write is present.

use planner::alarms::AlarmName;
use planner::records::backup::BackupTrigger;

use super::lose_everything::{end_without_stale_reads, newest};
use super::prelude::*;
use super::rolling::{Points, begin, setup};
use crate::ecs::cut::Cut;
use crate::ecs::{agent, api};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "scale-to-zero",
    about: "scale to zero and back: all tasks exit cleanly, and no data is lost",
    cases: &[
        Case {
            name: "",
            tier: Tier::Full,
            setup: setup_back,
            run: |world| Box::pin(run(world, AT_ONCE)),
        },
        Case {
            name: "without-api",
            tier: Tier::Full,
            setup: |world| {
                setup_back(world);
                world.policy.api = api::Mode::Denies;
            },
            run: |world| Box::pin(run(world, AT_ONCE)),
        },
        Case {
            name: "without-protection",
            tier: Tier::Full,
            setup: |world| {
                setup_back(world);
                world.policy.agent = agent::Mode::Absent;
            },
            run: |world| Box::pin(run(world, AT_ONCE)),
        },
        Case {
            name: "staggered",
            tier: Tier::Full,
            setup: |world| {
                setup_back(world);
                world.policy.agent = agent::Mode::Absent;
                // The last replica can be on a task whose last peer has stopped without leaving Raft.
                world.allowed.events.push("generation.ended_unsaid");
            },
            run: |world| Box::pin(run(world, STAGGER)),
        },
        Case {
            name: "stack-deleted",
            tier: Tier::Full,
            setup: |world| {
                setup_back(world);
                world.breakable_network = true;
            },
            run: |world| Box::pin(stack_deleted(world)),
        },
    ],
};

/// No delay between the SIGTERMs of two tasks, so that all stop at once.
const AT_ONCE: Duration = Duration::ZERO;
/// A delay between SIGTERMs that is short enough that one task is still draining when the next is signaled.
const STAGGER: Duration = Duration::from_millis(700);

/// Time limit for all tasks to exit. Task protection expires a minute after its last renewal, and a task may use its
/// whole stop timeout.
const EXIT_TIMEOUT: Duration = timing::MINUTE
    .saturating_mul(2)
    .saturating_add(STOP.saturating_mul(2));
/// The default stop timeout of ECS. It must cover two Raft elections, because a stopping task may win the first and
/// then leave.
const STOP: Duration = Duration::from_secs(30);
/// Time limit for the restart: the loss timeout, then the bootstrap, then the restore.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(90);

fn setup_back(back: &mut Setup) {
    setup(back, 100, 200);
    back.generations = 2;
    back.policy.stop = STOP;
    back.env.extend([
        ("ENTRYPOINT_STOP_TIMEOUT", format!("{}s", STOP.as_secs())),
        // No scheduled backup runs, so restored data must come from the final backup.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
    ]);
    back.allowed.events.extend([
        "set.missed",
        // A task that has just been drained may still be listed as a peer.
        "set.last_absent",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        "restore.finished",
        "restore.waits",
    ]);
    back.allowed
        .events
        .extend(super::rolling::INTERRUPTED_BACKUP);
    // The last tasks may wait for SIGTERM without a quorum.
    back.allowed.alarms.push(AlarmName::QuorumLost);
    // None of several tasks can know that all others have stopped, so no clean shutdown is recorded.
    back.allowed
        .alarms
        .extend([AlarmName::NoTaskWanted, AlarmName::ClusterLost]);
}

async fn run(world: &World, apart: Duration) -> Result<(), Failure> {
    let points = begin_to_end_all(world).await?;
    if !apart.is_zero() {
        for left in (1..world.size()).rev() {
            world.ecs.scale(left);
            tokio::time::sleep(apart).await;
        }
    }
    world.ecs.scale(0);
    end_with_a_final_backup(world).await?;
    restore(world, points).await
}

/// Deletes the stack and creates a new one on the same store.
async fn stack_deleted(world: &World) -> Result<(), Failure> {
    let deletion = world.stack()?.deletion()?;
    let points = begin_to_end_all(world).await?;
    world.step(format!(
        "ports closed between tasks: {:?}",
        deletion.closed_ports
    ));
    let cut = Cut::ports(&world.ecs.running(), &deletion.closed_ports)?;
    world.ecs.delete_service();
    end_with_a_final_backup(world).await?;
    drop(cut);
    if !deletion.too_early.is_empty() {
        let detail = format!("{} are deleted too early", deletion.too_early.join(", "));
        return Err(Failure::new(
            "stack deletion keeps the resources that stopping tasks need",
            detail,
        ));
    }
    restore(world, points).await
}

async fn begin_to_end_all(world: &World) -> Result<Points, Failure> {
    let points = begin(world).await?;
    world.watcher()?.lost();
    for task in world.ecs.running() {
        world.repairing.harm(&task);
    }
    Ok(points)
}

async fn end_with_a_final_backup(world: &World) -> Result<(), Failure> {
    let took = world.all_end(EXIT_TIMEOUT).await?;
    for task in world.ecs.tasks() {
        let exit = task.ended();
        if exit.and_then(|exit| exit.code) != Some(0) {
            let how = exit.map_or("still running".into(), |exit| exit.to_string());
            let detail = format!("{}: {how}", task.name());
            return Err(Failure::new("every task exits cleanly", detail));
        }
    }
    world.step(format!("all tasks exited with code 0 within {took:.1} s"));
    let backup = newest(world)?;
    let origin = backup.manifest.as_ref().map(|manifest| manifest.trigger);
    if origin != Some(BackupTrigger::Final) {
        let detail = format!("the newest backup, {}, has origin {origin:?}", backup.id);
        return Err(Failure::new("a final backup exists", detail));
    }
    let held = backup.verify()?;
    world.step(format!("final backup {} holds {held} points", backup.id));
    Ok(())
}

async fn restore(world: &World, points: Points) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.ecs.scale(world.size());
    let what = "the service was scaled out again";
    world
        .repaired_within(what, since, world.size(), RESTORE_TIMEOUT)
        .await?;
    let took = world.timeline.now() - since;
    world.step(format!("all data was restored after {took:.1} s"));
    points.more(world, 30).await?;
    // A read may fail on a task whose replicas have just moved, but no read may return stale data.
    end_without_stale_reads(world, points).await
}
