//! `bench-log`: what the write log costs and gives, against the same cluster without it. Each run backs up an empty
//! collection, writes as fast as possible and then at a fixed rate, and kills all tasks. `--times N` first puts
//! N minutes' worth of that rate into the log, without waiting for each write.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use jiff::Timestamp;
use tokio::time::Instant;

use super::backup::Amount;
use super::{Pair, broken, percentile};
use crate::direct::{Direct, Weight};
use crate::ecs::process::{cpu_seconds, resident_kib};
use crate::observe::logs::all_lines;
use crate::scenario::Setup;
use crate::world::{Plan, World, backups};

const NAME: &str = "bench";
const CLIENTS: u32 = 8;
const RATE: u32 = 500;
const BATCH: u64 = 1000;
const WINDOW: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(3600);
const FIGURES: [&str; 7] = [
    "writes a second, as fast as possible",
    "their p99, ms",
    "the busiest entrypoint at the fixed rate, % of a core",
    "its memory, MiB",
    "writes before the loss",
    "seconds of them that are lost",
    "seconds from the new cluster's bootstrap to the end of its recovery",
];

pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    amount: Amount,
) -> Result<ExitCode> {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for run in 0..2 * runs {
        // Alternate which comes first.
        let has_log = matches!(run % 4, 0 | 3);
        let mut setup = Setup::new(tasks);
        let own = [
            ("ENTRYPOINT_HEARTBEAT", "1s"),
            ("ENTRYPOINT_CLAIM_TIMEOUT", "5s"),
            ("ENTRYPOINT_BACKUP_INTERVAL", "24h"),
            ("ENTRYPOINT_BACKUP_VERIFY", "off"),
            (
                "ENTRYPOINT_WRITE_LOG_KEEP",
                if has_log { "24h" } else { "off" },
            ),
        ];
        setup.env = own.map(|(name, value)| (name, value.to_owned())).into();
        (setup.allowed, setup.generations) = (super::any_warning(), 2);
        let quiet = Plan {
            quiet: true,
            ..plan.clone()
        };
        let world = World::build(&quiet, setup).await?;
        let minutes = plan.times.filter(|_| has_log).unwrap_or(0) as u64;
        let figures = measure(&world, amount, minutes * 60 * u64::from(RATE)).await;
        world.end().await;
        if has_log { &mut with } else { &mut without }.push(figures?);
    }
    for (at, name) in FIGURES.iter().enumerate() {
        let column = |runs: &[Vec<f64>]| runs.iter().filter_map(|it| it.get(at).copied()).collect();
        let pair = Pair::of(column(&with), column(&without));
        println!("{name}");
        for (side, spread) in [("with the log", pair.ours), ("without", pair.raw)] {
            let it = spread.context("there are no runs")?;
            println!(
                "  {side}: median {:.2}, from {:.2} to {:.2}",
                it.median, it.min, it.max
            );
        }
        println!("  ratio {:.2}", pair.ratio_of_medians.unwrap_or(f64::NAN));
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes single points for one window, at `rate` or as fast as possible. Returns each one's id, start and end.
async fn write(
    world: &World,
    next: &Cell<u64>,
    weight: Weight,
    rate: Option<u32>,
) -> Result<Vec<(u64, Instant, Instant)>> {
    let (direct, tasks) = (Direct::new()?, world.ecs.running());
    let length = rate.and(world.lasting).unwrap_or(WINDOW);
    let end = Instant::now() + length;
    let client = async |number: u32| {
        let task = tasks
            .iter()
            .cycle()
            .nth(number as usize)
            .context("no task is running")?;
        let (host, mut writes) = (task.address.to_string(), Vec::new());
        let mut pace =
            rate.map(|rate| tokio::time::interval(Duration::from_secs(CLIENTS.into()) / rate));
        while Instant::now() < end {
            if let Some(pace) = &mut pace {
                pace.tick().await;
            }
            let (id, began) = (next.replace(next.get() + 1), Instant::now());
            direct.write(&host, NAME, id, weight).await?;
            writes.push((id, began, Instant::now()));
        }
        anyhow::Ok(writes)
    };
    Ok(try_join_all((0..CLIENTS).map(client)).await?.concat())
}

/// When any task last logged this event. The launch of a task is no measure, because a failed join costs ten seconds.
fn last_logged(world: &World, event: &str) -> Result<Timestamp> {
    let lines = all_lines(world.ecs.tasks());
    let times = lines.filter(|it| it.event == event);
    let last = times.filter_map(|it| it.timestamp.parse().ok()).max();
    last.with_context(|| format!("no task has logged {event}"))
}

/// The values of [`FIGURES`].
async fn measure(world: &World, amount: Amount, backlog: u64) -> Result<Vec<f64>> {
    world.ecs.scale(world.size());
    world.rest(world.size()).await.map_err(broken)?;
    let (direct, leader, next) = (
        Direct::new()?,
        world.leader().map_err(broken)?,
        Cell::new(backlog),
    );
    let weight = Weight {
        dimensions: amount.dimensions,
        payload: 100,
    };
    let (host, copies) = (leader.address.to_string(), world.size().min(3));
    direct
        .create(&host, NAME, weight, world.size().div_ceil(3), copies)
        .await?;
    backups::ask(&leader, None).await?;
    let is_made = || backups::all(world).ok()?.pop()?.manifest;
    world
        .aim("the backup", TIMEOUT, is_made)
        .await
        .map_err(broken)?;
    world.observer.slow_down();

    for first in (0..backlog).step_by(BATCH as usize) {
        let last = backlog.min(first + BATCH) - 1;
        direct.upsert_each(&host, NAME, first..last, weight).await?;
        direct.write(&host, NAME, last, weight).await?;
    }
    let fast = write(world, &next, weight, None).await?;
    let mut latencies: Vec<_> = fast
        .iter()
        .map(|it| (it.2 - it.1).as_secs_f64() * 1000.0)
        .collect();
    latencies.sort_by(f64::total_cmp);
    let tasks = world.ecs.running();
    let pids = || tasks.iter().filter_map(|task| Some(task.process()?.pid));
    let (before, began): (Vec<_>, _) = (pids().filter_map(cpu_seconds).collect(), Instant::now());
    let paced = write(world, &next, weight, Some(world.rate.unwrap_or(RATE))).await?;
    let used = pids()
        .filter_map(cpu_seconds)
        .zip(before)
        .map(|(after, before)| after - before);
    let cpu = used.fold(0.0, f64::max) / began.elapsed().as_secs_f64();
    let memory = pids().filter_map(resident_kib).max().unwrap_or(0);

    let killed = Instant::now();
    world.kill_all(&tasks, "total loss").await.map_err(broken)?;
    let last = tasks.iter().map(|task| task.number).max();
    let ready = || {
        let sample = world.observer.latest();
        let view = sample.running_after(last).find(|it| it.ready())?;
        world.ecs.task(&view.id)
    };
    let task = world
        .aim("the recovery", TIMEOUT, ready)
        .await
        .map_err(broken)?;
    let recovery = last_logged(world, "restore.finished")?
        .duration_since(last_logged(world, "generation.formed")?);
    let ids = direct.ids(&task.address.to_string(), NAME).await?;
    let kept = ids.range(..backlog).count();
    ensure!(
        kept as u64 == backlog,
        "only {kept} of the first {backlog} writes are back"
    );
    let lost = fast.iter().chain(&paced).filter(|it| !ids.contains(&it.0));
    Ok(vec![
        fast.len() as f64 / WINDOW.as_secs_f64(),
        percentile(&latencies, 99).context("no writes")?,
        cpu * 100.0,
        memory as f64 / 1024.0,
        next.get() as f64,
        lost.map(|it| killed - it.2)
            .max()
            .unwrap_or_default()
            .as_secs_f64(),
        recovery.as_secs_f64(),
    ])
}
