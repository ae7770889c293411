//! `bench-snapshot`: a collection snapshot of a cluster and its upload, compared with the same for each shard by hand.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use super::backup::Amount;
use super::{Pair, broken};
use crate::direct::{Direct, Weight};
use crate::ecs::task::Task;
use crate::scenario::Setup;
use crate::timing;
use crate::world::{API_KEY, Plan, World};

const SHARDS: usize = 2;
const REPLICAS: usize = 3;

/// Each shard with the hosts of its replicas.
type Holders = Vec<(u64, Vec<String>)>;

/// A cluster with the timing of production, which makes no backup by itself.
async fn start(plan: &Plan, tasks: usize) -> Result<World> {
    let mut setup = Setup::new(tasks);
    let own = [
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h"),
        ("ENTRYPOINT_BACKUP_VERIFY", "off"),
        ("ENTRYPOINT_STORE_TIMEOUT", "30s"),
    ];
    let env = timing::PRODUCTION.iter().chain(&own);
    setup.env = env
        .map(|(name, value)| (*name, (*value).to_owned()))
        .collect();
    setup.allowed = super::any_warning();
    let world = World::build(
        &Plan {
            quiet: true,
            ..plan.clone()
        },
        setup,
    )
    .await?;
    world.ecs.scale(tasks);
    world.rest(tasks).await.map_err(broken)?;
    world.observer.stop();
    Ok(world)
}

/// The cluster once it has the collection `c`.
struct Filled {
    /// The task that gets the requests.
    pub receiver: Arc<Task>,
    pub hosts: Vec<String>,
    pub weight: Weight,
}

async fn fill(world: &World, direct: &Direct, amount: Amount, payload: usize) -> Result<Filled> {
    let running = world.ecs.running();
    let hosts: Vec<_> = running.iter().map(|it| it.address.to_string()).collect();
    let receiver = running.into_iter().next().context("no task runs")?;
    let weight = Weight {
        dimensions: amount.dimensions,
        payload,
    };
    let host = receiver.address.to_string();
    direct.create(&host, "c", weight, SHARDS, REPLICAS).await?;
    direct.fill(&hosts, "c", 0..amount.points, weight).await?;
    Ok(Filled {
        receiver,
        hosts,
        weight,
    })
}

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
        receiver,
        hosts,
        weight,
    } = fill(&world, &direct, amount, payload).await?;
    let host = receiver.address.to_string();
    let (folder, snapshots) = (tempfile::tempdir()?, receiver.disk.join("snapshots/c"));
    let file = folder.path().join("whole");
    let (form, url) = (
        format!("snapshot=@{}", file.display()),
        format!("http://{host}:6333/collections/c/snapshots/upload"),
    );
    let upload_file = async || curl(&["--form", &form, &url]).await;
    let mut seconds: [Vec<f64>; 4] = Default::default();
    let [take, take_by_hand, upload, upload_by_hand] = &mut seconds;
    for _ in 0..runs {
        let holders = holders_of(&direct, &hosts, "c").await?;
        let began = Instant::now();
        let taken = direct
            .post(&host, "/collections/c/snapshots", &Value::Null)
            .await?;
        take.push(began.elapsed().as_secs_f64());
        let name = taken
            .get("name")
            .and_then(Value::as_str)
            .context("no name")?;
        std::fs::rename(snapshots.join(name), &file)?;
        take_by_hand.push(timed(stream_shards(&holders, folder.path())).await?);

        direct
            .create(&host, "copy", weight, SHARDS, REPLICAS)
            .await?;
        direct.delete(&host, "/collections/c").await?;
        upload_by_hand.push(timed(upload_shards(&direct, &hosts, folder.path())).await?);
        direct.delete(&host, "/collections/copy").await?;
        upload.push(timed(upload_file()).await?);
        std::fs::remove_file(snapshots.join("whole"))?;
    }
    println!("{} MB", std::fs::metadata(&file)?.len() / 1_000_000);
    let [take, take_by_hand, upload, upload_by_hand] = seconds;
    Pair::of(take, take_by_hand).print("snapshot, against streaming each shard to a synced file");
    Pair::of(upload, upload_by_hand).print("upload, against uploading each shard to each replica");
    world.end().await;
    Ok(ExitCode::SUCCESS)
}

async fn timed(work: impl Future<Output = Result<()>>) -> Result<f64> {
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed().as_secs_f64())
}

async fn holders_of(direct: &Direct, hosts: &[String], name: &str) -> Result<Holders> {
    let mut holders: Holders = (0..SHARDS as u64)
        .map(|shard| (shard, Vec::new()))
        .collect();
    for host in hosts {
        let local = direct.local_shards(host, name).await?;
        for (_, hosts) in holders
            .iter_mut()
            .filter(|(shard, _)| local.contains(shard))
        {
            hosts.push(host.clone());
        }
    }
    Ok(holders)
}

async fn stream_shards(holders: &Holders, folder: &Path) -> Result<()> {
    for (shard, hosts) in holders {
        let host = hosts.first().context("a shard has no replica")?;
        let file = folder.join(shard.to_string());
        let url = format!("http://{host}:6333/collections/c/shards/{shard}/snapshot");
        curl(&["--output", &file.display().to_string(), &url]).await?;
        std::fs::File::open(file)?.sync_all()?;
    }
    Ok(())
}

async fn upload_shards(direct: &Direct, hosts: &[String], folder: &Path) -> Result<()> {
    for (shard, hosts) in holders_of(direct, hosts, "copy").await? {
        let file = folder.join(shard.to_string());
        for host in hosts {
            let url = format!(
                "http://{host}:6333/collections/copy/shards/{shard}/snapshots/upload?priority=no_sync"
            );
            curl(&["--form", &format!("snapshot=@{}", file.display()), &url]).await?;
        }
        std::fs::remove_file(file)?;
    }
    Ok(())
}

async fn curl(arguments: &[&str]) -> Result<()> {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail-with-body",
        "--noproxy",
        "*",
    ]);
    let output = curl
        .args(["--header", &format!("api-key: {API_KEY}")])
        .args(arguments)
        .output();
    let output = output.await.context("run curl")?;
    ensure!(output.status.success(), "curl {arguments:?}: {output:?}");
    Ok(())
}
