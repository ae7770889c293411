//! Checks a rolling update from the newest release and back, while one backup and one restore follow another. Whichever
//! version leads, every accepted request ends, and every restore has all points.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use planner::records::backup::ids::BackupId;
use planner::restore::request::RestoreRequest;

use super::prelude::*;
use super::released::{self, THIS, rolled};
use super::repairing::begin;
use super::restore_beside::{finished, under};
use super::restore_in_use::WEIGHT;
use super::scheduled_backups::BACKUP_TIMEOUT;
use crate::direct::Direct;
use crate::older;
use crate::world::backups::made;
use crate::world::{backups, restores};

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "released-operations",
    about: "upgrade from the newest release and roll back, while backups and restores run",
    cases: &[case!("", setup, run)],
};

const NAME: &str = "docs";
const POINTS: u64 = 240;

fn setup(setup: &mut Setup) {
    released::setup(setup);
    (setup.size, setup.at_least) = (3, 3);
    setup.policy.percent.maximum = 200;
}

async fn run(world: &World) -> Result<(), Failure> {
    let released = world
        .ecs
        .deploy(older::image(&world.qdrant, world.folder())?);
    let points = begin(world).await?;
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    direct.create(&host, NAME, WEIGHT, 2, 3).await?;
    (direct.upsert(&host, NAME, 0..POINTS, WEIGHT, "wait=true")).await?;
    let backup = made(world).await?.id;
    let is_rolling = AtomicBool::new(true);
    let rolling = async {
        rolled(world, &points, THIS, "this version was rolled out").await?;
        rolled(world, &points, released, "the release is back").await?;
        is_rolling.store(false, Ordering::Relaxed);
        Ok::<_, Failure>(())
    };
    let operating = async {
        for round in (1..).take_while(|_| is_rolling.load(Ordering::Relaxed)) {
            operate(world, &direct, backup, &format!("copy-{round}")).await?;
        }
        Ok(())
    };
    tokio::try_join!(rolling, operating)?;
    points.audit(world).await.map(drop)
}

/// Requests a backup and a restore as `copy`, checks how both end, and deletes the copy.
async fn operate(
    world: &World,
    direct: &Direct,
    backup: BackupId,
    copy: &str,
) -> Result<(), Failure> {
    let leader = || world.leader().ok().context("no task leads");
    world.watcher()?.unpromised(copy);
    let back_up = async || backups::ask(&*leader()?, Some(NAME)).await;
    let token = world.eventually("a backup is accepted", back_up).await?;
    let request = RestoreRequest {
        requested_by: "rehearsal".to_owned(),
        backup: Some(backup),
        collection: Some(NAME.into()),
        ..under(copy)
    };
    let restore = async || {
        // A request without an answer may have been accepted.
        let (leader, name) = (leader()?, copy.into());
        match restores::job(&leader).await? {
            Some(job) if job.collections.contains_key(&name) => Ok(job),
            _ => restores::ask(&leader, &request).await,
        }
    };
    let job = world.eventually("a restore is accepted", restore).await?;
    finished(world, &job).await?;
    let has_ended = || {
        let mut all = backups::all(world).ok()?.into_iter();
        all.find(|it| it.answers(&token) && (it.manifest.is_some() || it.tombstone))
    };
    (world.aim("the accepted backup's end", BACKUP_TIMEOUT, has_ended)).await?;
    let is_whole = async || {
        let found = direct.ids(&leader()?.address.to_string(), copy).await?;
        ensure!(found == (0..POINTS).collect(), "{} points", found.len());
        Ok(())
    };
    world
        .eventually("all points are restored", is_whole)
        .await?;
    let path = format!("/collections/{copy}");
    let delete = async || direct.delete(&leader()?.address.to_string(), &path).await;
    world
        .eventually("the copy is deleted", delete)
        .await
        .map(drop)
}
