//! Checks disaster recovery: after all tasks and disks are lost, the newest backup is restored automatically, exactly
//! once, before any client is served, and with every write acknowledged before the backup started.

use std::collections::BTreeMap;

use anyhow::Context;
use planner::alarms::AlarmName;
use planner::records::FOLDED;
use planner::records::RESTORE_PROGRESS_KEY;
use planner::records::backup::ids::BackupId;
use planner::restore::request::RestoreRequest;

use super::prelude::*;
use super::repairing::{COLLECTION, begin, setup_of_several};
use crate::direct::{Direct, Weight};
use crate::observe::ask;
use crate::world::backups::{self, Backup};
use crate::world::damage::Damage;
use crate::world::points::Points;
use crate::world::points::rest::Target;
use crate::world::restores;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "lose-everything",
    about: "all tasks die at once: the newest backup is restored automatically before any client is served",
    cases: &[
        Case {
            name: "",
            tier: Tier::Gate,
            setup,
            run: |world| Box::pin(all_die(world)),
        },
        Case {
            name: "described",
            tier: Tier::Full,
            setup: |keys| {
                setup(keys);
                // A backup may be incomplete, because a new shard key's replicas move between zones while it runs.
                keys.allowed.events.push("set.incomplete");
                // With fewer tasks, a shard key's replicas might not span three zones.
                keys.at_least = 6;
            },
            run: |world| Box::pin(described(world)),
        },
        Case {
            name: "newest-is-bad",
            tier: Tier::Full,
            setup: |bad| {
                setup(bad);
                allow_corrupt_backup(bad);
                bad.allowed
                    .events
                    .extend(["set.mended", "set.kept", "proof.failed"]);
            },
            run: |world| Box::pin(newest_is_bad(world)),
        },
        Case {
            name: "newest-lacks-a-shard",
            tier: Tier::Full,
            setup: |lacks| {
                setup(lacks);
                lacks.without_write_log();
                lacks.allowed.events.push("set.incomplete");
            },
            run: |world| Box::pin(newest_lacks_a_shard(world)),
        },
        Case {
            name: "one-is-refused",
            tier: Tier::Full,
            setup: |refused| {
                setup(refused);
                refused.without_write_log();
                // A backup may be under way when the second collection is created.
                refused.allowed.events.push("set.incomplete");
            },
            run: |world| Box::pin(one_is_refused(world)),
        },
        Case {
            name: "a-person-chooses",
            tier: Tier::Full,
            setup,
            run: |world| Box::pin(operator_chooses(world)),
        },
    ],
};

/// A second collection, in addition to [`COLLECTION`].
const TENANTS: &str = "tenants";
/// The backup interval.
const INTERVAL: Duration = Duration::from_secs(6);
/// Time limit for the alarm. It spans several backup intervals, because a backup may be missed after a failover.
const ALARM_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for disaster recovery: the loss timeout, then the bootstrap, then the restore.
pub(super) const RESTORED: Duration = Duration::from_secs(90);

pub(super) fn setup(setup: &mut Setup) {
    setup_of_several(setup);
    setup.generations = 2;
    setup.env = vec![
        (
            "ENTRYPOINT_BACKUP_INTERVAL",
            format!("{}s", INTERVAL.as_secs()),
        ),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "60s".to_owned()),
        ("ENTRYPOINT_RESTORE", "auto".to_owned()),
    ];
    let events = [
        // A busy machine can miss a scheduled backup.
        "set.missed",
        // Syncing a large file can delay a small record write past the store timeout.
        "store.lost",
        "set.given_up",
        "set.part_failed",
        "set.not_taken",
        // A client may delete a point while its shard is backed up.
        "restore.counts",
        // The loss may interrupt a backup. The scenario checks which backup is restored.
        "restore.skipped",
    ];
    setup.allowed.events.extend(events);
    allow_total_loss(setup);
}

/// Allows what every disaster recovery without a final backup reports.
pub(super) fn allow_total_loss(setup: &mut Setup) {
    setup
        .allowed
        .events
        .extend(["restore.finished", "restore.waits"]);
    // The second alarm says from when writes are missing.
    setup
        .allowed
        .alarms
        .extend([AlarmName::ClusterLost, AlarmName::BackupsNeedAttention]);
}

/// Allows what a restore reports when it finds that a backup is corrupt.
pub(super) fn allow_corrupt_backup(setup: &mut Setup) {
    setup
        .allowed
        .events
        .extend(["restore.failed", "restore.skipped", "set.not_lent"]);
    setup.allowed.alarms.push(AlarmName::VerificationFails);
}

/// Sets up one task on a real Qdrant, with on-demand backups only.
pub(super) fn quiet_setup(setup: &mut Setup) {
    (setup.size, setup.real, setup.generations) = (1, true, 2);
    setup.longest = Duration::from_secs(1800);
    setup.env = vec![("ENTRYPOINT_BACKUP_INTERVAL", "24h".to_owned())];
    setup.usual_stop_timeout();
    setup.allowed.events = vec!["set.missed", "store.lost"];
    allow_total_loss(setup);
}

/// Kills every task, and waits until the replacement tasks are serving requests.
pub(super) async fn replace_all(world: &World) -> Result<(), Failure> {
    let lost = world.ecs.running();
    let last = lost.iter().map(|task| task.number).max();
    world.kill_all(&lost, "total loss").await?;
    let ready = || {
        let sample = world.observer.latest();
        sample
            .running_after(last)
            .any(|view| view.ready())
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

/// Checks that shard keys, strict mode limits, payload indexes and aliases are restored along with the points.
async fn described(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    let (since, through) = (world.timeline.now(), world.leader()?);
    world.create_custom(&through, TENANTS, 3).await?;
    let key = Target {
        collection: TENANTS.into(),
        key: Some("first".into()),
    };
    world.create_key(&through, &key, 2, None).await?;
    let (what, tasks) = ("a shard key was created", world.size());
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
    // The backup in progress may have started before these changes, so wait for two.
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
            Err(Failure::new(
                "collection settings are restored unchanged",
                detail,
            ))
        }
    }
}

async fn newest_is_bad(world: &World) -> Result<(), Failure> {
    let (points, then) = one_more(world, begin(world).await?).await?;
    // The newest backup will be corrupted, so writes that are only in that backup may be lost.
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let bad = newest(world)?;
    bad.damage(Damage::Flip).context("corrupt a backup")?;
    world.fault(&[], format!("the packs of backup {} are corrupted", bad.id));
    let mut older = finished(world)?;
    older.retain(|backup| backup.id < bad.id);
    let from = older.pop().map(|backup| backup.id);
    let from = from.ok_or_else(|| Failure::new("an older backup exists", "none was found"))?;
    restored(world, points, since, from).await
}

/// A collection that is incomplete in the newest backup must be restored automatically from the previous one.
async fn newest_lacks_a_shard(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    // A backup needs at least one complete collection to be usable, so add a second collection.
    world
        .create(&world.leader()?, TENANTS, super::repairing::USUAL)
        .await?;
    world
        .repaired(
            "another collection was created",
            world.timeline.now(),
            world.size(),
        )
        .await?;
    let (points, then) = one_more(world, points).await?;
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let newest = newest(world)?;
    newest.leave_out_a_shard(COLLECTION)?;
    restored(world, points, since, newest.id).await
}

/// Qdrant refuses to create one of two collections. The other must be served, and an alarm must name the refused one.
async fn one_is_refused(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    // Create the second collection directly, or the harness would expect it to be restored. Put a replica on every
    // task, so that none has to be moved.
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
    let since = lose(world, &mut points, then).await?;
    let from = newest(world)?;
    from.invalidate_config(TENANTS)?;
    restored(world, points, since, from.id).await?;
    let alarmed = || {
        let sample = world.observer.latest();
        let statuses = sample.running().filter_map(|view| view.status.as_ref());
        let mut alarms = statuses.flat_map(|status| &status.alarms);
        let names = |text: &String| text.contains("left out") && text.contains(TENANTS);
        alarms.any(names).then_some(())
    };
    world
        .aim(
            "an alarm that names the skipped collection",
            ALARM_TIMEOUT,
            alarmed,
        )
        .await
}

/// When the newest manifest is unreadable, the restore must wait until an operator chooses an older backup.
async fn operator_chooses(world: &World) -> Result<(), Failure> {
    let (points, then) = one_more(world, begin(world).await?).await?;
    let older = newest(world)?.id;
    let (mut points, _) = one_more(world, points).await?;
    let since = lose(world, &mut points, then).await?;
    let newest = newest(world)?;
    newest
        .hide_manifest()
        .context("make a manifest unreadable")?;
    world.fault(
        &[],
        format!(
            "the manifest of backup {} has an unknown format version",
            newest.id
        ),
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
    let through = world
        .aim("a restore that waits for the operator", RESTORED, waits)
        .await?;
    let ask = RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        backup: Some(older),
        ..RestoreRequest::default()
    };
    restores::decide(&through, &ask).await?;
    world.step(format!("the operator chooses backup {older}"));
    restored(world, points, since, older).await
}

/// Keeps writing until a backup that starts after this call has finished. Also returns the writes acknowledged before
/// the call.
pub(super) async fn one_more(
    world: &World,
    points: Points,
) -> Result<(Points, BTreeMap<u64, u64>), Failure> {
    let then = points.acknowledged();
    let backup = super::scheduled_backups::next(world).await?;
    let held = then.len();
    world.step(format!(
        "backup {} is complete; {held} points were acknowledged before it",
        backup.id
    ));
    points.more(world, 10).await?;
    Ok((points, then))
}

/// Kills all tasks, destroys their disks, and returns the time of the loss.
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
    world.kill_all(&tasks, "total loss").await?;
    Ok(since)
}

/// Returns the finished backups, oldest first.
fn finished(world: &World) -> Result<Vec<Backup>, Failure> {
    let mut all = backups::all(world)?;
    all.retain(|backup| backup.manifest.is_some() && !backup.tombstone);
    Ok(all)
}

pub(super) fn newest(world: &World) -> Result<Backup, Failure> {
    let newest = finished(world)?.pop();
    newest.ok_or_else(|| Failure::new("a backup exists", "none was found"))
}

/// Waits for recovery from a total loss at `since`, then checks that backup `from` or a later fold of the write log
/// was restored, and that it holds every write that `points` expects.
pub(super) async fn restored(
    world: &World,
    points: Points,
    since: f64,
    from: BackupId,
) -> Result<(), Failure> {
    restored_within(world, points, since, from, world.size(), RESTORED).await
}

/// Like [`restored`], with a given task count and time limit.
pub(super) async fn restored_within(
    world: &World,
    mut points: Points,
    since: f64,
    from: BackupId,
    tasks: usize,
    bound: Duration,
) -> Result<(), Failure> {
    let what = "the new generation";
    let formed = || world.efs.formed(2).then_some(());
    world.aim(what, RESTORED, formed).await?;
    world
        .repaired_within("a total loss", since, tasks, bound)
        .await?;
    let took = world.timeline.now() - since;
    world.step(format!("restored {took:.1} s after the total loss"));
    points.resume();
    points.more(world, 30).await?;
    let formed = world.efs.all_formed();
    if formed.len() > world.setup.generations {
        let detail = format!("generations {formed:?} have formed");
        return Err(Failure::new("the cluster is restored exactly once", detail));
    }
    let restored_backup = restored_backup(world).await?;
    let is_later_fold = |backup: &Backup| {
        let controller = backup.manifest.as_ref().map(|it| &it.provenance.controller);
        backup.id > from && controller.is_some_and(|controller| controller.0 == FOLDED)
    };
    let is_restored = |id: BackupId| id.to_string() == restored_backup;
    // The store is read only for a fold, because a case may have left an invalid manifest in it.
    let is_right = is_restored(from)
        || (finished(world)?.into_iter()).any(|it| is_later_fold(&it) && is_restored(it.id));
    if !is_right {
        let detail = format!("backup {restored_backup:?} was restored, not {from}");
        return Err(Failure::new("the right backup is restored", detail));
    }
    end_without_stale_reads(world, points).await
}

/// Checks that no expected write is missing, and that no ready task ever returned stale data or a 404 for the
/// collection.
pub(super) async fn end_without_stale_reads(world: &World, points: Points) -> Result<(), Failure> {
    let tally = points.audit(world).await?;
    let absent = |complaint: &&String| complaint.contains(": 404: ");
    let absent = tally.complaints.iter().filter(absent).count();
    match (tally.stale_reads, absent) {
        (0, 0) => Ok(()),
        (stale, absent) => {
            let detail = format!(
                "{stale} reads were stale and {absent} returned 404: {:?}",
                tally.complaints
            );
            Err(Failure::new(
                "no task serves before the restore completes",
                detail,
            ))
        }
    }
}

/// Returns the id of the restored backup, from the cluster metadata.
async fn restored_backup(world: &World) -> Result<String, Failure> {
    let (client, leader) = (ask::client().context("build a client")?, world.leader()?);
    let path = format!("/cluster/metadata/keys/{RESTORE_PROGRESS_KEY}");
    let host = leader.address.to_string();
    let record = ask::qdrant(&client, &host, &path, &leader.api_key).await;
    let backup = record
        .as_ref()
        .and_then(|record| record.get("set")?.as_str());
    let none = || {
        Failure::new(
            "the cluster metadata records the restore",
            format!("{record:?}"),
        )
    };
    backup.map(str::to_owned).ok_or_else(none)
}
