//! `bench-restore`: times a disaster recovery, compared with restoring the same files into plain Qdrant.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;

use super::plain::{Files, Source};
use super::{Amount, COPIES, LIMIT, Loaded, cluster};
use crate::bench::{Pair, broken};
use crate::direct::Weight;
use crate::observe::logs::Tails;
use crate::timing;
use crate::world::backups::{self, Backup};
use crate::world::{Plan, World};

/// The durations of one total loss, in seconds.
pub(super) struct Lost {
    /// From `restore.begun` to `restore.finished` in the controller's log.
    pub(super) restored: f64,
    /// From the loss until all tasks are ready, including the time to detect the loss.
    serving: f64,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// When a step fails.
pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    amount: Amount,
) -> Result<ExitCode> {
    let weight = Weight {
        dimensions: amount.dimensions,
        payload: 0,
    };
    let loaded = Loaded::begin(cluster(plan, tasks, COPIES).await?, amount, weight, COPIES).await?;
    let backup = loaded.backup().await?;
    let files = Files::export(&loaded.world, &backup, weight)?;
    let (mut ours, mut http, mut file) = (Vec::new(), Vec::new(), Vec::new());
    for run in 1..=runs {
        let lost = lose(&loaded.world, &backup)
            .await
            .context("disaster recovery")?;
        loaded.settled(&loaded.hosts(), true).await?;
        let by_http = files.restore(plan, Source::Http, 1, amount.points).await?;
        let by_file = files
            .restore(plan, Source::Directory, 1, amount.points)
            .await?;
        println!(
            "restore, run {run}: ours {:.2} s, {:.2} s from the loss to serving; plain Qdrant {by_http:.2} s by \
             HTTP, {by_file:.2} s from a directory",
            lost.restored, lost.serving
        );
        ours.push(lost.restored);
        http.push(by_http);
        file.push(by_file);
    }
    loaded.print_memory().await;
    loaded.world.end().await;
    Pair::of(ours.clone(), http).print("restore, beside plain Qdrant over HTTP");
    Pair::of(ours, file).print("restore, beside plain Qdrant from a directory");
    Ok(ExitCode::SUCCESS)
}

/// Kills every task and deletes its disk, then waits until the cluster serves the data of `backup`.
///
/// Nothing may have been written since `backup`. The leader adds backups of its own, for example after a recovery, so
/// any later one holds the same data.
pub(super) async fn lose(world: &World, backup: &Backup) -> Result<Lost> {
    let tasks = world.ecs.running();
    let (wanted, last) = (tasks.len(), tasks.iter().map(|task| task.number).max());
    let begun = Instant::now();
    world.kill_all(&tasks, "total loss").await.map_err(broken)?;
    let limit = Instant::now() + LIMIT;
    loop {
        let sample = world.observer.latest();
        let new = sample.running_after(last);
        if new.filter(|view| view.ready()).count() == wanted {
            break;
        }
        if Instant::now() > limit {
            bail!("not served after {LIMIT:?}: {}", sample.describe());
        }
        tokio::time::sleep(timing::LOOK).await;
    }
    let serving = begun.elapsed().as_secs_f64();
    let restored = restored(world, last, backup)?;
    Ok(Lost { restored, serving })
}

/// The time between the restore's start and end events in the logs of the newest tasks.
fn restored(world: &World, last: Option<usize>, backup: &Backup) -> Result<f64> {
    let stored = backups::all(world)?.into_iter().map(|it| it.id);
    let with_same_data: Vec<_> = stored.filter(|id| *id >= backup.id).collect();
    let mut tails = Tails::default();
    let (mut from, mut to) = (None::<Timestamp>, None::<Timestamp>);
    for task in world.ecs.tasks() {
        if Some(task.number) <= last {
            continue;
        }
        for line in tails.read(task.number, &task.log) {
            let at = || line.timestamp.parse::<Timestamp>();
            match line.event.as_str() {
                "restore.begun" => {
                    ensure!(
                        (with_same_data.iter()).any(|id| line.text.contains(&id.to_string())),
                        "neither backup {} nor a later one was restored: {}",
                        backup.id,
                        line.text
                    );
                    from = Some(at().context("a time")?);
                }
                "restore.finished" => to = Some(at().context("a time")?),
                _ => {}
            }
        }
    }
    let (from, to) = (
        from.context("a restore begins")?,
        to.context("it finishes")?,
    );
    Ok(to.duration_since(from).as_secs_f64())
}
