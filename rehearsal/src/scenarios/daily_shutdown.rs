//! Proves that the only node can be stopped each day: its final backup holds all that it has ever
//! acknowledged, and the next, empty task brings it back before it serves, without waiting for silence.

use anyhow::ensure;
use planner::records::backup::BackupOrigin;

use super::lose_everything::nobody_served_less;
use super::prelude::*;
use super::repairing::{Points, Wanted, begin_with};
use super::rolling;
use crate::ecs::{agent, api};
use crate::efs::Fault;
use crate::world::backups::{self, Backup};

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "daily-shutdown",
    about: "the only task is stopped and an empty one started, again and again: nothing is lost",
    cases: &[
        Case {
            name: "",
            setup,
            run: |world| Box::pin(days(world)),
        },
        Case {
            name: "killed",
            setup: |killed| {
                setup(killed);
                killed
                    .env
                    .push(("ENTRYPOINT_BACKUP_INTERVAL", "6s".to_owned()));
                killed
                    .env
                    .push(("ENTRYPOINT_LOSS_TIMEOUT", "6s".to_owned()));
            },
            run: |world| Box::pin(killed(world)),
        },
        Case {
            name: "start-first",
            setup: |setup| overlapping(setup, agent::Mode::Ecs, api::Mode::Answers),
            run: |world| Box::pin(start_first(world)),
        },
        Case {
            name: "start-first-unprotected",
            setup: |setup| overlapping(setup, agent::Mode::Absent, api::Mode::Absent),
            run: |world| Box::pin(start_first(world)),
        },
        Case {
            name: "same-disk",
            setup: |same| {
                setup(same);
                same.allowed.events.push("requorum.*");
                // Nobody but the test waits for its end.
                same.env.push(("ENTRYPOINT_STOP_TIMEOUT", "30s".to_owned()));
            },
            run: |world| Box::pin(same_disk(world)),
        },
        Case {
            name: "store-hangs",
            setup: |hangs| {
                setup(hangs);
                hangs.breakable_store = true;
                hangs
                    .env
                    .push(("ENTRYPOINT_BACKUP_INTERVAL", "6s".to_owned()));
                hangs.env.push(("ENTRYPOINT_LOSS_TIMEOUT", "6s".to_owned()));
                hangs.allowed.events.extend(["store.*", "set.last_failed"]);
            },
            run: |world| Box::pin(store_hangs(world)),
        },
    ],
};

/// How often it is stopped, when the command does not say it.
const DAYS: usize = 3;
/// Far longer than a start takes: whoever waits for it is found out.
const SILENCE: Duration = Duration::from_secs(40);
/// From the launch of an empty task until it serves all, the end of the one before being on record.
const BACK: Duration = Duration::from_secs(20);
/// The same after silence.
const RESTORED: Duration = Duration::from_secs(60);

/// One shard in one copy, as of a service of one task.
const ONE: Wanted = Wanted {
    shards: 1,
    copies: 1,
};

fn setup(setup: &mut Setup) {
    setup.size = 1;
    setup.repairs = true;
    setup.generations = 64;
    setup.env = vec![
        // No slot begins meanwhile: what is back is of the final backup.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        ("ENTRYPOINT_LOSS_TIMEOUT", format!("{}s", SILENCE.as_secs())),
    ];
    setup.allowed.events = vec![
        // That no task is wanted, or that all is lost, a person must know.
        "alarm",
        "peer.gone",
        // ECS takes no more protection than tasks are wanted.
        "protection.*",
        "set.missed",
        // Whole files are synced: a small record that comes just then may wait for its answer.
        "store.lost",
        "set.given_up",
        "set.part_failed",
        "set.not_taken",
        "restore.*",
    ];
}

fn overlapping(overlapping: &mut Setup, agent: agent::Mode, api: api::Mode) {
    setup(overlapping);
    let allowed = overlapping.allowed.events.clone();
    let env = overlapping.env.clone();
    rolling::setup(overlapping, 100, 200);
    overlapping.at_least = 1;
    overlapping.env = env;
    overlapping.allowed.events.extend(allowed);
    (overlapping.policy.agent, overlapping.policy.api) = (agent, api);
}

async fn days(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    for day in 1..=world.times.unwrap_or(DAYS) {
        stop(world, &points).await?;
        let backup = last(world)?;
        let took = start(world, BACK).await?;
        world.step(format!(
            "day {day}: backup {} is back after {took:.1} s",
            backup.id
        ));
        points.more(world, 30).await?;
    }
    nobody_served_less(world, points).await
}

async fn killed(world: &World) -> Result<(), Failure> {
    let mut points = begin_with(world, ONE).await?;
    let then = points.acknowledged();
    let begun = newest(world)?.map(|backup| backup.id);
    let newer = || newest(world).ok()?.filter(|backup| Some(backup.id) > begun);
    // One that is finished now may have been planned before.
    let first = world.aim("a finished backup", timing::REST, newer).await?;
    let next = || newest(world).ok()?.filter(|backup| backup.id > first.id);
    world.aim("the next one", timing::REST, next).await?;
    points.more(world, 10).await?;
    points.halt().await?;
    points.fall_back(then);
    world.watcher()?.lost();
    let tasks = world.ecs.running();
    world.kill_all(&tasks, "it is killed, not asked").await?;
    let since = world.timeline.now();
    world
        .repaired_within("it was killed", since, 1, RESTORED)
        .await?;
    if newest(world)?.is_some_and(|backup| is_final(&backup)) {
        return Err(Failure::new(
            "a killed task makes no final backup",
            "it did",
        ));
    }
    points.resume();
    points.more(world, 30).await?;
    nobody_served_less(world, points).await
}

async fn start_first(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    rolling::roll_out(world, &points).await?;
    nobody_served_less(world, points).await
}

/// A container that is stopped and started again keeps its disk, whose generation has ended.
async fn same_disk(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    let task = world.leader()?;
    world.repairing.harm(&task);
    world.watcher()?.lost();
    world.fault(&[&task], "SIGTERM; its disk stays");
    world.ecs.put_down(&task);
    world
        .until("the end of its process", timing::STOP * 3, |_| {
            ensure!(!task.running(), "it runs");
            Ok(())
        })
        .await?;
    last(world)?;
    let since = world.timeline.now();
    world.ecs.bring_up(&task).await?;
    world
        .repaired_within("it was started again", since, 1, BACK)
        .await?;
    points.more(world, 30).await?;
    nobody_served_less(world, points).await
}

async fn store_hangs(world: &World) -> Result<(), Failure> {
    let mut points = begin_with(world, ONE).await?;
    let then = points.acknowledged();
    let begun = newest(world)?.map(|backup| backup.id);
    let newer = || newest(world).ok()?.filter(|backup| Some(backup.id) > begun);
    let first = world.aim("a finished backup", timing::REST, newer).await?;
    let next = || newest(world).ok()?.filter(|backup| backup.id > first.id);
    world.aim("the next one", timing::REST, next).await?;
    points.halt().await?;
    points.fall_back(then);
    world.efs.set(Fault::Hang);
    world.fault(&[], "the store hangs");
    let task = world.leader()?;
    down(world, &task).await?;
    let log = std::fs::read_to_string(&task.log).unwrap_or_default();
    if !log.contains("set.last_failed") {
        let detail = format!("{} says nothing of it", task.name());
        return Err(Failure::new(
            "a backup that does not fit is an alarm",
            detail,
        ));
    }
    world.efs.set(Fault::None);
    world.fault(&[], "the store answers again");
    start(world, RESTORED).await?;
    points.resume();
    points.more(world, 30).await?;
    nobody_served_less(world, points).await
}

/// Has the only task stopped while it is written to as fast as it takes it.
async fn stop(world: &World, points: &Points) -> Result<(), Failure> {
    let task = world.leader()?;
    let (taken, ended) = tokio::join!(points.to_the_end(&task), down(world, &task));
    ended?;
    world.step(format!("it acknowledged {taken} writes on its way out"));
    Ok(())
}

/// No task is wanted any more; it ends with 0 within its time.
async fn down(world: &World, task: &Arc<Task>) -> Result<(), Failure> {
    world.repairing.harm(task);
    world.watcher()?.lost();
    world.ecs.scale(0);
    // Drained first; protection is given back when ECS says that nobody is wanted.
    let bound = timing::DRAIN + timing::STOP + timing::REST;
    world.all_end(bound).await?;
    let exit = task.ended();
    match exit.and_then(|exit| exit.code) {
        Some(0) => Ok(()),
        _ => {
            let how = exit.map_or("has not ended".into(), |exit| exit.to_string());
            Err(Failure::new("it ends cleanly within its time", how))
        }
    }
}

/// One empty task is wanted again: everything is there within `bound`; gives how long that took.
async fn start(world: &World, bound: Duration) -> Result<f64, Failure> {
    let since = world.timeline.now();
    world.ecs.scale(1);
    world
        .repaired_within("one task was wanted again", since, 1, bound)
        .await?;
    Ok(world.timeline.now() - since)
}

/// The final backup, which is the newest and whole.
fn last(world: &World) -> Result<Backup, Failure> {
    let backup = newest(world)?.filter(is_final);
    let backup = backup.ok_or_else(|| Failure::new("there is a final backup", "there is none"))?;
    let points = backup.verify()?;
    world.step(format!("final backup {} of {points} points", backup.id));
    Ok(backup)
}

fn newest(world: &World) -> Result<Option<Backup>, Failure> {
    let mut all = backups::all(world)?;
    all.retain(|backup| backup.manifest.is_some() && !backup.tombstone);
    Ok(all.pop())
}

fn is_final(backup: &Backup) -> bool {
    let origin = backup.manifest.as_ref().map(|manifest| manifest.origin);
    origin == Some(BackupOrigin::Stop)
}
