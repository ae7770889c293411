//! `bench-many`: with many small collections, measures the idle request load on Qdrant and the time to replace a killed
//! follower's replicas, against a scripted baseline.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use entrypoint::CanaryOutcome as Outcome;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};

use super::raw::Bench;
use super::{Pair, broken};
use crate::direct::{Direct, Weight};
use crate::ecs::process;
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::report::figures::Spread;
use crate::scenario::Setup;
use crate::timing;
use crate::world::{Plan, World};

const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};
const LIMIT: Duration = Duration::from_secs(1800);
/// How long Raft must be idle for the cluster to count as stable.
const WINDOW: Duration = Duration::from_secs(10);
/// Concurrency levels for the baseline repair. Each is tried once, and later runs use the fastest.
const AT_ONCE: [usize; 3] = [4, 16, 64];

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When one of the runs fails.
pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    collections: usize,
) -> Result<ExitCode> {
    let many = Many {
        direct: Direct::new()?,
        names: (0..collections)
            .map(|number| format!("c{number}"))
            .collect(),
    };
    let ours = many.by_ours(plan, tasks, runs).await?;
    let baseline = many.baseline(plan, tasks, runs).await?;
    Pair::of(ours, baseline).print("all replicas restored, excluding failure detection");
    Ok(ExitCode::SUCCESS)
}

/// Prints the idle request rate and resource use of the controller's task, and the cost of scrapes and canary runs.
async fn costs_at_rest(leader: &Task) -> Result<()> {
    const COUNTED: Duration = Duration::from_secs(30);
    let pid = leader
        .process()
        .context("the controller's task has no process")?
        .pid;
    let used = || -> Result<(f64, f64)> {
        let requests = std::fs::read_to_string(&leader.log)?
            .matches(" HTTP/")
            .count();
        Ok((
            requests as f64,
            process::cpu_seconds(pid).context("read the controller's CPU time")?,
        ))
    };
    let before = used()?;
    tokio::time::sleep(COUNTED).await;
    let (after, seconds) = (used()?, COUNTED.as_secs_f64());
    println!(
        "idle: {:.1} requests/s to the leader's Qdrant; the controller uses {:.2} % of a core and {} KiB",
        (after.0 - before.0) / seconds,
        (after.1 - before.1) / seconds * 100.0,
        process::resident_kib(pid).context("read the controller's memory use")?
    );
    ask::canary(leader).await?;
    tokio::time::sleep(COUNTED).await;
    let by_canary = (used()?.0 - after.0) - (after.0 - before.0);
    println!("a canary run causes about {by_canary:.0} requests");
    let (client, mut scrapes, mut canaries) = (ask::client()?, Vec::new(), Vec::new());
    for _ in 0..21 {
        let begun = Instant::now();
        ask::figure(&client, leader, "entrypoint_ready")
            .await
            .context("scrape the metrics")?;
        scrapes.push(begun.elapsed().as_secs_f64() * 1000.0);
    }
    for _ in 0..5 {
        let answer = ask::canary(leader).await?;
        let canary: Outcome = serde_json::from_str(&answer).context(answer)?;
        canaries.push(canary.succeeded().then_some(canary.seconds));
    }
    let scrape = Spread::of(scrapes).context("scrapes")?.median;
    println!("a scrape: {scrape:.1} ms; canaries: {canaries:.2?} s");
    Ok(())
}

struct Many {
    direct: Direct,
    names: Vec<String>,
}

impl Many {
    async fn by_ours(&self, plan: &Plan, tasks: usize, runs: usize) -> Result<Vec<f64>> {
        const DEAD: u32 = 10;
        let mut setup = Setup::new(tasks);
        setup.env = timing::PRODUCTION
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        setup
            .env
            .push(("ENTRYPOINT_DEAD_TIMEOUT", format!("{DEAD}s")));
        setup.env.extend(
            [
                ("ENTRYPOINT_BACKUP_INTERVAL", "24h"),
                ("ENTRYPOINT_ECS_POLL", "15s"),
                ("ENTRYPOINT_STORE_TIMEOUT", "5s"),
            ]
            .map(|(name, value)| (name, value.to_owned())),
        );
        setup.allowed.events = vec!["*"];
        let world = World::build(plan, setup).await?;
        world.ecs.scale(tasks);
        world.rest(tasks).await.map_err(broken)?;
        let leader = world.leader().map_err(broken)?;
        let host = leader.address.to_string();
        world.observer.stop();
        self.load(&host).await?;
        self.at_rest(&host).await?;
        costs_at_rest(&leader).await?;
        let mut times = Vec::new();
        for _ in 0..runs {
            let victim = world
                .ecs
                .running()
                .into_iter()
                .find(|task| task.number != leader.number);
            let victim = victim.context("no follower found")?;
            let dead = self.number(&victim.address.to_string(), "/peer_id").await?;
            let begun = Instant::now();
            victim.destroy();
            for name in &self.names {
                self.complete(&host, name, dead).await?;
            }
            times.push(begun.elapsed().as_secs_f64() - f64::from(DEAD));
            let peak = leader.process().and_then(|it| process::peak_kib(it.pid));
            println!(
                "ours: {times:.1?} s; the controller held {} KiB at most",
                peak.context("read the controller's memory use")?
            );
            self.at_rest(&host).await?;
        }
        world.end().await;
        Ok(times)
    }

    async fn baseline(&self, plan: &Plan, tasks: usize, runs: usize) -> Result<Vec<f64>> {
        let mut bench = Bench::new(&plan.qdrant, plan.zones)?;
        let first = bench.form(tasks).await?;
        let host = first.to_string();
        self.load(&host).await?;
        let (mut tried, mut times) = (Vec::<(f64, usize)>::new(), Vec::new());
        while times.len() < runs {
            let best = tried.iter().min_by(|one, other| one.0.total_cmp(&other.0));
            let at_once = AT_ONCE
                .get(tried.len())
                .or(best.map(|(_, at_once)| at_once));
            let at_once = *at_once.context("no concurrency level to try")?;
            let victim = bench.nodes.remove(1);
            let dead = self.number(&victim.address.to_string(), "/peer_id").await?;
            let begun = Instant::now();
            victim.process.signal(nix::sys::signal::Signal::SIGKILL);
            self.direct
                .delete(
                    &host,
                    &format!("/cluster/peer/{dead}?force=true&timeout=600"),
                )
                .await?;
            bench.start(Some(first)).await?;
            bench
                .until("the new node to become a voter", async |bench| {
                    bench.votes(tasks - 1).await
                })
                .await?;
            let new = bench
                .raft(tasks - 1)
                .await
                .context("the new node did not respond")?
                .peer_id;
            let repairs = stream::iter(&self.names).map(|name| self.repair(&host, name, dead, new));
            repairs
                .buffer_unordered(at_once)
                .try_collect::<()>()
                .await?;
            let took = begun.elapsed().as_secs_f64();
            println!("raw, {at_once} at a time: {took:.1} s");
            match tried.len() < AT_ONCE.len() {
                true => tried.push((took, at_once)),
                false => times.push(took),
            }
            if tried.len() == AT_ONCE.len() && times.is_empty() {
                times.extend(tried.iter().map(|(took, _)| *took).reduce(f64::min));
            }
        }
        bench.end().await;
        Ok(times)
    }

    async fn repair(&self, host: &str, name: &str, dead: u64, new: u64) -> Result<()> {
        let copies = self.direct.copies(host, name).await?.all;
        for holders in copies.chunk_by(|one, other| one.0 == other.0) {
            if let [(shard, from, _), _] = holders {
                let copy = json!({"replicate_shard": {"shard_id": shard, "from_peer_id": from, "to_peer_id": new}});
                self.direct
                    .post(
                        host,
                        &format!("/collections/{name}/cluster?timeout=60"),
                        &copy,
                    )
                    .await?;
            }
        }
        self.complete(host, name, dead).await
    }

    async fn load(&self, host: &str) -> Result<()> {
        let begun = Instant::now();
        let body = json!({
            "vectors": {"size": WEIGHT.dimensions, "distance": "Dot"},
            "shard_number": 2, "replication_factor": 3,
            "wal_config": {"wal_capacity_mb": 1}, "optimizers_config": {"default_segment_number": 1},
        });
        for name in &self.names {
            self.direct
                .put(host, &format!("/collections/{name}?timeout=60"), &body)
                .await?;
            self.direct
                .fill(&[host.to_owned()], name, 0..20, WEIGHT)
                .await?;
        }
        println!(
            "{} collections after {:.0?}",
            self.names.len(),
            begun.elapsed()
        );
        Ok(())
    }

    async fn complete(&self, host: &str, name: &str, dead: u64) -> Result<()> {
        let begun = Instant::now();
        loop {
            let copies = self.direct.copies(host, name).await?;
            if copies.settled(6) && copies.all.iter().all(|(_, peer, _)| *peer != dead) {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < LIMIT,
                "{name} is not complete: {copies:?}"
            );
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
    }

    async fn at_rest(&self, host: &str) -> Result<()> {
        let (begun, mut before) = (Instant::now(), None);
        loop {
            let commit = self.number(host, "/raft_info/commit").await?;
            if before.replace(commit) == Some(commit) {
                println!("stable after {:.0?}", begun.elapsed());
                return Ok(());
            }
            ensure!(begun.elapsed() < LIMIT, "the cluster did not stabilize");
            tokio::time::sleep(WINDOW).await;
        }
    }

    /// A numeric field of `GET /cluster`.
    async fn number(&self, host: &str, at: &str) -> Result<u64> {
        let cluster = self.direct.get(host, "/cluster").await?;
        cluster
            .pointer(at)
            .and_then(Value::as_u64)
            .with_context(|| format!("no {at} in {cluster}"))
    }
}
