//! `bench-slow-store`: the throughput of one task's first backup and restore when each store request takes 20 ms. The
//! baseline is the same store without the delay, which shows the machine's limit.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use entrypoint::backup::restore_request::Ask;
use planner::records::RestoreJobState;

use super::{LIMIT, SHARDS, backup, size_of, start};
use crate::bench::broken;
use crate::direct::{Direct, Weight};
use crate::efs::{Efs, Fault};
use crate::report::figures::Spread;
use crate::scenario::Setup;
use crate::world::{Plan, World, restores};
use crate::{observe, timing};

const LATENCY: Duration = Duration::from_millis(20);

pub(crate) async fn main(
    plan: &Plan,
    runs: usize,
    points: u64,
    dimensions: usize,
) -> Result<ExitCode> {
    if let Some(why) = Efs::cannot_break() {
        println!("skipped: {why}");
        return Ok(ExitCode::SUCCESS);
    }
    let mut setup = Setup::new(1);
    setup.breakable_store = true;
    let (world, direct) = (start(plan, setup, 1).await?, Direct::new()?);
    let weight = Weight {
        dimensions,
        payload: 0,
    };
    let mut results = [LATENCY, Duration::ZERO].map(|latency| (latency, Vec::new(), Vec::new()));
    let mut ids = 0..points;
    for run in 1..=runs {
        for (latency, backups, restores) in &mut results {
            // New ids produce new vectors, so none of their chunks are in the repository yet.
            ids = ids.end..ids.end + points;
            let host = world.leader().map_err(broken)?.address.to_string();
            direct.create(&host, "original", weight, SHARDS, 1).await?;
            direct
                .fill(std::slice::from_ref(&host), "original", ids.clone(), weight)
                .await?;
            world.efs.set(Fault::Latency(*latency));
            let backup = backup(&world, Some("original")).await?;
            let megabytes = size_of(&backup) as f64 / 1e6;
            let ask = Ask {
                owner: "rehearsal".to_owned(),
                collection: Some("original".into()),
                backup: Some(backup.id),
                new_name: Some("restored".into()),
                ..Ask::default()
            };
            let seconds = (backup.lasted()?.as_secs_f64(), restore(&world, &ask).await?);
            world.efs.set(Fault::None);
            println!(
                "run {run}, {latency:?} a request, {megabytes:.0} MB: backup {:.2} s, restore {:.2} s",
                seconds.0, seconds.1
            );
            backups.push(megabytes / seconds.0);
            restores.push(megabytes / seconds.1);
            for name in ["original", "restored"] {
                direct
                    .delete(&host, &format!("/collections/{name}"))
                    .await?;
            }
        }
    }
    world.end().await;
    for (latency, backups, restores) in results {
        let [backup, restore] = [backups, restores]
            .map(|rates| Spread::of(rates).map_or(f64::NAN, |spread| spread.median));
        println!("{latency:?} a request: first backup {backup:.0} MB/s, restore {restore:.0} MB/s");
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a manual restore, and returns the time in seconds from when it starts loading shards until it finishes.
async fn restore(world: &World, ask: &Ask) -> Result<f64> {
    let task = world.leader().map_err(broken)?;
    let client = observe::ask::client()?;
    restores::ask(&task, ask).await?;
    let (asked, mut loading) = (Instant::now(), None);
    loop {
        let status = observe::ask::look(&client, &task).await.status;
        if status.is_some_and(|status| status.restore.contains("Loading")) {
            loading.get_or_insert_with(Instant::now);
        }
        match restores::job(&task)
            .await?
            .context("the job has disappeared")?
            .state
        {
            RestoreJobState::Finished => {
                return Ok(loading.unwrap_or(asked).elapsed().as_secs_f64());
            }
            RestoreJobState::Failed(why) => bail!("the restore failed: {why}"),
            _ => ensure!(
                asked.elapsed() < LIMIT,
                "the restore takes more than {LIMIT:?}"
            ),
        }
        tokio::time::sleep(timing::LOOK).await;
    }
}
