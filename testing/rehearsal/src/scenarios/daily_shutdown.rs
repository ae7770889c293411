//! Checks that a single-node service can be stopped every day. The final backup holds every acknowledged write, and the
//! next empty task restores it before serving, without waiting for the loss timeout.

use anyhow::ensure;
use planner::alarms::AlarmName;
use planner::records::backup::BackupTrigger;

use super::lose_everything::end_without_stale_reads;
use super::prelude::*;
use super::repairing::{Points, Wanted, begin_with};
use super::{rolling, scheduled_backups};
use crate::ecs::{agent, api};
use crate::efs::Fault;
use crate::world::backups::{self, Backup};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "daily-shutdown",
    about: "a single task is repeatedly stopped and replaced by an empty one: no data is lost",
    cases: &[
        Case {
            name: "",
            tier: Tier::Gate,
            setup,
            run: |world| Box::pin(days(world)),
        },
        Case {
            name: "killed",
            tier: Tier::Full,
            setup: |killed| {
                setup(killed);
                allow_unclean_end(killed);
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
            name: "dry-run",
            tier: Tier::Full,
            setup: |dry_run| {
                setup(dry_run);
                dry_run.env.extend([
                    ("ENTRYPOINT_REPAIR", "dry-run".to_owned()),
                    // Verification reads only from 20 s after a backup.
                    ("ENTRYPOINT_BACKUP_INTERVAL", "40s".to_owned()),
                    ("ENTRYPOINT_BACKUP_VERIFY", "1s".to_owned()),
                ]);
            },
            run: |world| Box::pin(dry_run(world)),
        },
        Case {
            name: "start-first",
            tier: Tier::Full,
            setup: |setup| overlapping(setup, agent::Mode::Ecs, api::Mode::Answers),
            run: |world| Box::pin(start_first(world)),
        },
        Case {
            name: "start-first-unprotected",
            tier: Tier::Full,
            setup: |setup| overlapping(setup, agent::Mode::Absent, api::Mode::Absent),
            run: |world| Box::pin(start_first(world)),
        },
        Case {
            name: "same-disk",
            tier: Tier::Full,
            setup: |same| {
                setup(same);

                // No ECS stop timeout applies here, so the task can have more time to shut down.
                same.env.push(("ENTRYPOINT_STOP_TIMEOUT", "30s".to_owned()));

                // The final backup ended the cluster, so the task forms the next one from its own data.
                let events = ["requorum.claimed", "requorum.formed"];
                same.allowed.events.extend(events);
            },
            run: |world| Box::pin(same_disk(world)),
        },
        Case {
            name: "store-hangs",
            tier: Tier::Full,
            setup: |hangs| {
                setup(hangs);
                hangs.breakable_store = true;
                hangs
                    .env
                    .push(("ENTRYPOINT_BACKUP_INTERVAL", "6s".to_owned()));
                hangs.env.push(("ENTRYPOINT_LOSS_TIMEOUT", "6s".to_owned()));
                allow_unclean_end(hangs);
                let events = ["store.unchecked", "set.last_failed", "log.waits"];
                hangs.allowed.events.extend(events);
            },
            run: |world| Box::pin(store_hangs(world)),
        },
    ],
};

/// Number of shutdowns, unless `--times` is given.
const DAYS: usize = 3;
/// The loss timeout. It is much longer than [`CLEAN_RESTORE_TIMEOUT`], so a task that waits for it fails the test.
const LOSS_TIMEOUT: Duration = Duration::from_secs(40);
/// Time limit from the launch of an empty task until it serves all data, after a clean shutdown.
const CLEAN_RESTORE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit from the launch of an empty task until it serves all data, after an unclean shutdown.
const UNCLEAN_RESTORE_TIMEOUT: Duration = Duration::from_secs(60);

/// One shard with one replica, as in a single-task service.
const ONE: Wanted = Wanted {
    shards: 1,
    copies: 1,
};

fn setup(setup: &mut Setup) {
    setup.size = 1;
    setup.repairs = true;
    setup.generations = 64;
    setup.env = vec![
        // No scheduled backup runs, so restored data must come from the final backup.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
        (
            "ENTRYPOINT_LOSS_TIMEOUT",
            format!("{}s", LOSS_TIMEOUT.as_secs()),
        ),
    ];
    setup.allowed.events = vec![
        "peer.gone",
        // ECS refuses to protect more tasks than the desired count.
        "protection.refused",
        "set.missed",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        "set.given_up",
        "set.part_failed",
        "set.not_taken",
        "restore.finished",
        "restore.waits",
    ];
    setup.allowed.alarms = vec![AlarmName::NoTaskWanted];
}

/// Without a final backup the cluster is lost, and a scheduled backup may be left unfinished.
fn allow_unclean_end(setup: &mut Setup) {
    super::lose_everything::allow_total_loss(setup);
    setup
        .allowed
        .events
        .extend(["restore.skipped", "restore.counts"]);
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
        let backup = final_backup(world)?;
        let took = start(world, CLEAN_RESTORE_TIMEOUT).await?;
        world.step(format!(
            "day {day}: backup {} restored after {took:.1} s",
            backup.id
        ));
        points.more(world, 30).await?;
        if let Some(alarm) = loss_alarm(world) {
            return Err(Failure::new("a final backup loses no write", alarm));
        }
    }
    end_without_stale_reads(world, points).await
}

/// The alarm that says from when writes are missing, if it is raised.
fn loss_alarm(world: &World) -> Option<String> {
    let sample = world.observer.latest();
    let statuses = sample.running().filter_map(|view| view.status.as_ref());
    let mut alarms = statuses.flat_map(|status| &status.alarms);
    alarms.find(|text| text.contains("writes since")).cloned()
}

async fn killed(world: &World) -> Result<(), Failure> {
    let mut points = begin_with(world, ONE).await?;
    let then = points.acknowledged();
    let begun = newest(world)?.map(|backup| backup.id);
    let newer = || newest(world).ok()?.filter(|backup| Some(backup.id) > begun);
    // The next backup to finish may have started before those writes, so wait for two.
    let first = world.aim("a finished backup", timing::REST, newer).await?;
    let next = || newest(world).ok()?.filter(|backup| backup.id > first.id);
    world.aim("the next backup", timing::REST, next).await?;
    points.more(world, 10).await?;
    points.halt().await?;
    points.fall_back(then);
    world.watcher()?.lost();
    let tasks = world.ecs.running();
    world.kill_all(&tasks, "no graceful shutdown").await?;
    let since = world.timeline.now();
    world
        .repaired_within("the task was killed", since, 1, UNCLEAN_RESTORE_TIMEOUT)
        .await?;
    if newest(world)?.is_some_and(|backup| is_final(&backup)) {
        return Err(Failure::new(
            "a killed task makes no final backup",
            "a final backup exists",
        ));
    }
    points.resume();
    points.more(world, 30).await?;
    let alarm = || loss_alarm(world);
    let text = world
        .aim("an alarm about the loss", timing::REST, alarm)
        .await?;
    // The next start is from a final backup, but no operator has acknowledged the loss.
    stop(world, &points).await?;
    start(world, CLEAN_RESTORE_TIMEOUT).await?;
    let same = || loss_alarm(world).filter(|again| *again == text);
    world.aim("the same alarm", timing::REST, same).await?;
    end_without_stale_reads(world, points).await
}

/// A dry run of the repairs does not stop scheduled, requested or final backups, or their verification.
async fn dry_run(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    scheduled_backups::next(world).await?;
    let token = backups::ask(&*world.leader()?, None).await?;
    scheduled_backups::requested_backup(world, &token).await?;
    let verified = || {
        let is_verified = |backup: &Backup| backup.verifications().is_ok_and(|all| !all.is_empty());
        backups::all(world).ok()?.into_iter().find(is_verified)
    };
    let timeout = scheduled_backups::BACKUP_TIMEOUT;
    world.aim("a verified backup", timeout, verified).await?;
    points.audit(world).await?;
    shut_down(world, &world.leader()?).await?;
    final_backup(world).map(drop)
}

async fn start_first(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    rolling::roll_out(world, &points).await?;
    end_without_stale_reads(world, points).await
}

/// A restarted container keeps its disk, which holds data of a generation that has ended.
async fn same_disk(world: &World) -> Result<(), Failure> {
    let points = begin_with(world, ONE).await?;
    let task = world.leader()?;
    world.repairing.harm(&task);
    world.watcher()?.lost();
    world.fault(&[&task], "SIGTERM; its disk is kept");
    world.ecs.put_down(&task);
    world
        .until("the process has exited", timing::STOP * 3, |_| {
            ensure!(!task.running(), "it is still running");
            Ok(())
        })
        .await?;
    final_backup(world)?;
    let since = world.timeline.now();
    world.ecs.bring_up(&task).await?;
    world
        .repaired_within("the task was restarted", since, 1, CLEAN_RESTORE_TIMEOUT)
        .await?;
    points.more(world, 30).await?;
    end_without_stale_reads(world, points).await
}

async fn store_hangs(world: &World) -> Result<(), Failure> {
    let mut points = begin_with(world, ONE).await?;
    let then = points.acknowledged();
    let begun = newest(world)?.map(|backup| backup.id);
    let newer = || newest(world).ok()?.filter(|backup| Some(backup.id) > begun);
    let first = world.aim("a finished backup", timing::REST, newer).await?;
    let next = || newest(world).ok()?.filter(|backup| backup.id > first.id);
    world.aim("the next backup", timing::REST, next).await?;
    points.halt().await?;
    points.fall_back(then);
    world.efs.set(Fault::Hang);
    world.fault(&[], "the store hangs");
    let task = world.leader()?;
    shut_down(world, &task).await?;
    let log = std::fs::read_to_string(&task.log).unwrap_or_default();
    if !log.contains("set.last_failed") {
        let detail = format!("{} did not log set.last_failed", task.name());
        return Err(Failure::new("a failed final backup is logged", detail));
    }
    world.efs.set(Fault::None);
    world.fault(&[], "the store recovers");
    start(world, UNCLEAN_RESTORE_TIMEOUT).await?;
    points.resume();
    points.more(world, 30).await?;
    end_without_stale_reads(world, points).await
}

/// Stops the only task while a client writes to it at full speed.
async fn stop(world: &World, points: &Points) -> Result<(), Failure> {
    let task = world.leader()?;
    let (taken, ended) = tokio::join!(points.to_the_end(&task), shut_down(world, &task));
    ended?;
    world.step(format!(
        "the task acknowledged {taken} writes while shutting down"
    ));
    Ok(())
}

/// Scales to zero and checks that the task exits with code 0 in time.
async fn shut_down(world: &World, task: &Arc<Task>) -> Result<(), Failure> {
    world.repairing.harm(task);
    world.watcher()?.lost();
    world.ecs.scale(0);
    // The task drains first, and releases its scale-in protection once ECS reports a desired count of zero.
    let bound = timing::DRAIN + timing::STOP + timing::REST;
    world.all_end(bound).await?;
    let exit = task.ended();
    match exit.and_then(|exit| exit.code) {
        Some(0) => Ok(()),
        _ => {
            let how = exit.map_or("still running".into(), |exit| exit.to_string());
            Err(Failure::new("the task exits cleanly and in time", how))
        }
    }
}

/// Scales to one task and waits up to `bound` for the restore. Returns the seconds it took.
async fn start(world: &World, bound: Duration) -> Result<f64, Failure> {
    let since = world.timeline.now();
    world.ecs.scale(1);
    world
        .repaired_within("the service was scaled to one task", since, 1, bound)
        .await?;
    Ok(world.timeline.now() - since)
}

/// Checks that the newest backup is a final backup and is intact, and returns it.
fn final_backup(world: &World) -> Result<Backup, Failure> {
    let backup = newest(world)?.filter(is_final);
    let backup = backup.ok_or_else(|| Failure::new("a final backup exists", "none was found"))?;
    let points = backup.verify()?;
    world.step(format!("final backup {} holds {points} points", backup.id));
    Ok(backup)
}

fn newest(world: &World) -> Result<Option<Backup>, Failure> {
    let mut all = backups::all(world)?;
    all.retain(|backup| backup.manifest.is_some() && !backup.tombstone);
    Ok(all.pop())
}

fn is_final(backup: &Backup) -> bool {
    let origin = backup.manifest.as_ref().map(|manifest| manifest.trigger);
    origin == Some(BackupTrigger::Final)
}
