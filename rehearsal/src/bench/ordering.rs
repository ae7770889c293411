//! `bench-ordering`: measures the cost of the default write ordering, compared with `ordering=weak` on the same
//! cluster.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};
use futures::future::try_join_all;

use super::percentile;
use super::raw::Bench;
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;
use crate::world::Plan;

const SHARDS: usize = 2;
const REPLICAS: usize = 3;
const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 0,
};
/// Query strings for the default ordering and for the baseline.
const QUERIES: [&str; 2] = ["wait=true", "wait=true&ordering=weak"];

struct Workload {
    name: &'static str,
    clients: usize,
    /// Points per request.
    batch: u64,
    /// Requests that each client sends before the benchmark switches to the other write ordering.
    requests: usize,
    /// How many times each ordering is measured per run.
    turns: usize,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "single points, 1 client",
        clients: 1,
        batch: 1,
        requests: 12,
        turns: 84,
    },
    Workload {
        name: "single points, 8 clients",
        clients: 8,
        batch: 1,
        requests: 24,
        turns: 10,
    },
    Workload {
        name: "batches of 256, 4 clients",
        clients: 4,
        batch: 256,
        requests: 6,
        turns: 6,
    },
];

/// The measurements of one ordering in one run.
#[derive(Default)]
struct Measured {
    latencies_ms: Vec<f64>,
    seconds: f64,
}

struct Cluster {
    direct: Direct,
    hosts: Vec<String>,
    next_id: AtomicU64,
}

/// Prints each workload's latency or throughput under both write orderings, as medians over all runs.
///
/// # Errors
/// When a write fails.
pub(crate) async fn main(plan: &Plan, tasks: usize, runs: usize) -> Result<ExitCode> {
    let mut nodes = Bench::new(&plan.qdrant, 1)?;
    let first = nodes.form(tasks).await?.to_string();
    let cluster = Cluster {
        direct: Direct::new()?,
        hosts: nodes.hosts(),
        next_id: AtomicU64::new(0),
    };
    for workload in &WORKLOADS {
        let direct = &cluster.direct;
        direct
            .create(&first, "c", WEIGHT, SHARDS, REPLICAS.min(tasks))
            .await?;
        for query in QUERIES {
            // An unmeasured warm-up, which opens the connections between the nodes.
            cluster
                .turn(workload, query, &mut Measured::default())
                .await?;
        }
        let mut measured = Vec::new();
        for _ in 0..runs {
            measured.push(cluster.run(workload).await?);
        }
        println!("{}", workload.name);
        if workload.batch == 1 {
            print("p50, ms", &measured, |run| {
                percentile(&run.latencies_ms, 50)
            })?;
            print("p99, ms", &measured, |run| {
                percentile(&run.latencies_ms, 99)
            })?;
        } else {
            let points = |run: &Measured| run.latencies_ms.len() as f64 * workload.batch as f64;
            print("points/s", &measured, |run| Some(points(run) / run.seconds))?;
        }
        direct.delete(&first, "/collections/c").await?;
    }
    nodes.end().await;
    Ok(ExitCode::SUCCESS)
}

impl Cluster {
    /// Alternates the two write orderings, and which goes first, so that background load and data growth affect both
    /// equally.
    async fn run(&self, workload: &Workload) -> Result<[Measured; 2]> {
        let mut measured = [Measured::default(), Measured::default()];
        for turn in 0..workload.turns {
            let mut order: Vec<_> = QUERIES.into_iter().zip(&mut measured).collect();
            order.rotate_left(turn % 2);
            for (query, measured) in order {
                self.turn(workload, query, measured).await?;
            }
        }
        for measured in &mut measured {
            measured.latencies_ms.sort_by(f64::total_cmp);
        }
        Ok(measured)
    }

    async fn turn(&self, workload: &Workload, query: &str, measured: &mut Measured) -> Result<()> {
        let began = Instant::now();
        let clients = (0..workload.clients).map(|client| self.client(workload, query, client));
        let latencies = try_join_all(clients).await?;
        measured.seconds += began.elapsed().as_secs_f64();
        measured.latencies_ms.extend(latencies.concat());
        Ok(())
    }

    /// Writes new points round-robin through all nodes.
    async fn client(&self, workload: &Workload, query: &str, client: usize) -> Result<Vec<f64>> {
        let mut latencies_ms = Vec::new();
        for host in self
            .hosts
            .iter()
            .cycle()
            .skip(client)
            .take(workload.requests)
        {
            let first = self.next_id.fetch_add(workload.batch, Ordering::Relaxed);
            let began = Instant::now();
            self.direct
                .upsert(host, "c", first..first + workload.batch, WEIGHT, query)
                .await?;
            latencies_ms.push(began.elapsed().as_secs_f64() * 1000.0);
        }
        Ok(latencies_ms)
    }
}

fn print(
    name: &str,
    runs: &[[Measured; 2]],
    metric: impl Fn(&Measured) -> Option<f64>,
) -> Result<()> {
    let pairs = runs
        .iter()
        .filter_map(|[default, weak]| metric(default).zip(metric(weak)));
    let (default, weak): (Vec<f64>, Vec<f64>) = pairs.unzip();
    let ratios = default
        .iter()
        .zip(&weak)
        .map(|(default, weak)| default / weak)
        .collect();
    let spread = |values| Spread::of(values).context("no write was measured");
    let (ratio, default, weak) = (spread(ratios)?, spread(default)?, spread(weak)?);
    println!(
        "  {name:<9} default {:.2}, weak {:.2}; default/weak: median {:.3}, from {:.3} to {:.3}",
        default.median, weak.median, ratio.median, ratio.min, ratio.max
    );
    Ok(())
}
