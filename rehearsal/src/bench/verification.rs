//! `bench-verification`: measures how continuous replica comparison affects search latency. The baseline is the same
//! cluster with the controller paused, which stops the comparison. Measurement windows alternate between the two.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::Instant;

use super::backup::Amount;
use super::{broken, percentile};
use crate::direct::{Direct, Weight};
use crate::observe::ask;
use crate::report::figures::Spread;
use crate::scenario::Setup;
use crate::world::{Plan, World};

const COLLECTION: &str = "bench";
/// Each task holds a replica, so every search hits a node that the comparison is reading.
const TASKS: usize = 3;
const SEARCHES: u32 = 2000;
/// Searches are open-loop: they start at this interval, and latency counts from the scheduled start.
const SPACING: Duration = Duration::from_millis(10);
/// Number of warm-up searches before each measurement window. They allow time for the controller to pause, or for the
/// replica comparison to use up its rate limiter's burst.
const WARM_UP: u32 = 500;

/// Prints the p50 and p99 search latency of each run with and without replica comparison, and the median ratios.
///
/// # Errors
/// When a request fails, or the comparison does not start and stop as expected.
pub(crate) async fn main(plan: &Plan, runs: usize, amount: Amount) -> Result<ExitCode> {
    let mut setup = Setup::new(TASKS);
    let env = [
        ("ENTRYPOINT_HEARTBEAT", "2s"),
        ("ENTRYPOINT_ROUND", "100ms"),
        ("ENTRYPOINT_CLAIM_TIMEOUT", "7s"),
        ("ENTRYPOINT_LOSS_TIMEOUT", "10s"),
        ("ENTRYPOINT_PROBE_TIMEOUT", "1s"),
        ("ENTRYPOINT_DIVERGENCE_INTERVAL", "1s"),
        ("QDRANT__LOG_LEVEL", "WARN"),
    ];
    setup
        .env
        .extend(env.map(|(name, value)| (name, value.to_owned())));
    setup.allowed.events = vec!["*"];
    let world = World::build(
        &Plan {
            quiet: true,
            ..plan.clone()
        },
        setup,
    )
    .await?;
    let result = measure(&world, runs, amount).await;
    world.end().await;
    result.map(|()| ExitCode::SUCCESS)
}

async fn measure(world: &World, runs: usize, amount: Amount) -> Result<()> {
    world.ecs.scale(TASKS);
    world.rest(TASKS).await.map_err(broken)?;
    world.observer.slow_down();
    let (direct, client) = (Direct::new()?, ask::client()?);
    let leader = world.leader().map_err(broken)?;
    let hosts: Vec<String> = world
        .ecs
        .running()
        .iter()
        .map(|task| task.address.to_string())
        .collect();
    let first = leader.address.to_string();
    let weight = Weight {
        dimensions: amount.dimensions,
        payload: 100,
    };
    direct.create(&first, COLLECTION, weight, 1, TASKS).await?;
    direct
        .fill(&hosts, COLLECTION, 0..amount.points, weight)
        .await?;
    for host in &hosts {
        direct.until_status(host, COLLECTION, "green").await?;
    }
    let compared = async || {
        let points = ask::figure(&client, &leader, "entrypoint_compared_points_total").await;
        points.context("read the number of compared points")
    };
    let mut ratios = [(50, Vec::new()), (99, Vec::new())];
    for run in 1..=runs {
        let mut windows = [(true, Vec::new()), (false, Vec::new())];
        let mut rate = 0.0;
        // Alternate whether the paused or the unpaused window is measured first.
        windows.rotate_left(run % 2);
        for (paused, latencies) in &mut windows {
            ask::pause(&leader, *paused).await?;
            search(&direct, &hosts, amount, WARM_UP).await?;
            let before = compared().await?;
            *latencies = search(&direct, &hosts, amount, SEARCHES).await?;
            let points = compared().await? - before;
            ensure!(
                (points == 0.0) == *paused,
                "{points} points were compared with paused = {paused}"
            );
            rate += points / (SPACING * SEARCHES).as_secs_f64();
        }
        windows.sort_by_key(|(paused, _)| *paused);
        for (percent, ratios) in &mut ratios {
            let [on, off] = windows
                .each_ref()
                .map(|(_, latencies)| percentile(latencies, *percent));
            let (on, off) = on.zip(off).context("no searches")?;
            println!(
                "run {run}, p{percent}: {on:.2} ms while {rate:.0} points/s are compared, {off:.2} ms without"
            );
            ratios.push(on / off);
        }
    }
    for (percent, ratios) in ratios {
        let Spread {
            min, median, max, ..
        } = Spread::of(ratios).context("no runs")?;
        println!("ratio of p{percent}: median {median:.3}, from {min:.3} to {max:.3}");
    }
    Ok(())
}

/// Runs `count` searches and returns their sorted latencies in milliseconds. The collection has no HNSW graph, so a
/// filter limits each search to 1000 points, about as many as an HNSW search scores.
async fn search(direct: &Direct, hosts: &[String], amount: Amount, count: u32) -> Result<Vec<f64>> {
    let among: Vec<u64> = (0..1000).map(|nth| nth * amount.points / 1000).collect();
    let query =
        json!({"query": vec![1; amount.dimensions], "filter": {"must": [{"has_id": among}]}});
    let path = format!("/collections/{COLLECTION}/points/query");
    let (start, query, path) = (Instant::now(), &query, &path);
    let searches = (0..count)
        .zip(hosts.iter().cycle())
        .map(|(nth, host)| async move {
            let due = start + SPACING * nth;
            tokio::time::sleep_until(due).await;
            direct.post(host, path, query).await?;
            anyhow::Ok(due.elapsed().as_secs_f64() * 1000.0)
        });
    let mut latencies = try_join_all(searches).await?;
    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}
