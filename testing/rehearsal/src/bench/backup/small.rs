//! `bench-small`: times a disaster recovery of many small collections, compared with a scripted restore into plain
//! Qdrant at its fastest concurrency level.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _};

use super::plain::{Files, Source};
use super::{COPIES, SHARDS, backup, cluster, restore};
use crate::bench::placement::Collections;
use crate::bench::{Pair, broken};
use crate::direct::{Direct, Weight};
use crate::world::Plan;

const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};
const POINTS: u64 = 20;
/// How many collections the baseline restores concurrently. The first run tries each value; later runs use the fastest.
const AT_ONCE: [usize; 3] = [2, 4, 8];

pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    collections: usize,
) -> Result<ExitCode> {
    let (world, direct) = (cluster(plan, tasks, COPIES).await?, Direct::new()?);
    let host = world.leader().map_err(broken)?.address.to_string();
    let create = |number| {
        let (direct, host, name) = (&direct, &host, format!("c{number}"));
        async move {
            direct.create(host, &name, WEIGHT, SHARDS, COPIES).await?;
            direct
                .upsert(host, &name, 0..POINTS, WEIGHT, "wait=true")
                .await
        }
    };
    futures::stream::iter(0..collections)
        .map(create)
        .buffer_unordered(4)
        .try_collect::<()>()
        .await?;
    let backup = backup(&world, None).await?;
    println!("first backup: {:.1?}", backup.lasted()?);
    let files = Files::export(&world, &backup, WEIGHT)?;
    let (mut ours, mut plain, mut candidates) = (Vec::new(), Vec::new(), AT_ONCE.to_vec());
    for run in 1..=runs {
        let seconds = restore::lose(&world, &backup).await?.restored;
        println!("run {run}: {seconds:.1} s");
        ours.push(seconds);
    }
    // The moves that follow a restore must not slow down the baseline.
    let (begun, placed) = (Instant::now(), Collections::tiny(collections)?);
    let host = world.ecs.running().pop().context("no task is running")?;
    let host = host.address.to_string();
    let even = placed.until_placed(&host, |counts| placed.is_even(counts, tasks));
    let moves = even.await?.saturating_duration_since(begun);
    println!("the replicas are even {moves:.1?} after the last restore");
    for run in 1..=runs {
        let mut tried = Vec::new();
        for at_once in candidates {
            let seconds = files
                .restore(plan, Source::Directory, at_once, POINTS)
                .await?;
            println!("run {run}: plain Qdrant, {at_once} at a time: {seconds:.1} s");
            tried.push((seconds, at_once));
        }
        let best = tried.into_iter().min_by(|a, b| a.0.total_cmp(&b.0));
        let (seconds, at_once) = best.context("no parallelism was tried")?;
        plain.push(seconds);
        candidates = vec![at_once];
    }
    world.end().await;
    Pair::of(ours, plain).print(&format!("restore of {collections} collections"));
    Ok(ExitCode::SUCCESS)
}
