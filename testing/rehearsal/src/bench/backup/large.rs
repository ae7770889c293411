//! `bench-large`: times a backup, a repair and a restore of many gigabytes, for comparison with smaller data sets.
//!
//! The disk must hold three times the data size; the replication factor is 2 to stay within that. The data is mostly
//! payload, which Qdrant ingests fastest.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tokio::process::Command;

use super::{Amount, COLLECTION, LIMIT, Loaded, cluster, restore};
use crate::bench::{Pair, broken};
use crate::direct::Weight;
use crate::timing;
use crate::world::Plan;

const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 20_000,
};

/// Runs the benchmark with points of 20 kB, and prints the results.
///
/// # Errors
/// When a step fails.
pub(crate) async fn main(plan: &Plan, tasks: usize, runs: usize, points: u64) -> Result<ExitCode> {
    let amount = Amount {
        points,
        dimensions: WEIGHT.dimensions,
    };
    let loaded = Loaded::begin(cluster(plan, tasks, 2).await?, amount, WEIGHT, 2).await?;
    let backup = loaded.backup().await?;
    println!("backup: {:.1?}", backup.lasted()?);
    loaded.print_memory().await;
    repair(&loaded).await?;
    loaded.print_memory().await;
    let (mut restores, mut copies) = (Vec::new(), Vec::new());
    for run in 1..=runs {
        let restore = restore::lose(&loaded.world, &backup).await?.restored;
        let copy = copy_disks(&loaded).await?;
        println!("run {run}: restore {restore:.1} s, cp and sync {copy:.1} s");
        restores.push(restore);
        copies.push(copy);
    }
    Pair::of(restores, copies).print("restore, beside cp and sync of the restored replicas");
    loaded.print_memory().await;
    let path = format!("/collections/{COLLECTION}/points/count");
    for host in loaded.hosts() {
        let found = loaded
            .direct
            .post(&host, &path, &json!({"exact": true}))
            .await?;
        ensure!(found == json!({"count": points}), "{host}: {found}");
    }
    loaded.world.end().await;
    Ok(ExitCode::SUCCESS)
}

/// Copies the disks of all tasks concurrently and syncs the copies. Returns the duration in seconds.
async fn copy_disks(loaded: &Loaded) -> Result<f64> {
    async fn run(command: &mut Command) -> Result<()> {
        ensure!(command.status().await?.success(), "{command:?} failed");
        Ok(())
    }
    let target = tempfile::tempdir_in(loaded.world.folder())?;
    run(&mut Command::new("sync")).await?;
    let (tasks, begun) = (loaded.world.ecs.running(), Instant::now());
    let copies = tasks.iter().map(|task| {
        let (from, to) = (
            task.disk.join("storage/collections"),
            target.path().join(&task.id),
        );
        async move {
            run(Command::new("cp")
                .args(["-r", "--reflink=never"])
                .arg(from)
                .arg(to))
            .await
        }
    });
    try_join_all(copies).await?;
    run(&mut Command::new("sync")).await?;
    Ok(begun.elapsed().as_secs_f64())
}

async fn repair(loaded: &Loaded) -> Result<()> {
    let leader = loaded.world.leader().map_err(broken)?;
    let victim = loaded
        .world
        .ecs
        .running()
        .into_iter()
        .find(|task| task.number != leader.number);
    let host = leader.address.to_string();
    let before = loaded.direct.copies(&host, COLLECTION).await?.all;
    loaded
        .world
        .kill(&victim.context("a follower")?, "it holds a replica")
        .await
        .map_err(broken)?;
    let killed = Instant::now();
    while loaded.direct.copies(&host, COLLECTION).await?.all == before {
        ensure!(
            killed.elapsed() < LIMIT,
            "the killed task's replica was not dropped"
        );
        tokio::time::sleep(timing::LOOK_AT_COPIES).await;
    }
    let dropped = Instant::now();
    loaded.settled(&[host], false).await?;
    println!(
        "repair: {:.1?}, after {:.1?} of failure detection",
        dropped.elapsed(),
        dropped - killed
    );
    Ok(())
}
