//! `bench-large`: a backup, a repair and a restore of many gigabytes, to compare with those of a few.
//!
//! The disk must hold three times as much. So that it need not be more there are two copies, and the bytes are
//! payload, which Qdrant takes fastest.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{Amount, COLLECTION, LIMIT, Loaded, cluster, restore};
use crate::bench::broken;
use crate::direct::Weight;
use crate::timing;
use crate::world::Plan;

const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 20_000,
};

/// Runs it with so many points of 20 kB, and prints the figures.
///
/// # Errors
/// When a step fails.
pub(crate) async fn main(plan: &Plan, tasks: usize, points: u64) -> Result<ExitCode> {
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
    println!(
        "restore: {:.1} s",
        restore::lose(&loaded, &backup).await?.restored
    );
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
        .kill(&victim.context("a follower")?, "it holds a copy")
        .await
        .map_err(broken)?;
    let killed = Instant::now();
    while loaded.direct.copies(&host, COLLECTION).await?.all == before {
        ensure!(killed.elapsed() < LIMIT, "its copy is not dropped");
        tokio::time::sleep(timing::LOOK_AT_COPIES).await;
    }
    let dropped = Instant::now();
    loaded.settled(&[host], false).await?;
    println!(
        "repair: {:.1?}, after {:.1?} of silence",
        dropped.elapsed(),
        dropped - killed
    );
    Ok(())
}
