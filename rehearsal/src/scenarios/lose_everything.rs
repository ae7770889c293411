//! Proves that the newest backup comes back by itself when every task and every disk is gone: exactly
//! once, before anybody is served, and with all that was acknowledged before it was planned.

use std::collections::BTreeMap;

use anyhow::Context;
use entrypoint::backup::restore_request::Ask;
use planner::records::RESTORE_KEY;
use planner::records::backup::ids::BackupId;

use super::prelude::*;
use super::repairing::{COLLECTION, begin, setup_of_several};
use crate::direct::{Direct, Weight};
use crate::observe::ask;
use crate::world::backups::{self, Backup};
use crate::world::points::Points;
use crate::world::points::rest::Target;
use crate::world::restores;

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "lose-everything",
    about: "all tasks die at once: the newest backup comes back by itself before anybody is served",
    cases: &[
        Case {
            name: "",
            setup,
            run: |world| Box::pin(all_die(world)),
        },
        Case {
            name: "described",
            setup: |keys| {
                setup(keys);
                // Copies of a new key move to their zones while backups are made.
                keys.allowed.events.push("set.incomplete");
                // With fewer, a key has no three zones.
                keys.at_least = 6;
            },
            run: |world| Box::pin(described(world)),
        },
        Case {
            name: "newest-is-bad",
            setup: |bad| {
                setup(bad);
                bad.archives();
                bad.allowed.events.push("restore.*");
            },
            run: |world| Box::pin(newest_is_bad(world, Backup::spoil)),
        },
        Case {
            name: "newest-packs-are-bad",
            setup: |bad| {
                setup(bad);
                bad.allowed.events.extend([
                    "restore.*",
                    "set.not_lent",
                    "set.mended",
                    "proof.failed",
                ]);
            },
            run: |world| Box::pin(newest_is_bad(world, Backup::spoil_packs)),
        },
        Case {
            name: "newest-lacks-a-shard",
            setup: |lacks| {
                setup(lacks);
                lacks.allowed.events.push("set.incomplete");
            },
            run: |world| Box::pin(newest_lacks_a_shard(world)),
        },
        Case {
            name: "one-is-refused",
            setup: |refused| {
                setup(refused);
                // A backup may be under way when the second collection is created.
                let events = ["restore.*", "set.incomplete"];
                refused.allowed.events.extend(events);
            },
            run: |world| Box::pin(one_is_refused(world)),
        },
        Case {
            name: "a-person-chooses",
            setup: |choice| {
                setup(choice);
                choice.allowed.events.push("restore.*");
            },
            run: |world| Box::pin(a_person_chooses(world)),
        },
    ],
};

/// Beside the usual collection.
const TENANTS: &str = "tenants";
/// From one backup to the next.
const EVERY: Duration = Duration::from_secs(6);
/// A backup comes within so many slots: one may be missed when its controller has just changed.
const PATIENCE: Duration = Duration::from_secs(60);
/// Silence is counted first, then a cluster is formed, and only then is anything restored.
pub(super) const RESTORED: Duration = Duration::from_secs(90);

pub(super) fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.generations = 2;
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", EVERY.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "60s".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
    ];
    let events = [
        // A machine that is busy sees slots begin too late, and says so.
        "set.missed",
        // Whole files are synced: a small record that comes just then may wait for its answer.
        "store.lost",
        "set.given_up",
        "set.part_failed",
        "set.not_taken",
        // The cluster is lost, which a person must know.
        "alarm",
        "restore.finished",
        "restore.waits",
        // The loss may come in the middle of a backup. Which one is restored is looked at.
        "restore.skipped",
    ];
    setup.allowed.events.extend(events);
}

/// One task on the real Qdrant that makes backups only when it is asked.
pub(super) fn quiet_setup(setup: &mut Setup) {
    (setup.size, setup.real, setup.generations) = (1, true, 2);
    setup.longest = Duration::from_secs(1800);
    setup.env = vec![
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned()),
        ("ENTRYPOINT_STOP_TIMEOUT", "120s".to_owned()),
    ];
    setup.allowed.events = vec![
        "set.missed",
        "store.*",
        "alarm",
        "restore.finished",
        "restore.waits",
    ];
}

/// Kills every task, and waits until their replacements serve.
pub(super) async fn replace_all(world: &World) -> Result<(), Failure> {
    let lost = world.ecs.running();
    let last = lost.iter().map(|task| task.number).max();
    world.kill_all(&lost, "everything is lost").await?;
    let ready = || {
        let sample = world.observer.latest();
        sample
            .running()
            .any(|view| Some(view.task) > last && view.ready())
            .then_some(())
    };
    let collections = world.times.unwrap_or(20) as u32;
    world
        .aim(
            "the restore",
            RESTORED + timing::LOSS * collections / 2,
            ready,
        )
        .await?;
    world.rest(world.size()).await.map(drop)
}

async fn all_die(world: &World) -> Result<(), Failure> {
    let (mut points, then) = one_more(world, begin(world).await?).await?;
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?.id;
    restored(world, points, since, from).await
}

/// Beside points: a second collection with a user's own shard key and limits, payload indexes, and aliases.
async fn described(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let (since, through) = (world.timeline.now(), world.leader()?);
    world.create_custom(&through, TENANTS, 3).await?;
    let key = Target {
        collection: TENANTS.into(),
        key: Some("first".into()),
    };
    world.create_key(&through, &key, 2, None).await?;
    let (what, tasks) = ("a key was created", world.size());
    world.repaired(what, since, tasks).await?;
    for (collection, field, alias) in [
        (TENANTS, "city", "people"),
        (COLLECTION, "colour", "things"),
    ] {
        world.index(collection, field).await?;
        world.alias(collection, alias).await?;
    }
    world.limit(TENANTS).await?;
    let before = world.described().await?;
    // The backup that is under way may have been planned before.
    let (points, _) = one_more(world, points).await?;
    let (mut points, then) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?.id;
    restored(world, points, since, from).await?;
    let after = world.described().await?;
    match after == before {
        true => Ok(()),
        false => {
            let detail = format!("before: {before}; after: {after}");
            Err(Failure::new("collections are what they were", detail))
        }
    }
}

async fn newest_is_bad(
    world: &World,
    spoil: fn(&Backup) -> anyhow::Result<()>,
) -> Result<(), Failure> {
    let (points, then) = one_more(world, begin(world).await?).await?;
    // Of what the newest holds more than the one before it nothing is promised.
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let bad = newest(world)?;
    spoil(&bad).context("spoil a backup")?;
    world.fault(&[], format!("a byte of backup {} is another one", bad.id));
    let mut older = finished(world)?;
    older.retain(|backup| backup.id < bad.id);
    let from = older.pop().map(|backup| backup.id);
    let from = from.ok_or_else(|| Failure::new("there is an older backup", "there is none"))?;
    restored(world, points, since, from).await
}

/// The collection comes from the backup before, and nobody is asked.
async fn newest_lacks_a_shard(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    // A backup in which nothing is complete is none.
    world
        .create(&world.leader()?, TENANTS, super::repairing::USUAL)
        .await?;
    world
        .repaired("another collection", world.timeline.now(), world.size())
        .await?;
    let (points, then) = one_more(world, points).await?;
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let newest = newest(world)?;
    newest.leave_out_a_shard(COLLECTION)?;
    restored(world, points, since, newest.id).await
}

/// The new Qdrants take one collection only: it is served, and an alarm names the other.
async fn one_is_refused(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    // Not through the world, which would expect it back; with a copy on every task, so that none is moved.
    let host = world.leader()?.address.to_string();
    let weight = Weight {
        dimensions: 4,
        payload: 0,
    };
    let direct = Direct::new()?;
    direct
        .create(&host, TENANTS, weight, 1, world.size())
        .await?;
    let (points, _) = one_more(world, points).await?;
    let (mut points, then) = one_more(world, points).await?;
    world.ecs.change("QDRANT__STORAGE__MAX_COLLECTIONS", "1");
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?;
    restored(world, points, since, from.id).await?;
    let told = || {
        let sample = world.observer.latest();
        let statuses = sample.running().filter_map(|view| view.status.as_ref());
        let mut alarms = statuses.flat_map(|status| &status.alarms);
        let names = |text: &String| text.contains("left out") && text.contains(TENANTS);
        alarms.any(names).then_some(())
    };
    world
        .aim("an alarm that names what is left out", PATIENCE, told)
        .await
}

/// Nobody takes it by itself that the newest backup lacks what an earlier one has; a person does.
async fn a_person_chooses(world: &World) -> Result<(), Failure> {
    let (points, then) = one_more(world, begin(world).await?).await?;
    let older = newest(world)?.id;
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let newest = newest(world)?;
    newest.hide_manifest().context("spoil a manifest")?;
    world.fault(
        &[],
        format!("the manifest of backup {} is from the future", newest.id),
    );
    let waits = || {
        let sample = world.observer.latest();
        let mut views = sample.running();
        let view = views.find(|view| {
            let status = view.status.as_ref();
            status.is_some_and(|status| status.restore.contains(&newest.id.to_string()))
        })?;
        world.ecs.task(&view.id)
    };
    let through = world.aim("a restore that waits", RESTORED, waits).await?;
    let ask = Ask {
        owner: "rehearsal".to_owned(),
        backup: Some(older),
        ..Ask::default()
    };
    restores::decide(&through, &ask).await?;
    world.step(format!("a person chooses backup {older}"));
    restored(world, points, since, older).await
}

/// Writes on until a backup is finished that was planned after now; gives what was acknowledged now.
pub(super) async fn one_more(
    world: &World,
    points: Points,
) -> Result<(Points, BTreeMap<u64, u64>), Failure> {
    let then = points.acknowledged();
    let backup = super::scheduled_backups::next(world).await?;
    let held = then.len();
    world.step(format!(
        "backup {} is complete; {held} points were there before",
        backup.id
    ));
    points.more(world, 10).await?;
    Ok((points, then))
}

/// Every task dies with its disk; gives when.
pub(super) async fn lose(
    world: &World,
    points: &mut Points,
    then: BTreeMap<u64, u64>,
) -> Result<f64, Failure> {
    points.halt().await?;
    points.fall_back(then);
    let since = world.timeline.now();
    let tasks = world.ecs.running();
    world.watcher()?.lost();
    world.kill_all(&tasks, "everything is lost").await?;
    Ok(since)
}

/// The finished backups, the oldest first.
fn finished(world: &World) -> Result<Vec<Backup>, Failure> {
    let mut all = backups::all(world)?;
    all.retain(|backup| backup.manifest.is_some() && !backup.tombstone);
    Ok(all)
}

pub(super) fn newest(world: &World) -> Result<Backup, Failure> {
    let newest = finished(world)?.pop();
    newest.ok_or_else(|| Failure::new("there is a backup", "there is none"))
}

/// Waits until the cluster is whole again after everything was lost at `since`, and reads what must be
/// there: the backup `from`, and no less than what `points` were promised.
pub(super) async fn restored(
    world: &World,
    points: Points,
    since: f64,
    from: BackupId,
) -> Result<(), Failure> {
    restored_within(world, points, since, from, world.size(), RESTORED).await
}

/// The same with so many tasks, and so much time.
pub(super) async fn restored_within(
    world: &World,
    mut points: Points,
    since: f64,
    from: BackupId,
    tasks: usize,
    bound: Duration,
) -> Result<(), Failure> {
    let from = from.to_string();
    let what = "the generation that is restored into";
    let formed = || world.efs.formed(2).then_some(());
    world.aim(what, RESTORED, formed).await?;
    world
        .repaired_within("everything was lost", since, tasks, bound)
        .await?;
    let took = world.timeline.now() - since;
    world.step(format!("restored {took:.1} s after everything was lost"));
    points.resume();
    points.more(world, 30).await?;
    let formed = world.efs.all_formed();
    if formed.len() > world.setup.generations {
        let detail = format!("{formed:?} are formed");
        return Err(Failure::new("it is restored once", detail));
    }
    let taken = taken(world).await?;
    if taken != from {
        let detail = format!("backup {taken:?} was restored, not {from}");
        return Err(Failure::new("the right backup is restored", detail));
    }
    nobody_served_less(world, points).await
}

/// Nothing that was promised is missing, and through every task that called itself ready, all the time, nobody has
/// read less, or found no collection at all.
pub(super) async fn nobody_served_less(world: &World, points: Points) -> Result<(), Failure> {
    let tally = points.audit(world).await?;
    let absent = |complaint: &&String| complaint.contains("404");
    let absent = tally.complaints.iter().filter(absent).count();
    match (tally.stale_reads, absent) {
        (0, 0) => Ok(()),
        (stale, absent) => {
            let detail = format!(
                "{stale} reads found less, {absent} nothing: {:?}",
                tally.complaints
            );
            Err(Failure::new("nobody serves before it is restored", detail))
        }
    }
}

/// The backup that was restored, as the cluster's own record says.
async fn taken(world: &World) -> Result<String, Failure> {
    let (client, leader) = (ask::client().context("build a client")?, world.leader()?);
    let path = format!("/cluster/metadata/keys/{RESTORE_KEY}");
    let host = leader.address.to_string();
    let record = ask::qdrant(&client, &host, &path, &leader.api_key).await;
    let backup = record
        .as_ref()
        .and_then(|record| record.get("set")?.as_str());
    let none = || Failure::new("the restore is on record", format!("{record:?}"));
    backup.map(str::to_owned).ok_or_else(none)
}
