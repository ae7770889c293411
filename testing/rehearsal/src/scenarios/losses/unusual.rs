//! Losses that meet a second circumstance: a partition before them, or a store without a backup.

use anyhow::Context;

use super::begin;
use super::loss::{Loss, eventually, until_served, until_whole};
use crate::direct::Direct;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::restore_in_use::WEIGHT;
use crate::scenarios::write_log::{NAME, WINDOW, expect, has_logged, pass};
use crate::world::absence::Away;
use crate::world::backups;
use crate::world::points::timed::TimedLedger;

pub(super) async fn left_behind(world: &World) -> Result<(), Failure> {
    lose_after_partition(world, &begin(world).await?, Newest::InLog).await?;
    let is_kept = has_logged(world, "disk.set_aside");
    expect(
        "a task that was left behind is quarantined",
        is_kept,
        "no task has logged it",
    )
}

pub(super) async fn left_behind_by_a_backup(world: &World) -> Result<(), Failure> {
    lose_after_partition(world, &begin(world).await?, Newest::InBackup).await
}

/// Where the store has the last writes.
pub(super) enum Newest {
    InLog,
    InBackup,
}

/// A minority is cut off, the others go on and die, and the minority returns. The store has more than it.
pub(super) async fn lose_after_partition(
    world: &World,
    ledger: &TimedLedger,
    newest: Newest,
) -> Result<(), Failure> {
    let (mut others, mut away) = (world.ecs.running(), Vec::new());
    for _ in 0..=world.draw((others.len() - 1) / 2) {
        away.push(others.remove(world.draw(others.len())));
    }
    let loss = Loss::of(world, &world.ecs.running()).await?;
    world.ecs.shut_all_zones();
    let absence = world.send_away_unlisted(&away, Away::CutOff)?;
    let writer = world.any(&others)?;
    let write = async || {
        ledger
            .upsert(&writer, &Vec::from_iter((0..30).map(|_| ledger.next())))
            .await
    };
    eventually(world, "the others go on", write).await?;
    pass(WINDOW).await;
    if let Newest::InBackup = newest {
        command(&writer, &["backup", "create", "--wait"]).await?;
    }
    let loss = loss.now();
    world.kill_all(&others, "the majority is lost").await?;
    world.bring_back(absence);
    world.ecs.open_all_zones();
    until_whole(world).await?;
    until_served(world, ledger).await?;
    loss.check(world, ledger).await
}

pub(super) async fn before_first_backup(world: &World) -> Result<(), Failure> {
    form(world).await?;
    world.repairing.unpromised(NAME);
    let host = world.leader()?.address.to_string();
    Direct::new()?
        .create(&host, NAME, WEIGHT, 2, world.size().min(3))
        .await?;
    let ledger = TimedLedger::new(NAME)?;
    world.ecs.shut_all_zones();
    let loss = Loss::cause(world, &ledger, &world.ecs.running()).await?;
    for backup in backups::all(world)? {
        std::fs::remove_dir_all(&backup.folder).context("remove a backup")?;
    }
    world.ecs.open_all_zones();
    until_served(world, &ledger).await?;
    until_whole(world).await?;
    loss.check(world, &ledger).await
}
