//! `bench-verification`: measures how fast the replicas of a shard are compared, and how that affects search latency.
//! The baseline is the same cluster with the controller paused, which suspends the comparison. Measurement windows
//! alternate between the two.
//!
//! As in production, the shard has three replicas, each task holds one, and searches use an HNSW index. Unlike in
//! production, there is one shard, all tasks share this machine's cores, and the shard is small, so it is compared over
//! and over to stand in for a large one.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::backup::Amount;
use super::{broken, percentile};
use crate::direct::{Direct, Weight};
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::report::figures::Spread;
use crate::scenario::Setup;
use crate::timing;
use crate::world::{Plan, World};

/// The default number of points. A lightly optimized Qdrant indexes three replicas of them in about a minute.
pub(crate) const POINTS: u64 = 10_000;
const COLLECTION: &str = "bench";
/// Each task holds a replica, so every search hits a node that the comparison is reading.
const TASKS: usize = 3;
/// Searches a second.
const RATE: u32 = 100;
/// The number of different query vectors.
const QUERIES: usize = 500;
const WINDOW: Duration = Duration::from_secs(10);
/// Searches run this long before each window, while the controller pauses, or the comparison resumes and uses up any
/// budget that it has saved.
const WARM_UP: Duration = Duration::from_secs(6);
const INDEX_TIMEOUT: Duration = Duration::from_secs(3600);

/// Prints the comparison's rate and the search latency with and without it, for each run and as medians.
///
/// # Errors
/// When a request fails, or the comparison does not start and stop as expected.
pub(crate) async fn main(plan: &Plan, runs: usize, amount: Amount) -> Result<ExitCode> {
    let mut setup = Setup::new(TASKS);
    let own = [
        ("ENTRYPOINT_STORE_TIMEOUT", "5s"),
        ("ENTRYPOINT_DIVERGENCE_INTERVAL", "500ms"),
        ("QDRANT__LOG_LEVEL", "WARN"),
    ];
    let env = timing::PRODUCTION.iter().chain(&own);
    setup.env = env
        .map(|(name, value)| (*name, (*value).to_owned()))
        .collect();
    setup.allowed = super::any_warning();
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
    let bench = Bench::start(world, amount).await?;
    println!(
        "{} points of {} dimensions in one shard with {TASKS} replicas; {} searches a second, windows of {:?}",
        amount.points, amount.dimensions, bench.rate, bench.window
    );
    // The first window only warms up connections and caches.
    bench.search(bench.window / 2).await?;
    let (mut comparing, mut paused) = (Vec::new(), Vec::new());
    for run in 1..=runs {
        // Alternate which window is measured first.
        let (with, without) = match run.is_multiple_of(2) {
            true => (bench.window(false).await?, bench.window(true).await?),
            false => {
                let without = bench.window(true).await?;
                (bench.window(false).await?, without)
            }
        };
        println!(
            "run {run}: {:.0} points/s compared; p50 {:.2} against {:.2} ms, p99 {:.2} against {:.2} ms",
            with.points_per_second, with.p50, without.p50, with.p99, without.p99
        );
        comparing.push(with);
        paused.push(without);
    }
    report(&comparing, &paused)
}

fn report(comparing: &[Window], paused: &[Window]) -> Result<()> {
    let spread = |windows: &[Window], pick: fn(&Window) -> f64| {
        Spread::of(windows.iter().map(pick).collect()).context("no runs")
    };
    let rate = spread(comparing, |window| window.points_per_second)?;
    println!("medians of {} runs:", rate.count);
    println!(
        "  {:.0} points/s compared for each shard (from {:.0} to {:.0})",
        rate.median, rate.min, rate.max
    );
    let latency = |name: &str, pick: fn(&Window) -> f64| {
        let (with, without) = (spread(comparing, pick)?, spread(paused, pick)?);
        let pairs = comparing.iter().zip(paused);
        let ratios = pairs.map(|(with, without)| pick(with) / pick(without));
        let ratio = Spread::of(ratios.collect()).context("no runs")?;
        println!(
            "  search {name}: {:.2} ms with the comparison, {:.2} ms without; ratio {:.3} (from {:.3} to {:.3})",
            with.median, without.median, ratio.median, ratio.min, ratio.max
        );
        anyhow::Ok(())
    };
    latency("p50", |window| window.p50)?;
    latency("p99", |window| window.p99)
}

/// The measurements of one window. Latencies are in milliseconds.
struct Window {
    points_per_second: f64,
    p50: f64,
    p99: f64,
}

struct Bench {
    direct: Direct,
    leader: Arc<Task>,
    hosts: Vec<String>,
    queries: Vec<Arc<Value>>,
    rate: u32,
    window: Duration,
}

impl Bench {
    /// Forms the cluster, and fills and indexes the collection.
    async fn start(world: &World, amount: Amount) -> Result<Self> {
        world.ecs.scale(TASKS);
        world.rest(TASKS).await.map_err(broken)?;
        world.observer.slow_down();
        let (direct, tasks) = (Direct::new()?, world.ecs.running());
        let hosts: Vec<String> = tasks.iter().map(|task| task.address.to_string()).collect();
        fill(&direct, &hosts, amount).await?;
        let leader = world.leader().map_err(broken)?;
        world.observer.stop();
        let mut random = StdRng::seed_from_u64(world.seed);
        let query = |_| {
            let component = |_| f64::from(random.random_range(0..1000)) / 1000.0;
            let vector: Vec<f64> = (0..amount.dimensions).map(component).collect();
            // With Qdrant's default index settings, `hnsw_ef` is 100.
            let params = json!({"hnsw_ef": 100});
            Arc::new(json!({"query": vector, "limit": 10, "with_payload": true, "params": params}))
        };
        Ok(Self {
            direct,
            leader,
            hosts,
            queries: (0..QUERIES).map(query).collect(),
            rate: world.rate.unwrap_or(RATE),
            window: world.lasting.unwrap_or(WINDOW),
        })
    }

    async fn window(&self, paused: bool) -> Result<Window> {
        let client = ask::client()?;
        let compared = async || {
            let points = ask::figure(&client, &self.leader, "entrypoint_compared_points_total");
            points.await.context("read the number of compared points")
        };
        ask::pause(&self.leader, paused).await?;
        self.search(WARM_UP).await?;
        let (began, before) = (Instant::now(), compared().await?);
        let latencies = self.search(self.window).await?;
        let points = compared().await? - before;
        ensure!(
            (points == 0.0) == paused,
            "{points} points were compared with paused = {paused}"
        );
        Ok(Window {
            points_per_second: points / began.elapsed().as_secs_f64(),
            p50: percentile(&latencies, 50).context("no searches")?,
            p99: percentile(&latencies, 99).context("no searches")?,
        })
    }

    /// Searches for this long, and returns the sorted latencies in milliseconds. Searches start on a fixed schedule and
    /// are timed from their scheduled start, so that a slow server does not reduce the load.
    async fn search(&self, duration: Duration) -> Result<Vec<f64>> {
        let (end, mut searches) = (Instant::now() + duration, JoinSet::new());
        let mut tick = tokio::time::interval(Duration::from_secs(1) / self.rate);
        for (host, query) in self.hosts.iter().cycle().zip(self.queries.iter().cycle()) {
            let due = tick.tick().await;
            if due >= end {
                break;
            }
            let (direct, host, query) = (self.direct.clone(), host.clone(), query.clone());
            searches.spawn(async move {
                let path = format!("/collections/{COLLECTION}/points/query");
                direct.post(&host, &path, &query).await?;
                anyhow::Ok(due.elapsed().as_secs_f64() * 1000.0)
            });
        }
        let latencies: Result<Vec<f64>> = searches.join_all().await.into_iter().collect();
        let mut latencies = latencies?;
        latencies.sort_by(f64::total_cmp);
        Ok(latencies)
    }
}

/// Creates and fills the collection, and waits until every replica has indexed all points.
async fn fill(direct: &Direct, hosts: &[String], amount: Amount) -> Result<()> {
    let first = hosts.first().context("no task is running")?;
    let path = format!("/collections/{COLLECTION}");
    let config = json!({
        "vectors": {"size": amount.dimensions, "distance": "Cosine"},
        "shard_number": 1,
        "replication_factor": TASKS,
        // A small `ef_construct` builds the graph faster. Qdrant would search a small segment without its graph.
        "hnsw_config": {"ef_construct": 32, "full_scan_threshold": 10},
        "optimizers_config": {"indexing_threshold": 0, "default_segment_number": 1},
    });
    direct.put(first, &path, &config).await?;
    let weight = Weight {
        dimensions: amount.dimensions,
        payload: 100,
    };
    direct
        .fill(hosts, COLLECTION, 0..amount.points, weight)
        .await?;
    let index = json!({"optimizers_config": {"indexing_threshold": 1}});
    direct.change(first, COLLECTION, &index).await?;
    let began = Instant::now();
    for host in hosts {
        loop {
            let info = direct.get(host, &path).await?;
            let indexed = info.get("indexed_vectors_count").and_then(Value::as_u64);
            if indexed >= Some(amount.points) {
                break;
            }
            ensure!(
                began.elapsed() < INDEX_TIMEOUT,
                "{host} has not indexed all points: {info}"
            );
            tokio::time::sleep(timing::STILL).await;
        }
        direct.until_status(host, COLLECTION, "green").await?;
    }
    println!("indexed in {:.0?}", began.elapsed());
    Ok(())
}
