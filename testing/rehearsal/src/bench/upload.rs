//! `bench-upload`: an upload over a live collection under a writer, compared with a first backup and a restore.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use planner::restore::request::RestoreRequest;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::backup::Amount;
use super::broken;
use super::snapshot::{Filled, curl, fill, start, timed};
use crate::direct::Direct;
use crate::ecs::process;
use crate::report::figures::Spread;
use crate::world::{Plan, World, backups, restores};

const POLL: Duration = Duration::from_millis(200);

pub(crate) async fn main(
    plan: &Plan,
    tasks: usize,
    runs: usize,
    amount: Amount,
    payload: usize,
) -> Result<ExitCode> {
    let world = start(plan, tasks).await?;
    let direct = Direct::new()?;
    let Filled {
        receiver, weight, ..
    } = fill(&world, &direct, amount, payload).await?;
    let host = receiver.address.to_string();
    direct.until_status(&host, "c", "green").await?;

    let backup = cpu_seconds(&world, async {
        backups::made(&world).await.map(drop).map_err(broken)
    })
    .await?;
    let restore = cpu_seconds(&world, restore_as_copy(&world)).await?;
    direct.delete(&host, "/collections/copy").await?;
    let (folder, snapshots) = (tempfile::tempdir()?, receiver.disk.join("snapshots/c"));
    let file = folder.path().join("whole");
    let taken = direct
        .post(&host, "/collections/c/snapshots", &Value::Null)
        .await?;
    let name = taken
        .get("name")
        .and_then(Value::as_str)
        .context("no name")?;
    std::fs::rename(snapshots.join(name), &file)?;
    let bytes = std::fs::metadata(&file)?.len();

    let form = format!("snapshot=@{}", file.display());
    let url = format!("http://{host}:6333/collections/c/snapshots/upload");
    let storage = receiver.disk.join("storage");
    let mut figures: [Vec<f64>; 5] = Default::default();
    for _ in 0..runs {
        let (is_over, mut took) = (CancellationToken::new(), 0.0);
        let upload = async {
            let _ends_the_others = is_over.clone().drop_guard();
            took = timed(curl(&["--form", &form, &url])).await?;
            Ok(())
        };
        let (cpu, reads, writes, growth) = tokio::join!(
            cpu_seconds(&world, upload),
            longest_gap(&is_over, async || direct
                .get(&host, "/collections/c/points/0")
                .await
                .is_ok()),
            longest_gap(&is_over, async || direct
                .write(&host, "c", 0, weight)
                .await
                .is_ok()),
            peak_growth(&is_over, &storage),
        );
        let run = [
            took,
            writes,
            reads,
            growth? as f64 / bytes as f64,
            cpu? / (backup + restore),
        ];
        figures
            .iter_mut()
            .zip(run)
            .for_each(|(all, figure)| all.push(figure));
        std::fs::remove_file(snapshots.join("whole"))?;
    }
    println!(
        "{} MB; CPU time of the first backup {backup:.1} s, of a restore {restore:.1} s",
        bytes / 1_000_000
    );
    let names = [
        "seconds for the upload",
        "most seconds without a write",
        "most seconds without a read",
        "peak growth of the receiver's data disk, to the file",
        "CPU time, to the backup's and the restore's",
    ];
    for (name, all) in names.into_iter().zip(figures) {
        let Spread {
            min, median, max, ..
        } = Spread::of(all).context("no runs")?;
        println!("{name}: {median:.2} ({min:.2} to {max:.2})");
    }
    world.end().await;
    Ok(ExitCode::SUCCESS)
}

/// Repeats a request until the upload `is_over`, and returns the longest time without a success. That includes a wait
/// for the closed name, which need not end in an error.
async fn longest_gap(is_over: &CancellationToken, succeeds: impl AsyncFn() -> bool) -> f64 {
    let (mut longest, mut last) = (Duration::ZERO, Instant::now());
    while !is_over.is_cancelled() {
        let (has_succeeded, ()) = tokio::join!(succeeds(), tokio::time::sleep(POLL));
        longest = longest.max(last.elapsed());
        if has_succeeded {
            last = Instant::now();
        }
    }
    longest.as_secs_f64()
}

async fn restore_as_copy(world: &World) -> Result<()> {
    let request = RestoreRequest {
        requested_by: "benchmark".to_owned(),
        collection: Some("c".into()),
        new_name: Some("copy".into()),
        ..RestoreRequest::default()
    };
    let leader = world.leader().map_err(broken)?;
    restores::ask(&leader, &request).await?;
    while !restores::job(&leader)
        .await?
        .is_some_and(|it| it.has_ended())
    {
        tokio::time::sleep(POLL).await;
    }
    Direct::new()?
        .get(&leader.address.to_string(), "/collections/copy")
        .await
        .map(drop)
}

/// What all entrypoints and Qdrants use during `work`.
async fn cpu_seconds(world: &World, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let used = || {
        let tasks = world.ecs.running();
        let pids = tasks.iter().flat_map(|task| {
            [
                task.process().map(|it| it.pid),
                task.below().first().copied(),
            ]
        });
        pids.map(|pid| process::cpu_seconds(pid?))
            .sum::<Option<f64>>()
            .context("read the CPU time")
    };
    let before = used()?;
    work.await?;
    Ok(used()? - before)
}

/// By how many bytes the files in `folder` grow at most, until the upload `is_over`.
async fn peak_growth(is_over: &CancellationToken, folder: &Path) -> Result<u64> {
    let size = async || {
        // Files vanish while it counts, so its exit code says nothing.
        let du = tokio::process::Command::new("du")
            .args(["--summarize", "--block-size=1"])
            .arg(folder)
            .output();
        let text = String::from_utf8(du.await?.stdout)?;
        anyhow::Ok(
            text.split_whitespace()
                .next()
                .context("du prints nothing")?
                .parse::<u64>()?,
        )
    };
    let before = size().await?;
    let mut peak = before;
    while !is_over.is_cancelled() {
        tokio::time::sleep(POLL).await;
        peak = peak.max(size().await?);
    }
    Ok(peak - before)
}
