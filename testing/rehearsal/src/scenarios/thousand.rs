//! Checks that tasks can be replaced indefinitely. `--times` tasks are stopped or killed in turn, and all replicas are
//! rebuilt each time. The store, the peer list and the memory of a long-lived task must not grow.

use std::path::PathBuf;

use anyhow::ensure;
use planner::records::backup::layout;
use planner::records::write_log;

use super::prelude::*;
use super::repairing::{Points, begin, end, setup};
use crate::ecs::process;
use crate::observe::sample::Sample;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "thousand",
    about: "many replacements in a row (--times): no data is lost, and store and memory do not grow",
    cases: &[Case {
        name: "",
        tier: Tier::Full,
        setup: |world| {
            setup(world);
            // On a busy machine, one of hundreds of handovers may exceed the ten-second stop timeout. The missing
            // replicas must still be repaired.
            let events = ["heal.failed", "handover.short"];
            world.allowed.events.extend(events);
            world.longest = Duration::from_secs(6 * 3600);
            // Other scenarios test failure detection, so keep the dead timeout short here.
            world.env.push(("ENTRYPOINT_DEAD_TIMEOUT", "1s".into()));
        },
        run: |world| Box::pin(run(world)),
    }],
};

/// Default number of replacements: about two minutes' worth.
const TIMES: usize = 12;
/// Every third victim is killed. The others are stopped gracefully, as ECS does.
const KILL_EVERY: usize = 3;
/// The controller checks for stale records twice per loss timeout, and removes a killed task's record after four loss
/// timeouts.
const CLEANUP_TIMEOUT: Duration = timing::LOSS.saturating_mul(7);
/// Allowed memory growth of a task over any number of replacements, in KiB.
const MAX_GROWTH_KIB: u64 = 24 * 1024;

async fn run(world: &World) -> Result<(), Failure> {
    let times = world.times.unwrap_or(TIMES);
    let points = begin(world).await?;
    let witness = ordinary(world)?;
    let memory = || {
        witness
            .process()
            .and_then(|own| process::resident_kib(own.pid))
    };
    // The leader writes `peers.json` after a few seconds. Wait for it, so that it does not count as growth.
    let listed = || {
        world
            .efs
            .records()
            .join("peers.json")
            .exists()
            .then_some(())
    };
    world.aim("peers.json", timing::REPAIRED, listed).await?;
    let files = membership_files(world).len();
    // Take the memory baseline after a warm-up of a quarter of the replacements.
    let mut first = None;
    for time in 1..=times {
        let mut others = world.ecs.running();
        others.retain(|task| task.number != witness.number);
        let victim = world.any(&others)?;
        replace(world, &points, &victim, time, times).await?;
        if time == times.div_ceil(4) {
            first = memory();
        }
    }
    // Records of dead tasks remain for a while, but must eventually be removed.
    let few = |_: &Sample| {
        let now = membership_files(world);
        ensure!(now.len() <= files, "it had {files} files, and has {now:?}");
        Ok(())
    };
    world
        .until("the store to shrink again", CLEANUP_TIMEOUT * 2, few)
        .await?;
    if let Some((before, after)) = first.zip(memory()) {
        world.step(format!(
            "t{}: {before} KiB, later {after} KiB",
            witness.number
        ));
        if after > before + MAX_GROWTH_KIB {
            let detail = format!("t{}: from {before} to {after} KiB", witness.number);
            return Err(Failure::new("memory does not grow", detail));
        }
    }
    end(world, points).await
}

/// Backups and the write log grow with the writes, until their retention deletes them.
fn membership_files(world: &World) -> Vec<PathBuf> {
    let mut files = world.efs.files();
    let of_data = [
        layout::BACKUPS_FOLDER,
        write_log::FOLDER,
        store::restic::FOLDER,
    ];
    files.retain(|file| !of_data.iter().any(|folder| file.starts_with(folder)));
    files
}

async fn replace(
    world: &World,
    points: &Points,
    victim: &Arc<Task>,
    time: usize,
    times: usize,
) -> Result<(), Failure> {
    let why = format!("replacement {time} of {times}");
    let since = world.timeline.now();
    match time.is_multiple_of(KILL_EVERY) {
        true => world.kill(victim, &why).await?,
        false => {
            world.stop(victim, &why);
            let over = || victim.ended().map(drop);
            world
                .aim("the task to exit", timing::STOP * 2, over)
                .await?;
        }
    }
    world.repaired(&why, since, world.size()).await?;
    points.more(world, 10).await
}
