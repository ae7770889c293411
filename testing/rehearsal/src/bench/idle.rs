//! `bench-idle`: the CPU time, memory and requests of an idle entrypoint, beside those of its Qdrant.
//!
//! The settings are the production defaults, except that the canary runs only on request. The simulated ECS checks
//! `/livez` and `/readyz` four times a second, far more often than AWS does.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::managed::Managed;
use super::placement::Collections;
use crate::ecs::process;
use crate::ecs::task::Task;
use crate::observe::ask;
use crate::report::figures::Spread;
use crate::world::Plan;

const WINDOW: Duration = Duration::from_secs(30);

/// Prints the resource use of each of `runs` windows, and then the cost of scrapes and canary runs.
///
/// # Errors
/// When the cluster does not form, or a process cannot be read.
pub(crate) async fn main(plan: &Plan, tasks: usize, runs: usize) -> Result<ExitCode> {
    let collections = Collections::tiny(plan.times.unwrap_or(1))?;
    let env = [
        ("ENTRYPOINT_DEAD_TIMEOUT", "20s"),
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h"),
        ("ENTRYPOINT_ECS_POLL", "15s"),
    ];
    let managed = Managed::start(plan, (tasks, tasks), &collections, &env).await?;
    let leader = managed.leader().await?;
    let mut others = managed.world.ecs.running().into_iter();
    let follower = others.find(|task| task.number != leader.number);
    let pid = |task: &Task| task.process().map(|process| process.pid);
    let processes = [
        ("controller", pid(&leader)),
        ("follower", follower.as_deref().and_then(pid)),
        ("the leader's Qdrant", leader.below().first().copied()),
    ];
    let processes: Vec<_> = processes
        .into_iter()
        .filter_map(|(name, pid)| Some((name, pid?)))
        .collect();
    let window = plan.lasting.unwrap_or(WINDOW);
    // The first window is not counted: it includes the work that follows the creation of the collections.
    sample(&leader, &processes, window).await?;
    let mut samples = Vec::new();
    for _ in 0..runs {
        samples.push(sample(&leader, &processes, window).await?);
    }
    for (at, (name, pid)) in processes.iter().enumerate() {
        let cpu = samples.iter().filter_map(|(cpu, _)| cpu.get(at).copied());
        let Spread {
            min, median, max, ..
        } = Spread::of(cpu.collect()).context("no runs")?;
        let memory = process::resident_kib(*pid).zip(process::anonymous_kib(*pid));
        let (resident, anonymous) =
            memory.with_context(|| format!("read the memory use of {name}"))?;
        println!(
            "{name}: {median:.2} % of a core ({min:.2} to {max:.2}); {:.1} MiB resident, of which {:.1} MiB are anonymous",
            resident as f64 / 1024.0,
            anonymous as f64 / 1024.0,
        );
    }
    let requests = Spread::of(samples.iter().map(|(_, requests)| *requests).collect());
    let requests = requests.context("no runs")?.median;
    println!("{requests:.1} requests a second to the leader's Qdrant");
    monitoring(&leader).await?;
    managed.end().await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns each process's share of a core in percent, and the requests a second in the leader's log.
async fn sample(
    leader: &Task,
    processes: &[(&str, i32)],
    window: Duration,
) -> Result<(Vec<f64>, f64)> {
    let cpu = || {
        let all = processes.iter().map(|(_, pid)| process::cpu_seconds(*pid));
        all.collect::<Option<Vec<_>>>().context("read the CPU time")
    };
    let (before, asked) = (cpu()?, requests(leader)?);
    tokio::time::sleep(window).await;
    let seconds = window.as_secs_f64();
    let shares = cpu()?.into_iter().zip(before);
    let shares = shares.map(|(after, before)| (after - before) / seconds * 100.0);
    Ok((shares.collect(), (requests(leader)? - asked) / seconds))
}

/// The number of requests that the task's Qdrant has logged.
fn requests(task: &Task) -> Result<f64> {
    Ok(std::fs::read_to_string(&task.log)?
        .matches(" HTTP/")
        .count() as f64)
}

/// Prints the cost of a metrics scrape and of a canary run.
async fn monitoring(leader: &Task) -> Result<()> {
    let (client, mut scrapes, mut canaries) = (ask::client()?, Vec::new(), Vec::new());
    for _ in 0..21 {
        let begun = Instant::now();
        let scraped = ask::figure(&client, leader, "entrypoint_ready").await;
        scraped.context("scrape the metrics")?;
        scrapes.push(begun.elapsed().as_secs_f64() * 1000.0);
    }
    for _ in 0..5 {
        let answer = ask::canary(leader).await?;
        let canary: ask::Canary = serde_json::from_str(&answer).context(answer)?;
        canaries.push(canary.succeeded().then_some(canary.seconds));
    }
    let scrape = Spread::of(scrapes).context("scrapes")?.median;
    println!("a scrape: {scrape:.1} ms; canaries: {canaries:.2?} s");
    Ok(())
}
