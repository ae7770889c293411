//! Measures a disaster recovery, compared with restoring the same files into Qdrant nodes without the entrypoint.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use serde::Serialize;

use super::plain::{Files, Source};
use super::{COPIES, LIMIT, Loaded, SHARDS};
use crate::bench::broken;
use crate::observe::logs::Tails;
use crate::report::figures::Spread;
use crate::timing;
use crate::world::backups::Backup;
use crate::world::{Plan, World};

/// The results of the restore benchmark, with durations in seconds.
#[derive(Debug, Serialize)]
pub(super) struct Restoring {
    /// From `restore.begun` to `restore.finished` in the controller's log.
    ours_s: Option<Spread>,
    /// From the total loss until all tasks are ready, including the time to detect the loss.
    loss_to_serving_s: Option<Spread>,
    /// The age of the newest backup when the cluster was lost.
    age_s: Option<Spread>,
    /// The time to detect the loss.
    silence_s: f64,
    by_hand_http_s: Option<Spread>,
    by_hand_file_s: Option<Spread>,
    to_http: Option<f64>,
    to_file: Option<f64>,
}

/// The measurements of one total loss.
pub(super) struct Lost {
    pub(super) restored: f64,
    serving: f64,
    age: f64,
}

pub(super) async fn measure(
    plan: &Plan,
    loaded: &Loaded,
    runs: usize,
) -> Result<(Restoring, Option<u64>)> {
    let (mut ours, mut serving, mut ages) = (Vec::new(), Vec::new(), Vec::new());
    let (mut http, mut file) = (Vec::new(), Vec::new());
    let mut peak = None;
    let backup = loaded.backup().await?;
    let files = Files::export(&loaded.world, &backup, loaded.weight)?;
    for run in 1..=runs {
        let lost = lose(&loaded.world, &backup)
            .await
            .context("disaster recovery")?;
        peak = peak.max(loaded.peak_kib());
        loaded.settled(&loaded.hosts(), true).await?;
        let points = loaded.amount.points;
        let by_http = files.restore(plan, Source::Http, 1, points).await?;
        let by_file = files.restore(plan, Source::Directory, 1, points).await?;
        println!(
            "restore, run {run}: ours {:.2} s, {:.2} s from the loss to serving; plain Qdrant {by_http:.2} s by \
             HTTP, {by_file:.2} s from a directory",
            lost.restored, lost.serving
        );
        ours.push(lost.restored);
        serving.push(lost.serving);
        ages.push(lost.age);
        http.push(by_http);
        file.push(by_file);
    }
    let (ours, http, file) = (Spread::of(ours), Spread::of(http), Spread::of(file));
    let ratio = |hand: Option<Spread>| Some(ours?.median / hand?.median);
    let figures = Restoring {
        ours_s: ours,
        loss_to_serving_s: Spread::of(serving),
        age_s: Spread::of(ages),
        silence_s: super::LOSS.as_secs_f64(),
        by_hand_http_s: http,
        by_hand_file_s: file,
        to_http: ratio(http),
        to_file: ratio(file),
    };
    Ok((figures, peak))
}

impl Restoring {
    pub(super) fn print(&self) {
        let show = |spread: Option<Spread>| spread.map_or("–".into(), |it| it.to_string());
        let ratio = |ratio: Option<f64>| ratio.map_or("–".into(), |it| format!("{it:.2}"));
        println!("restore of {SHARDS} shards × {COPIES} replicas");
        println!("  ours, begun to finished   {}", show(self.ours_s));
        println!("  manual, over HTTP         {}", show(self.by_hand_http_s));
        println!("  manual, from a directory  {}", show(self.by_hand_file_s));
        println!(
            "  ratios: {} and {}",
            ratio(self.to_http),
            ratio(self.to_file)
        );
        println!(
            "  total loss to serving {}, of which {:.0} s to detect the loss; age of the backup {}",
            show(self.loss_to_serving_s),
            self.silence_s,
            show(self.age_s)
        );
    }
}

/// Kills every task and deletes its disk, then waits until the cluster serves the data of `backup`, the newest backup.
pub(super) async fn lose(world: &World, backup: &Backup) -> Result<Lost> {
    let tasks = world.ecs.running();
    let (wanted, last) = (tasks.len(), tasks.iter().map(|task| task.number).max());
    let planned = backup.plan.as_ref().context("a plan")?.planned;
    let begun = Instant::now();
    let age = Timestamp::now().duration_since(planned.to_string().parse::<Timestamp>()?);
    world.kill_all(&tasks, "total loss").await.map_err(broken)?;
    let limit = Instant::now() + LIMIT;
    loop {
        let sample = world.observer.latest();
        let new = sample.running().filter(|view| Some(view.task) > last);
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
    Ok(Lost {
        restored,
        serving,
        age: age.as_secs_f64(),
    })
}

/// The time between the restore's start and end events in the logs of the newest tasks.
fn restored(world: &World, last: Option<usize>, backup: &Backup) -> Result<f64> {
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
                    let of = backup.id.to_string();
                    ensure!(line.text.contains(&of), "not {of}: {}", line.text);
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
