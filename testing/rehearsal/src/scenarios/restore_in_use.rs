//! Checks restores under an [`Application`]: it never finds its collection missing, and loses no write that it should
//! keep.

mod snapshots;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::Range;

use anyhow::{Context, ensure};
use planner::alarms::AlarmName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout;
use planner::records::{RestoreJob, RestoreJobState};
use planner::restore::request::RestoreRequest;
use serde_json::json;

use self::snapshots::{dashboard, download};
use super::lose_everything::{RESTORED, newest, quiet_setup};
use super::prelude::*;
use super::rescue::command;
use super::restore_beside::{at_work, ended, finished, get};
use super::write_log;
use crate::direct::{Direct, Weight};
use crate::world::backups::made;
use crate::world::points::application::Application;
use crate::world::{backups, restores};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "restore-in-use",
    about: "an application writes, and creates what it misses, during each kind of restore",
    cases: &[
        case!("deleted", setup, deleted),
        case!("replace", frequent_backups, replace, false),
        case!("keep-name", frequent_backups, replace, true),
        case!("cancelled", cancelling, cancelled),
        case!("total-loss", setup, total_loss),
        case!("chosen", waiting, chosen),
        case!("unindexed", one_real_task, unindexed),
        case!("strict-put-back", one_real_task, strict_put_back),
        case!("expiry", frequent_backups, expiry),
        case!("dashboard", six_real_tasks, dashboard),
        case!("download", six_real_tasks, download),
    ],
};

const NAME: &str = "notes";
const ALIAS: &str = "live";
pub(super) const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};
const IN_BACKUP: Range<u64> = 0..100;
const AFTER_BACKUP: Range<u64> = 100..150;

fn setup(setup: &mut Setup) {
    quiet_setup(setup);
    (setup.size, setup.real) = (3, false);
    setup
        .env
        .push(("ENTRYPOINT_BACKUP_VERIFY", "off".to_owned()));
    setup
        .allowed
        .events
        .extend(["restore.done", "restore.replaced"]);
}

fn cancelling(cancelling: &mut Setup) {
    setup(cancelling);
    cancelling
        .allowed
        .events
        .extend(["restore.undone", "steward.paused"]);
}

fn waiting(waiting: &mut Setup) {
    setup(waiting);
    waiting.env.push(("ENTRYPOINT_RESTORE", "wait".to_owned()));
    waiting.allowed.alarms.push(AlarmName::RestoreWaits);
    waiting.allowed.blocked = vec!["see the alarm"];
}

fn one_real_task(one: &mut Setup) {
    setup(one);
    (one.size, one.real) = (1, true);
}

fn frequent_backups(frequent: &mut Setup) {
    setup(frequent);
    let interval = ("ENTRYPOINT_BACKUP_INTERVAL", "10s".to_owned());
    frequent.env.push(interval);
}

fn six_real_tasks(six: &mut Setup) {
    setup(six);
    (six.size, six.real) = (6, true);
    six.patch = Some("cluster-snapshots");
}

fn expect(what: &'static str, holds: bool, seen: impl Debug) -> Result<(), Failure> {
    match holds {
        true => Ok(()),
        false => Err(Failure::new(what, format!("{seen:?}"))),
    }
}

/// Creates the collection and its alias, backs it up, and writes more points.
async fn begin(world: &World) -> Result<(Direct, String), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, NAME, WEIGHT, 2, 3).await?;
    world.alias(NAME, ALIAS).await?;
    let write = |ids| direct.upsert(&host, NAME, ids, WEIGHT, "wait=true");
    write(IN_BACKUP).await?;
    made(world).await?;
    write(AFTER_BACKUP).await?;
    Ok((direct, host))
}

fn request(replace_existing: bool, keep_name: bool) -> RestoreRequest {
    RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        collection: Some(NAME.into()),
        replace_existing,
        keep_name: (replace_existing && !keep_name).then_some(false),
        ..RestoreRequest::default()
    }
}

/// Requests a restore, and waits until every task knows it.
async fn ask(world: &World, request: &RestoreRequest) -> Result<RestoreJob, Failure> {
    let job = restores::ask(&*world.leader()?, request).await?;
    restores::until_known_everywhere(world, &job).await?;
    Ok(job)
}

/// The ids that the alias leads to, which must be `expected` and otherwise only the application's.
async fn restored_ids(world: &World, expected: Range<u64>) -> Result<BTreeSet<u64>, Failure> {
    let host = world.leader()?.address.to_string();
    let ids = Direct::new()?.ids(&host, ALIAS).await?;
    let own = ids.range(..AFTER_BACKUP.end).copied();
    expect("the right points are restored", own.eq(expected), &ids)?;
    Ok(ids)
}

async fn has_its_own_name(world: &World) -> Result<(), Failure> {
    let listed = get(world, "/collections").await?;
    let all = listed.get("collections").and_then(|all| all.as_array());
    let is_listed = all.is_some_and(|all| all.contains(&json!({"name": NAME})));
    expect("the collection has its own name", is_listed, listed)
}

fn never_missed(application: &Application) -> Result<(), Failure> {
    let misses = application.misses.get();
    expect("no client gets a 404", misses == 0, misses)
}

fn lost_nothing(application: &Application, kept: &BTreeSet<u64>) -> Result<(), Failure> {
    let lost = &*application.acknowledged.borrow() - kept;
    expect("no acknowledged write is lost", lost.is_empty(), lost)
}

fn undo_backup(world: &World) -> Result<BackupId, Failure> {
    let manifests = backups::all(world)?
        .into_iter()
        .filter_map(|it| it.manifest);
    let mut undo = manifests.filter(|it| it.requester.iter().any(|by| by.is_restore()));
    Ok(undo.next_back().context("there is no undo backup")?.backup)
}

/// Restores the undo backup under another name, and returns its ids.
async fn former_ids(world: &World) -> Result<BTreeSet<u64>, Failure> {
    let beside = RestoreRequest {
        backup: Some(undo_backup(world)?),
        new_name: Some("former".into()),
        ..request(false, false)
    };
    finished(world, &ask(world, &beside).await?).await?;
    let host = world.leader()?.address.to_string();
    let ids = Direct::new()?.ids(&host, "former").await?;
    let own = ids.range(..AFTER_BACKUP.end).copied();
    expect(
        "the restore can be undone",
        own.eq(0..AFTER_BACKUP.end),
        &ids,
    )?;
    Ok(ids)
}

/// A deleted collection comes back with the writes that only the write log has.
async fn deleted(world: &World) -> Result<(), Failure> {
    let (direct, host) = begin(world).await?;
    write_log::pass(write_log::WINDOW).await;
    let path = format!("/collections/{NAME}");
    direct.delete(&host, &path).await?;
    let job = ask(world, &request(false, false)).await?;
    let application = Application::new(NAME)?;
    application.during(world, finished(world, &job)).await?;
    never_missed(&application)?;
    has_its_own_name(world).await?;
    lost_nothing(
        &application,
        &restored_ids(world, 0..AFTER_BACKUP.end).await?,
    )
}

async fn replace(world: &World, keep_name: bool) -> Result<(), Failure> {
    begin(world).await?;
    let application = Application::new(NAME)?;
    let all = backups::all(world)?.into_iter();
    let mut manual = all.filter_map(|it| it.manifest.filter(|it| it.requester.is_some()));
    let replacing = RestoreRequest {
        backup: Some(manual.next_back().context("no manual backup")?.backup),
        ..request(true, keep_name)
    };
    let restore = async { finished(world, &ask(world, &replacing).await?).await };
    application.during(world, restore).await?;
    never_missed(&application)?;
    let kept = &restored_ids(world, IN_BACKUP).await? | &former_ids(world).await?;
    if keep_name {
        has_its_own_name(world).await?;
        lost_nothing(&application, &kept)?;
    }

    let undo = undo_backup(world)?;
    // Until the next scheduled backup is complete, a recovery may need the undo backup.
    command(&*world.leader()?, &["backup", "delete", &undo.to_string()]).await?;
    let is_gone = || {
        let all = backups::all(world).ok()?;
        let mut left = all.iter().filter(|it| it.manifest.is_some());
        left.all(|it| it.id != undo).then_some(())
    };
    world.aim("its deletion", timing::REPAIRED, is_gone).await
}

/// Of three manual backups with an expiry, the one that is neither pinned nor extended is deleted.
async fn expiry(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    let (leader, mut ids) = (world.leader()?, Vec::new());
    for _ in 0..3 {
        ids.push(made(world).await?.id.to_string());
    }
    let [pinned, extended, expired] = &ids[..] else {
        return expect("three backups are made", false, &ids);
    };
    command(&leader, &["backup", "pin", pinned, "--reason", "kept"]).await?;
    command(&leader, &["backup", "expire", extended, "--in", "1h"]).await?;
    for backup in [pinned, expired] {
        command(&leader, &["backup", "expire", backup, "--in", "1s"]).await?;
    }
    let shown = command(&leader, &["backup", "show", extended]).await?;
    let is_shown = shown.contains("expires") && shown.contains(NAME) && shown.contains(" 150 ");
    expect(
        "`backup show` has the expiry and the points",
        is_shown,
        shown,
    )?;
    let manifests = || -> Option<Vec<_>> {
        let all = backups::all(world).ok()?.into_iter();
        let all = all.filter(|it| it.manifest.is_some() && !it.tombstone);
        Some(all.map(|it| it.id.to_string()).collect())
    };
    let is_gone = || manifests().filter(|left| !left.contains(expired));
    let left = world.aim("its deletion", RESTORED, is_gone).await?;
    let are_kept = left.contains(pinned) && left.contains(extended);
    expect("the other backups are kept", are_kept, left)
}

/// The operator pauses and cancels after the collection has given up its name. The undo backup brings it back.
async fn cancelled(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    let application = Application::new(NAME)?;
    let restore = async {
        let job = ask(world, &request(true, true)).await?;
        let controller = at_work(world, &["Creating", "Placing", "Loading", "Comparing"]).await?;
        restores::call_off(&controller, "rehearsal").await?;
        command(
            &controller,
            &["pause", "--reason", "a mistake", "--for", "1h"],
        )
        .await?;
        let state = ended(world, &job).await?.state;
        command(&controller, &["resume"]).await?;
        let way_back = format!("{NAME} is back, from undo backup {}", undo_backup(world)?);
        let is_told = matches!(&state, RestoreJobState::Failed(why) if why.contains(&way_back));
        expect("the failure names the undo backup", is_told, state)
    };
    application.during(world, restore).await?;
    never_missed(&application)?;
    has_its_own_name(world).await?;
    let host = world.leader()?.address.to_string();
    let ids = Direct::new()?.ids(&host, ALIAS).await?;
    let missing: Vec<_> = IN_BACKUP
        .chain(AFTER_BACKUP)
        .filter(|id| !ids.contains(id))
        .collect();
    expect("the former points are back", missing.is_empty(), missing)?;
    lost_nothing(&application, &ids)
}

/// The application uses the alias, which disaster recovery creates last.
async fn total_loss(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    // Only then must the write log have the points that the backup lacks.
    tokio::time::sleep(write_log::WINDOW).await;
    let application = Application::new(ALIAS)?;
    world.kill_all(&world.ecs.running(), "total loss").await?;
    let is_lost = || {
        let sample = world.observer.latest();
        sample.running().all(|view| !view.ready()).then_some(())
    };
    world.aim("the loss is seen", RESTORED, is_lost).await?;
    let is_ready = || {
        let sample = world.observer.latest();
        sample.running().any(|view| view.ready()).then_some(())
    };
    let recovery = world.aim("the end of the recovery", RESTORED, is_ready);
    application.during(world, recovery).await?;
    never_missed(&application)?;
    lost_nothing(
        &application,
        &restored_ids(world, 0..AFTER_BACKUP.end).await?,
    )
}

/// After a total loss, the tasks wait until the operator chooses the older of two backups.
async fn chosen(world: &World) -> Result<(), Failure> {
    begin(world).await?;
    let older = newest(world)?.id.to_string();
    made(world).await?;
    world.kill_all(&world.ecs.running(), "total loss").await?;
    let waits = || {
        let sample = world.observer.latest();
        let view = sample.running().find(|view| {
            let mut alarms = view.status.iter().flat_map(|status| &status.alarms);
            alarms.any(|alarm| alarm.contains("=wait"))
        })?;
        world.ecs.task(&view.id)
    };
    let task = world.aim("the alarm", RESTORED, waits).await?;
    command(&task, &["restore", "--backup", &older, "--dry-run"]).await?;
    command(&task, &["restore", "--backup", &older, "--wait"]).await?;
    world.rest(world.size()).await?;
    restored_ids(world, IN_BACKUP).await.map(drop)
}

/// Each limit of strict mode is below the number of points that a page of the restore has otherwise.
async fn strict_put_back(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let leader = world.leader()?;
    let (direct, host) = (Direct::new()?, leader.address.to_string());
    direct.create(&host, NAME, WEIGHT, 1, 1).await?;
    (direct.upsert(&host, NAME, 0..1100, WEIGHT, "wait=true")).await?;
    let strict = json!({"strict_mode_config": {
        "enabled": true,
        "max_query_limit": 500,
        "condition_max_size": 400,
        "upsert_max_batchsize": 20,
        "read_rate_limit": 900,
        "write_rate_limit": 2400,
        "unindexed_filtering_retrieve": false,
    }});
    direct.change(&host, NAME, &strict).await?;
    let backup = made(world).await?.id.to_string();
    let deletion = json!({"points": Vec::from_iter((0..1100).step_by(22))});
    let path = format!("/collections/{NAME}/points/delete?wait=true");
    direct.post(&host, &path, &deletion).await?;
    let arguments = [
        "restore",
        "--collection",
        NAME,
        "--backup",
        &backup,
        "--put-back",
        "--wait",
    ];
    let said = command(&leader, &arguments).await?;
    let count = direct.count_copy(&host, NAME, 0).await?;
    let is_whole = count == 1100 && said.contains("Put 50 missing points back");
    expect("every point is put back", is_whole, (count, said))
}

/// The backup has settings that need an index and files without one, as if it had been made while indexing.
async fn unindexed(world: &World) -> Result<(), Failure> {
    form(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, NAME, WEIGHT, 1, 1).await?;
    direct
        .upsert(&host, NAME, 0..4000, WEIGHT, "wait=true")
        .await?;
    let backup = made(world).await?.id;
    let folder = layout::backup_folder(backup);
    let manifest = world.efs.records().join(folder).join(layout::MANIFEST_FILE);
    let text = std::fs::read_to_string(&manifest).context("read the manifest")?;
    let text = text.replace(r#""indexing_threshold":0"#, r#""indexing_threshold":1"#);
    std::fs::write(&manifest, text).context("write the manifest")?;
    let path = format!("/collections/{NAME}");
    direct.delete(&host, &path).await?;
    // By default, the settings would come from the write log.
    let of_backup = RestoreRequest {
        backup: Some(backup),
        ..request(false, false)
    };
    finished(world, &ask(world, &of_backup).await?).await?;
    let is_indexed = async || {
        let info = direct.get(&host, &path).await?;
        ensure!(
            info.get("indexed_vectors_count") == Some(&json!(4000)),
            "{info}"
        );
        Ok(())
    };
    world.eventually("the points are indexed", is_indexed).await
}
