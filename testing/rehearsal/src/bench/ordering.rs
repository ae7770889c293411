//! `bench-ordering`: measures the cost of the default write ordering, compared with `ordering=weak` on the same
//! cluster. If `QDRANT_BIN_OLD` is set, the baseline is the default ordering on a cluster of that binary.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};
use futures::future::try_join_all;

use super::percentile;
use super::raw::Bench;
use crate::direct::{Direct, Weight};
use crate::report::figures::Spread;
use crate::tools::Qdrant;
use crate::world::Plan;

const SHARDS: usize = 2;
const REPLICAS: usize = 3;
const WEIGHT: Weight = Weight {
    dimensions: 64,
    payload: 0,
};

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

/// A cluster, and how it is written to.
struct Cluster<'a> {
    query: &'static str,
    direct: &'a Direct,
    hosts: Vec<String>,
    next_id: &'a AtomicU64,
}

/// Prints each workload's latency or throughput under both write orderings, as medians over all runs.
///
/// # Errors
/// When a write fails.
pub(crate) async fn main(plan: &Plan, tasks: usize, runs: usize) -> Result<ExitCode> {
    let old = crate::older::program().map(|program| Qdrant {
        program,
        ..plan.qdrant.clone()
    });
    let mut nodes = Bench::new(&plan.qdrant, 1)?;
    let mut old_nodes = old.as_ref().map(|old| Bench::new(old, 1)).transpose()?;
    let mut founders = Vec::new();
    for nodes in [&mut nodes].into_iter().chain(&mut old_nodes) {
        founders.push(nodes.form(tasks).await?.to_string());
    }
    let (direct, next_id) = (&Direct::new()?, &AtomicU64::new(0));
    let baseline = match &old_nodes {
        Some(old) => (old.hosts(), "wait=true"),
        None => (nodes.hosts(), "wait=true&ordering=weak"),
    };
    let clusters = [(nodes.hosts(), "wait=true"), baseline].map(|(hosts, query)| Cluster {
        query,
        direct,
        hosts,
        next_id,
    });
    for workload in &WORKLOADS {
        for founder in &founders {
            direct
                .create(founder, "c", WEIGHT, SHARDS, REPLICAS.min(tasks))
                .await?;
        }
        for cluster in &clusters {
            // An unmeasured warm-up, which opens the connections between the nodes.
            cluster.turn(workload, &mut Measured::default()).await?;
        }
        let mut measured = Vec::new();
        for _ in 0..runs {
            measured.push(run(&clusters, workload).await?);
        }
        println!("{}", workload.name);
        if workload.batch == 1 {
            print("p50, ms", &measured, |run| {
                percentile(&run.latencies_ms, 50)
            })?;
            print("p99, ms", &measured, |run| {
                percentile(&run.latencies_ms, 99)
            })?;
        }
        let points = |run: &Measured| run.latencies_ms.len() as f64 * workload.batch as f64;
        print("points/s", &measured, |run| Some(points(run) / run.seconds))?;
        for founder in &founders {
            direct.delete(founder, "/collections/c").await?;
        }
    }
    for nodes in [nodes].into_iter().chain(old_nodes) {
        nodes.end().await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Alternates the two write orderings, and which goes first, so that background load and data growth affect both
/// equally.
async fn run(clusters: &[Cluster<'_>; 2], workload: &Workload) -> Result<[Measured; 2]> {
    let mut measured = [Measured::default(), Measured::default()];
    for turn in 0..workload.turns {
        let mut order: Vec<_> = clusters.iter().zip(&mut measured).collect();
        order.rotate_left(turn % 2);
        for (cluster, measured) in order {
            cluster.turn(workload, measured).await?;
        }
    }
    for measured in &mut measured {
        measured.latencies_ms.sort_by(f64::total_cmp);
    }
    Ok(measured)
}

impl Cluster<'_> {
    async fn turn(&self, workload: &Workload, measured: &mut Measured) -> Result<()> {
        let began = Instant::now();
        let clients = (0..workload.clients).map(|client| self.client(workload, client));
        let latencies = try_join_all(clients).await?;
        measured.seconds += began.elapsed().as_secs_f64();
        measured.latencies_ms.extend(latencies.concat());
        Ok(())
    }

    /// Writes new points round-robin through all nodes.
    async fn client(&self, workload: &Workload, client: usize) -> Result<Vec<f64>> {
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
                .upsert(host, "c", first..first + workload.batch, WEIGHT, self.query)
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
        .filter_map(|[default, baseline]| metric(default).zip(metric(baseline)));
    let (default, baseline): (Vec<f64>, Vec<f64>) = pairs.unzip();
    let ratios = default
        .iter()
        .zip(&baseline)
        .map(|(default, baseline)| default / baseline)
        .collect();
    let spread = |values| Spread::of(values).context("no write was measured");
    let (ratio, default, baseline) = (spread(ratios)?, spread(default)?, spread(baseline)?);
    println!(
        "  {name:<9} default {:.2}, baseline {:.2}; default/baseline: median {:.3}, from {:.3} to {:.3}",
        default.median, baseline.median, ratio.median, ratio.min, ratio.max
    );
    Ok(())
}
