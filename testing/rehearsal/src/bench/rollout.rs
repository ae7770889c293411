//! `bench-rollout`: search latency while a rolling update moves a large collection, against the same load at rest, and
//! beside a scripted update of plain Qdrant.
//!
//! One run replaces one task, so as many runs as tasks make a whole update. Searches start on a fixed schedule and are
//! timed from their scheduled start, so that a slow server does not reduce the load.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::backup::Amount;
use super::managed::Managed;
use super::manual::Manual;
use super::placement::Collections;
use super::{Pair, percentile};
use crate::direct::Direct;
use crate::report::figures::Spread;
use crate::world::Plan;

const COLLECTION: &str = "bench";
/// Searches a second.
const RATE: u32 = 100;
/// The length of a window at rest.
const WINDOW: Duration = Duration::from_secs(10);

/// Prints the p99 of each run, and the ratio of the medians during the update and at rest.
///
/// # Errors
/// When an update fails.
pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    amount: Amount,
) -> Result<ExitCode> {
    let collections = Collections::large(COLLECTION, amount.points, amount.dimensions)?;
    // Without an HNSW graph, a filter limits each search to about as many points as an HNSW search scores.
    let among: Vec<u64> = (0..1000).map(|nth| nth * amount.points / 1000).collect();
    let load = Load {
        direct: collections.direct.clone(),
        query: json!({"query": vec![1; amount.dimensions], "filter": {"must": [{"has_id": among}]}}),
        rate: plan.rate.unwrap_or(RATE),
        window: plan.lasting.unwrap_or(WINDOW),
        runs,
    };
    let managed = Managed::start(plan, (tasks, tasks), &collections, &[]).await?;
    let ours = load
        .measure("ours", &|| managed.serving(), async || managed.roll().await)
        .await?;
    managed.end().await?;
    let mut manual = Manual::start(plan, tasks, &collections).await?;
    let serving = manual.serving.subscribe();
    let raw = load
        .measure("raw", &|| serving.borrow().clone(), async || {
            manual.roll(1).await
        })
        .await?;
    manual.end().await?;
    Pair::of(ours, raw).print("one task replaced under the load");
    Ok(ExitCode::SUCCESS)
}

struct Load {
    direct: Direct,
    query: Value,
    rate: u32,
    window: Duration,
    runs: usize,
}

impl Load {
    /// Prints the latencies at rest and during `roll`, and returns the seconds that each `roll` took.
    async fn measure(
        &self,
        name: &str,
        hosts: &dyn Fn() -> Vec<String>,
        mut roll: impl AsyncFnMut() -> Result<f64>,
    ) -> Result<Vec<f64>> {
        let (mut resting, mut rolling, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
        // The first window only warms up connections and caches.
        self.during(hosts, tokio::time::sleep(self.window)).await?;
        for _ in 0..self.runs {
            resting.push(self.during(hosts, tokio::time::sleep(self.window)).await?.1);
        }
        for _ in 0..self.runs {
            let (took, p99) = self.during(hosts, roll()).await?;
            let took = took?;
            println!("{name}: one task replaced in {took:.1} s, p99 {p99:.1} ms");
            seconds.push(took);
            rolling.push(p99);
        }
        println!("{name}: p99 at rest {resting:.1?} ms, during the update {rolling:.1?} ms");
        let (resting, rolling) = Spread::of(resting)
            .zip(Spread::of(rolling))
            .context("no runs")?;
        let (resting, rolling) = (resting.median, rolling.median);
        println!(
            "{name}: medians {resting:.1} and {rolling:.1} ms, ratio {:.2}",
            rolling / resting
        );
        Ok(seconds)
    }

    /// Searches until `what` completes. Returns its result and the p99 in milliseconds. A failed search is
    /// printed, and counts as infinitely slow.
    async fn during<T>(
        &self,
        hosts: &dyn Fn() -> Vec<String>,
        what: impl Future<Output = T>,
    ) -> Result<(T, f64)> {
        let mut tick = tokio::time::interval(Duration::from_secs(1) / self.rate);
        let (mut searches, mut what) = (JoinSet::new(), std::pin::pin!(what));
        let done = loop {
            let due = tokio::select! {
                done = &mut what => break done,
                due = tick.tick() => due,
            };
            let hosts = hosts();
            let host = searches
                .len()
                .checked_rem(hosts.len())
                .and_then(|at| hosts.get(at));
            let host = host.context("no task is ready")?.clone();
            let (direct, query) = (self.direct.clone(), self.query.clone());
            searches.spawn(async move {
                let path = format!("/collections/{COLLECTION}/points/query");
                let found = direct.post(&host, &path, &query).await;
                found.with_context(|| format!("search through {host}"))?;
                anyhow::Ok(due.elapsed().as_secs_f64() * 1000.0)
            });
        };
        let latencies = searches.join_all().await.into_iter().map(|latency| {
            latency.unwrap_or_else(|error| {
                println!("failed: {error:#}");
                f64::INFINITY
            })
        });
        let mut latencies: Vec<f64> = latencies.collect();
        latencies.sort_by(f64::total_cmp);
        Ok((done, percentile(&latencies, 99).context("no searches")?))
    }
}
