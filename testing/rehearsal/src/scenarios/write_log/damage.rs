//! The store hangs or refuses the log, an object is corrupt, and the log holds an entry that Qdrant cannot read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use planner::alarms::AlarmName;
use planner::records::backup::ids::BackupId;

use super::{RESTORED, WINDOW, begin, expect, has_logged, host, lose, pass};
use crate::direct::{Direct, Weight};
use crate::efs::Fault;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::watched::until_alarm;

/// What Qdrant logs for an entry that it cannot read.
const REJECTED: &str = "Failed to read WAL";

/// Flips the last bit of an object, which is in its last block if it has one.
pub(in crate::scenarios) fn corrupt(object: &Path) -> Result<()> {
    let mut bytes = fs::read(object)?;
    *bytes.last_mut().context("an object is empty")? ^= 1;
    fs::remove_file(object)?;
    Ok(fs::write(object, bytes)?)
}

/// The objects of each session, oldest first.
pub(in crate::scenarios) fn sessions(world: &World) -> Result<Vec<Vec<PathBuf>>> {
    let mut all: BTreeMap<_, BTreeMap<u64, _>> = BTreeMap::new();
    for quarter in fs::read_dir(world.efs.records().join("log"))? {
        for object in fs::read_dir(quarter?.path())? {
            let object = object?;
            let name = object.file_name().to_string_lossy().into_owned();
            if let Some((session, Ok(number))) = name.split_once('-').map(|(it, n)| (it, n.parse()))
            {
                all.entry(session.to_owned())
                    .or_default()
                    .insert(number, object.path());
            }
        }
    }
    Ok(all
        .into_values()
        .map(|it| it.into_values().collect())
        .collect())
}

fn backups_of_the_first_generation(world: &World) -> Result<BTreeSet<BackupId>> {
    let all = crate::world::backups::all(world)?;
    let plans = all.into_iter().filter_map(|backup| backup.plan);
    let first = plans.filter(|plan| plan.provenance.generation.number == 1);
    Ok(first.map(|plan| plan.backup).collect())
}

/// An outage loses nothing and needs no backup, although Qdrant deletes log files that were not shipped.
pub(super) async fn store_hangs(world: &World) -> Result<(), Failure> {
    const BULK: &str = "bulk";
    let (ledger, direct) = (begin(world, 3).await?, Direct::new()?);
    world.repairing.unpromised(BULK);
    let settings = serde_json::json!({
        "vectors": {"size": 256, "distance": "Dot"}, "replication_factor": 3, "shard_number": 1,
        "wal_config": {"wal_capacity_mb": 1}, "optimizers_config": {"indexing_threshold": 0, "flush_interval_sec": 1},
    });
    direct
        .put(&host(world)?, &format!("/collections/{BULK}"), &settings)
        .await?;
    let (hosts, weight) = (
        [host(world)?],
        Weight {
            dimensions: 256,
            payload: 0,
        },
    );
    let outage = async {
        direct.fill(&hosts, BULK, 0..2000, weight).await?;
        pass(WINDOW).await;
        world.efs.set(Fault::Hang);
        pass(WINDOW / 2).await;
        direct.fill(&hosts, BULK, 2000..6000, weight).await?;
        pass(WINDOW * 2).await;
        world.efs.set(Fault::None);
        pass(WINDOW * 2).await;
        Ok::<_, Failure>(())
    };
    let before = backups_of_the_first_generation(world)?;
    ledger.during(world, outage).await?;
    lose(world, &ledger).await?;
    let after = backups_of_the_first_generation(world)?;
    expect(
        "no backup has closed a gap",
        after.is_subset(&before),
        after,
    )?;
    let ids = direct.ids(&host(world)?, BULK).await?;
    expect("the bulk load is back", ids.len() == 6000, ids.len())
}

/// Heartbeats and backups still succeed, as under a bucket policy that denies only the log's prefix.
pub(super) async fn refused(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 1).await?;
    let log = world.efs.records().join("log");
    let aside = log.with_extension("aside");
    let outage = async {
        fs::rename(&log, &aside).context("move the log")?;
        fs::write(&log, "not a directory").context("block the log")?;
        until_alarm(world, AlarmName::StoreFails, true).await?;
        fs::remove_file(&log).context("unblock the log")?;
        move_files(&aside, &log)?;
        until_alarm(world, AlarmName::StoreFails, false).await
    };
    ledger.during(world, outage).await?;
    lose(world, &ledger).await
}

/// The shipper may have created the directories again.
fn move_files(from: &Path, to: &Path) -> Result<()> {
    for quarter in fs::read_dir(from)? {
        let quarter = quarter?;
        let target = to.join(quarter.file_name());
        fs::create_dir_all(&target)?;
        for object in fs::read_dir(quarter.path())? {
            let object = object?;
            fs::rename(object.path(), target.join(object.file_name()))?;
        }
    }
    Ok(fs::remove_dir_all(from)?)
}

/// Damage that no restore has met yet raises an alarm, and fails `backup verify`.
pub(super) async fn bit_flipped(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 1).await?;
    ledger.during(world, pass(WINDOW)).await;
    let task = world.leader()?;
    let verified = command(&task, &["backup", "verify"]).await?;
    expect(
        "the log is verified",
        verified.contains("write log"),
        verified,
    )?;
    let objects = sessions(world)?.concat();
    corrupt(
        objects
            .iter()
            .nth_back(1)
            .context("there are too few objects")?,
    )?;
    let verified = command(&task, &["backup", "verify", "--json"]).await;
    let is_found = (verified.as_ref()).is_err_and(|why| why.to_string().contains("is corrupt"));
    expect("the verification fails", is_found, verified)?;
    until_alarm(world, AlarmName::VerificationFails, true).await
}

/// The recovery gives up the end of the log by itself, and keeps that of the other collections.
pub(super) async fn poisoned(world: &World) -> Result<(), Failure> {
    const HARMFUL: &str = "harmful";
    let (ledger, direct) = (begin(world, 3).await?, Direct::new()?);
    let (host, weight) = (host(world)?, super::WEIGHT);
    world.repairing.unpromised(HARMFUL);
    direct.create(&host, HARMFUL, weight, 1, 3).await?;
    direct
        .upsert(&host, HARMFUL, 0..10, weight, "wait=true")
        .await?;
    pass(WINDOW / 2).await;
    super::made(world).await?;
    pass(WINDOW / 2).await;
    for task in world.ecs.running() {
        let log = task
            .disk
            .join(format!("storage/collections/{HARMFUL}/0/wal"));
        standin::append_from_outside(&log, b"\xc1 is no operation").context("poison the log")?;
    }
    lose(world, &ledger).await?;
    let ids = direct.ids(&super::host(world)?, HARMFUL).await?;
    expect("the collection is back", ids.len() == 10, ids)?;
    expect("the log says why", has_logged(world, REJECTED), REJECTED)
}

/// The next leader finds the replicas that the rejected replay has left unusable.
pub(super) async fn poisoned_in_election(world: &World) -> Result<(), Failure> {
    let election = async {
        let is_rejected = async || {
            ensure!(has_logged(world, REJECTED), "no replay has failed");
            Ok(())
        };
        world.attempts(RESTORED * 2, is_rejected).await??;
        let leader = world.leader()?;
        world.freeze(&leader, timing::DEAD * 2 / 3).await;
        Ok(())
    };
    tokio::try_join!(poisoned(world), election).map(drop)
}
