//! `bench-restic`: the CPU time of a first backup to a directory, compared with the `restic` on the path, which stores the
//! same shard streams.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::{Amount, COLLECTION, Loaded, SHARDS, start};
use crate::bench::Pair;
use crate::direct::{Direct, Weight};
use crate::ecs::process;
use crate::report::figures::Spread;
use crate::scenario::Setup;
use crate::world::Plan;

pub(crate) async fn main(plan: &Plan, runs: usize, amount: Amount) -> Result<ExitCode> {
    let weight = Weight {
        dimensions: amount.dimensions,
        payload: 0,
    };
    let gigabytes = (amount.points * amount.dimensions as u64 * 4) as f64 / 1e9;
    let (mut ours, mut qdrant, mut theirs) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..runs {
        let loaded = Loaded {
            world: start(plan, Setup::new(1), 1).await?,
            direct: Direct::new()?,
            weight,
            amount,
        };
        let (direct, host) = (&loaded.direct, loaded.hosts().pop().context("a task")?);
        direct.create(&host, COLLECTION, weight, SHARDS, 1).await?;
        let points = 0..amount.points;
        direct
            .fill(&loaded.hosts(), COLLECTION, points, weight)
            .await?;
        direct.seal(&host, COLLECTION).await?;
        loaded.optimized().await?;

        let before = cpu_seconds(&loaded)?;
        loaded.backup().await?;
        let after = cpu_seconds(&loaded)?;
        ours.push((after.0 - before.0) / gigabytes);
        qdrant.push((after.1 - before.1) / gigabytes);

        let folder = tempfile::tempdir_in(loaded.world.folder())?;
        let (streams, repository) = (folder.path().join("in"), folder.path().join("out"));
        tokio::fs::create_dir(&streams).await?;
        for shard in direct.local_shards(&host, COLLECTION).await? {
            let mut file = tokio::fs::File::create(streams.join(shard.to_string())).await?;
            let mut stream = direct.stream(&host, COLLECTION, shard).await?;
            while let Some(bytes) = stream.chunk().await? {
                file.write_all(&bytes).await?;
            }
            file.flush().await?;
        }
        restic(&repository, &["init"]).await?;
        // Deriving the key takes the same time for any amount of data.
        let opening = restic(&repository, &["snapshots"]).await?;
        let backup = restic(&repository, &["backup", &streams.to_string_lossy()]).await?;
        theirs.push((backup - opening) / gigabytes);
        loaded.world.end().await;
    }
    Pair::of(ours, theirs).print("CPU seconds for each GB of vectors, beside restic");
    let qdrant = Spread::of(qdrant).context("no runs")?;
    println!("Qdrant adds {qdrant} for its streams, which restic would need too");
    Ok(ExitCode::SUCCESS)
}

/// The CPU time so far of the only entrypoint, and of its Qdrant.
fn cpu_seconds(loaded: &Loaded) -> Result<(f64, f64)> {
    let task = loaded.world.ecs.running().pop().context("a task")?;
    let pid = task.process().context("a process")?.pid;
    let below = process::descendants(pid).into_iter();
    let own = process::cpu_seconds(pid).context("the entrypoint has ended")?;
    Ok((own, below.filter_map(process::cpu_seconds).sum()))
}

/// Runs restic, and returns its CPU time.
async fn restic(repository: &Path, arguments: &[&str]) -> Result<f64> {
    let output = Command::new("bash")
        .args([
            "-c",
            "TIMEFORMAT='%U %S'; time restic --no-cache --quiet \"$@\"",
            "restic",
        ])
        .args(arguments)
        .env("RESTIC_REPOSITORY", repository)
        .env("RESTIC_PASSWORD", "bench")
        .env("LC_ALL", "C")
        .output()
        .await?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "restic failed: {text}");
    let times = text.lines().last().unwrap_or_default().split(' ');
    times.map(|time| Ok(time.parse::<f64>()?)).sum()
}
