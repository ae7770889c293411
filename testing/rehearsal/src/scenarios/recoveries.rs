//! Checks backups and restores in hard cases: a partially replicated store, a long-lived cluster, and awkward names.

mod other_store;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use planner::alarms::AlarmName;
use planner::ids::PeerId;
use planner::names::ShardId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupTrigger, layout};
use planner::repair::action::RepairReason;
use planner::restore::request::RestoreRequest;
use planner::time::Utc;
use serde_json::json;

use self::other_store::other_store;
use super::lose_everything::{RESTORED, newest, quiet_setup, replace_all};
use super::prelude::*;
use super::restore_beside::finished;
use crate::direct::{Direct, Weight};
use crate::observe::logs::all_lines;
use crate::world::backups::Backup;
use crate::world::backups::made;
use crate::world::restores;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "recoveries",
    about: "a partially replicated or cluttered store, daily shard keys, a second restore, a long name, and stable backup sources",
    cases: &[
        case!("torn", bad_backup, torn),
        case!("many-folders", setup, many_folders),
        case!("daily-keys", keys_are_deleted, daily_keys),
        case!("twice", setup, twice),
        case!("other-store", two_clusters, other_store),
        case!("long-name", real, long_name),
        case!("sources", scaled_to_zero, sources),
    ],
};

const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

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

/// A scheduled backup starts again if one of its shard keys is deleted meanwhile.
fn keys_are_deleted(deleted: &mut Setup) {
    setup(deleted);
    let events = ["set.part_failed", "set.given_up"];
    deleted.allowed.events.extend(events);
}

fn bad_backup(bad: &mut Setup) {
    setup(bad);
    bad.without_write_log();
    super::lose_everything::allow_corrupt_backup(bad);
    bad.allowed.events.push("set.mended");
}

fn two_clusters(two: &mut Setup) {
    setup(two);
    // These events are expected, because all tasks of the first cluster stop at once.
    let events = ["peer.gone", "heal.failed", "set.last_absent"];
    two.allowed.events.extend(events);
    two.allowed.alarms.push(AlarmName::NoTaskWanted);
}

fn real(real: &mut Setup) {
    setup(real);
    real.real = true;
    real.allowed.events.extend(["peer.gone", "heal.failed"]);
}

fn scaled_to_zero(scaled: &mut Setup) {
    real(scaled);
    scaled.allowed.alarms.push(AlarmName::NoTaskWanted);
}

async fn begin(world: &World) -> Result<Direct, Failure> {
    form(world).await?;
    Ok(Direct::new()?)
}

fn host(world: &World) -> Result<String, Failure> {
    Ok(world.leader()?.address.to_string())
}

/// Creates a collection with a replica on every task, and writes ten points to it.
async fn create(world: &World, direct: &Direct, name: &str, shards: usize) -> Result<(), Failure> {
    direct
        .create(&host(world)?, name, WEIGHT, shards, world.size())
        .await?;
    Ok(direct
        .upsert(&host(world)?, name, 0..10, WEIGHT, "wait=true")
        .await?)
}

async fn holds(world: &World, direct: &Direct, name: &str, points: usize) -> Result<(), Failure> {
    let found = direct.ids(&host(world)?, name).await?.len();
    match found == points {
        true => Ok(()),
        false => Err(Failure::new(
            "the right points are restored",
            format!("{name} has {found}, not {points}"),
        )),
    }
}

fn files(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        match path.is_dir() {
            true => found.extend(files(&path)?),
            false => drop(found.insert(path)),
        }
    }
    Ok(found)
}

/// Restores from a partially replicated store, which has the newest backup's manifest but not its data.
async fn torn(world: &World) -> Result<(), Failure> {
    let direct = begin(world).await?;
    let names = ["c0", "c1", "c2", "c3"];
    for name in names {
        create(world, &direct, name, 1).await?;
    }
    let older = made(world).await?.id;
    let restic = world.efs.records().join("restic");
    let data = || anyhow::Ok(&files(&restic.join("data"))? | &files(&restic.join("index"))?);
    let replicated = data()?;
    for name in names {
        direct
            .upsert(&host(world)?, name, 10..20, WEIGHT, "wait=true")
            .await?;
    }
    made(world).await?;
    for late in data()?.difference(&replicated) {
        fs::remove_file(late).context("remove a file")?;
    }
    replace_all(world).await?;
    for name in names {
        holds(world, &direct, name, 10).await?;
    }
    let lines = all_lines(world.ecs.running());
    let again = lines.filter(|line| line.event == "restore.cleared").count();
    if again > 0 {
        return Err(Failure::new(
            "each collection is created once",
            format!("{again} were deleted again"),
        ));
    }
    let told = || {
        let sample = world.observer.latest();
        let mut alarms = sample
            .running()
            .filter_map(|view| view.status.as_ref())
            .flat_map(|status| &status.alarms);
        let all = |text: &String| {
            names
                .iter()
                .all(|name| text.contains(&format!("{name} comes from backup {older}")))
        };
        alarms.any(all).then_some(())
    };
    world
        .aim(
            "an alarm that names the collections restored from an older backup",
            RESTORED,
            told,
        )
        .await
}

/// Restores from a replicated store that has accumulated 44 days of empty backup directories.
async fn many_folders(world: &World) -> Result<(), Failure> {
    let direct = begin(world).await?;
    create(world, &direct, "c", 1).await?;
    let now = made(world).await?.id.time().unix_seconds();
    for slot in 1..=44 * 96 {
        let backup = BackupId::from_time(Utc::from_unix(now - slot * 900).context("a time")?);
        fs::create_dir(world.efs.records().join(layout::backup_folder(backup)))
            .context("make a folder")?;
    }
    replace_all(world).await?;
    holds(world, &direct, "c", 10).await
}

/// Creates one shard key per day and keeps the last two. After a restore, an update must reach the existing point.
async fn daily_keys(world: &World) -> Result<(), Failure> {
    let days = world.times.unwrap_or(12).max(2) as u64;
    let (direct, at) = (begin(world).await?, host(world)?);
    let log = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom", "shard_number": 2, "replication_factor": 3});
    direct.put(&at, "/collections/log", &log).await?;
    for day in 1..=days {
        direct
            .put(&at, "/collections/log/shards", &json!({"shard_key": day}))
            .await?;
        if day > 2 {
            direct
                .post(
                    &at,
                    "/collections/log/shards/delete",
                    &json!({"shard_key": day - 2}),
                )
                .await?;
        }
    }
    let points: Vec<_> = (0..20).map(|id| json!({"id": id, "vector": [1]})).collect();
    let points = json!({"shard_key": days, "points": points});
    direct
        .put(&at, "/collections/log/points?wait=true", &points)
        .await?;
    made(world).await?;
    replace_all(world).await?;
    let at = host(world)?;
    holds(world, &direct, "log", 20).await?;
    direct
        .put(&at, "/collections/log/points?wait=true", &points)
        .await?;
    let count = direct
        .post(
            &at,
            "/collections/log/points/count",
            &json!({"exact": true}),
        )
        .await?;
    let shards = direct
        .local_shards(&at, "log")
        .await?
        .into_iter()
        .collect::<BTreeSet<_>>();
    match (
        count == json!({"count": 20}),
        shards == (2 * days - 3..=2 * days).collect(),
    ) {
        (true, true) => Ok(()),
        _ => Err(Failure::new(
            "shards keep their numbers",
            format!("{count} in {shards:?}"),
        )),
    }
}

async fn replace(world: &World, name: &str, backup: Option<BackupId>) -> Result<(), Failure> {
    let ask = RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        collection: Some(name.into()),
        backup,
        replace_existing: true,
        keep_name: Some(false),
        ..RestoreRequest::default()
    };
    finished(world, &restores::ask(&*world.leader()?, &ask).await?).await
}

/// Restores a collection again after the first restore has turned its name into an alias.
async fn twice(world: &World) -> Result<(), Failure> {
    let direct = begin(world).await?;
    create(world, &direct, "docs", 1).await?;
    let first = made(world).await?.id;
    replace(world, "docs", None).await?;
    direct
        .upsert(&host(world)?, "docs", 10..50, WEIGHT, "wait=true")
        .await?;
    made(world).await?;
    for (backup, points) in [(None, 50), (None, 50), (Some(first), 10)] {
        direct.write(&host(world)?, "docs", 99, WEIGHT).await?;
        replace(world, "docs", backup).await?;
        holds(world, &direct, "docs", points).await?;
    }
    let all = direct.get(&host(world)?, "/collections").await?;
    match all.to_string().matches("docs").count() {
        1 => Ok(()),
        _ => Err(Failure::new(
            "the replaced collection is deleted",
            all.to_string(),
        )),
    }
}

/// Checks that a collection with the longest name that Qdrant accepts can be backed up, restored (both manually and by
/// disaster recovery), and transferred to a new task.
async fn long_name(world: &World) -> Result<(), Failure> {
    let (direct, name) = (begin(world).await?, "n".repeat(255));
    create(world, &direct, &name, 1).await?;
    made(world).await?;
    replace_all(world).await?;
    holds(world, &direct, &name, 10).await?;
    let victim = super::repairing::follower(world)?;
    world
        .kill(&victim, "its replica must be transferred")
        .await?;
    let limit = std::time::Instant::now() + RESTORED;
    loop {
        let newest = world
            .ecs
            .running()
            .into_iter()
            .max_by_key(|task| task.number)
            .context("no task runs")?;
        let at = newest.address.to_string();
        let settled = direct
            .copies(&at, &name)
            .await
            .is_ok_and(|copies| copies.settled(3));
        if newest.number > 2 * world.size()
            && settled
            && direct.count_copy(&at, &name, 0).await.ok() == Some(10)
        {
            break;
        }
        if std::time::Instant::now() > limit {
            return Err(Failure::new("the replica is transferred", "not in time"));
        }
        tokio::time::sleep(timing::LOOK).await;
    }
    world.rest(world.size()).await?;
    replace(world, &name, None).await?;
    holds(world, &direct, &name, 10).await
}

fn sources_of(backup: &Backup, name: &str) -> Result<BTreeMap<ShardId, PeerId>> {
    let entry = backup
        .manifest
        .as_ref()
        .and_then(|manifest| manifest.collection_by_name_or_alias(name));
    let files = &entry
        .with_context(|| format!("backup {} lacks {name}", backup.id))?
        .files;
    Ok(files
        .iter()
        .map(|file| (file.shard, file.source_peer))
        .collect())
}

/// Whether the leader has begun to drop this peer's replicas, as it does if their task stops a moment before the
/// others. A leader that is stopping itself may log only the first of them.
fn is_handed_over(world: &World, peer: PeerId) -> bool {
    let drop = format!("on peer {peer} ({})", RepairReason::Stopping);
    all_lines(world.ecs.tasks()).any(|line| line.text.contains(&drop))
}

/// Checks that each shard is backed up from the same replica for as long as that exists, even after a collection is
/// added and in the final backup.
async fn sources(world: &World) -> Result<(), Failure> {
    let direct = begin(world).await?;
    create(world, &direct, "b", 3).await?;
    let first = sources_of(&made(world).await?, "b")?;
    let same = |backup: &Backup, expected: &BTreeMap<ShardId, PeerId>| {
        let now = sources_of(backup, "b")?;
        let is_kept = |(shard, peer)| now.get(shard) == Some(peer);
        ensure!(
            now.keys().eq(first.keys()) && expected.iter().all(is_kept),
            "backup {} reads {now:?}, not {expected:?}",
            backup.id
        );
        Ok(())
    };
    direct
        .create(&host(world)?, "a", WEIGHT, 1, world.size())
        .await?;
    same(&made(world).await?, &first)?;
    world.ecs.scale(0);
    let last = || {
        let backup = newest(world).ok()?;
        (backup.manifest.as_ref()?.trigger == BackupTrigger::Final).then_some(backup)
    };
    let last = world.aim("the final backup", RESTORED, last).await?;
    let mut remaining = first.clone();
    remaining.retain(|_, peer| !is_handed_over(world, *peer));
    if remaining.is_empty() {
        return Err(Failure::missed(
            "a source that stays until the final backup",
        ));
    }
    same(&last, &remaining)?;
    world
        .aim("the end of all tasks", RESTORED, || {
            world.ecs.running().is_empty().then_some(())
        })
        .await
}
