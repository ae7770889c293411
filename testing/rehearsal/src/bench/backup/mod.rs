//! The cluster and the backup from which the benchmarks of a recovery begin.

pub(crate) mod large;
mod plain;
pub(crate) mod restore;
pub(crate) mod small;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::broken;
use crate::direct::{Direct, Weight};
use crate::ecs::process;
use crate::scenario::Setup;
use crate::timing;
use crate::world::backups::{self, Backup};
use crate::world::{Plan, World};

const COLLECTION: &str = "bench";
const SHARDS: usize = 2;
const COPIES: usize = 3;
/// The timeout of one step. It is generous because the command line sets the data size.
const LIMIT: Duration = Duration::from_secs(1800);
/// How long all heartbeats must be absent to confirm a total loss.
const LOSS: Duration = Duration::from_secs(10);

/// The size of the data set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amount {
    pub points: u64,
    /// The number of dimensions of each vector.
    pub dimensions: usize,
}

/// A cluster with the given replication factor that makes backups on request.
async fn cluster(plan: &Plan, tasks: usize, copies: usize) -> Result<World> {
    ensure!(
        tasks >= SHARDS * COPIES,
        "each replica needs its own task: pass --tasks {} or more",
        SHARDS * COPIES
    );
    let quiet = Plan {
        quiet: true,
        ..plan.clone()
    };
    let mut setup = Setup::new(tasks);
    let env = [
        // A fast reconcile loop would take CPU from the measurement, and short timeouts expire on a busy disk.
        ("ENTRYPOINT_HEARTBEAT", "2s"),
        ("ENTRYPOINT_ROUND", "100ms"),
        ("ENTRYPOINT_CLAIM_TIMEOUT", "7s"),
        ("ENTRYPOINT_LOSS_TIMEOUT", &format!("{}s", LOSS.as_secs())),
        ("ENTRYPOINT_PROBE_TIMEOUT", "1s"),
        ("ENTRYPOINT_STORE_TIMEOUT", "5s"),
        ("ENTRYPOINT_REPLICATION_FACTOR", &copies.to_string()),
        // The interval is long enough that scheduled backups practically never run.
        ("ENTRYPOINT_BACKUP_INTERVAL", "24h"),
        ("ENTRYPOINT_BACKUP_KEEP_ALL", "24h"),
        // Verification would read each new backup during the next measurement.
        ("ENTRYPOINT_BACKUP_VERIFY", "off"),
        ("QDRANT__LOG_LEVEL", "WARN"),
    ];
    setup
        .env
        .extend(env.map(|(name, value)| (name, value.to_owned())));
    setup.allowed = super::any_warning();
    let world = World::build(&quiet, setup).await?;
    world.ecs.scale(tasks);
    world.rest(tasks).await.map_err(broken)?;
    world.observer.slow_down();
    Ok(world)
}

/// Requests a backup of one collection or all, and waits for its manifest.
async fn backup(world: &World, collection: Option<&str>) -> Result<Backup> {
    let task = world.leader().map_err(broken)?;
    let token = backups::ask(&task, collection).await?;
    let limit = Instant::now() + LIMIT;
    while Instant::now() < limit {
        match backups::all(world)?
            .into_iter()
            .find(|backup| backup.answers(&token))
        {
            Some(backup) if backup.tombstone => bail!("backup {} was cancelled", backup.id),
            Some(backup) if backup.manifest.is_some() => {
                backup.files()?;
                return Ok(backup);
            }
            // Durations come from file timestamps, so faster polling would only disturb the measurement.
            _ => tokio::time::sleep(timing::LOOK).await,
        }
    }
    bail!("no backup after {LIMIT:?}");
}

/// A cluster that holds the benchmark's collection.
struct Loaded {
    world: World,
    direct: Direct,
}

impl Loaded {
    /// Creates the collection, waits until its empty replicas are spread over the zones, and fills it.
    async fn begin(world: World, amount: Amount, weight: Weight, copies: usize) -> Result<Self> {
        let loaded = Self {
            world,
            direct: Direct::new()?,
        };
        let first = loaded.hosts().into_iter().next().context("a task")?;
        loaded
            .direct
            .create(&first, COLLECTION, weight, SHARDS * COPIES / copies, copies)
            .await?;
        loaded.settled(&loaded.hosts(), true).await?;
        let begun = Instant::now();
        loaded
            .direct
            .fill(&loaded.hosts(), COLLECTION, 0..amount.points, weight)
            .await?;
        if weight.payload == 0 {
            loaded.direct.seal(&first, COLLECTION).await?;
        }
        loaded.settled(&loaded.hosts(), true).await?;
        loaded.optimized().await?;
        println!(
            "{} points of {} dimensions written in {:.0} s",
            amount.points,
            amount.dimensions,
            begun.elapsed().as_secs_f64()
        );
        Ok(loaded)
    }

    async fn optimized(&self) -> Result<()> {
        for host in self.hosts() {
            self.direct.until_status(&host, COLLECTION, "green").await?;
        }
        Ok(())
    }

    fn hosts(&self) -> Vec<String> {
        let tasks = self.world.ecs.running();
        tasks.iter().map(|task| task.address.to_string()).collect()
    }

    /// Waits until all hosts see all replicas Active with no transfers. With `still`, this must hold for a few
    /// iterations of the controller, which may still move replicas.
    async fn settled(&self, hosts: &[String], still: bool) -> Result<()> {
        let hold = if still {
            Duration::from_secs(5)
        } else {
            Duration::ZERO
        };
        let (limit, mut since) = (Instant::now() + LIMIT, None::<Instant>);
        while Instant::now() < limit {
            let mut all = true;
            for host in hosts {
                let copies = self.direct.copies(host, COLLECTION).await;
                all = all && copies.is_ok_and(|copies| copies.settled(SHARDS * COPIES));
            }
            match all {
                true if since.get_or_insert_with(Instant::now).elapsed() >= hold => return Ok(()),
                true => {}
                false => since = None,
            }
            tokio::time::sleep(timing::LOOK_AT_COPIES).await;
        }
        bail!("the replicas are not stable after {LIMIT:?}");
    }

    async fn backup(&self) -> Result<Backup> {
        backup(&self.world, None).await
    }

    async fn print_memory(&self) {
        // Wait until the entrypoint has returned memory to the OS, which it does every ten seconds.
        tokio::time::sleep(Duration::from_secs(12)).await;
        let tasks = self.world.ecs.running();
        let now = tasks
            .iter()
            .filter_map(|task| process::resident_kib(task.process()?.pid));
        let [peak, now] =
            [self.peak_kib(), now.max()].map(|kib| kib.map_or(f64::NAN, |kib| kib as f64 / 1024.0));
        println!("the largest entrypoint: {peak:.1} MiB at most, {now:.1} MiB 12 s later");
    }

    /// The peak resident memory among the running entrypoints.
    fn peak_kib(&self) -> Option<u64> {
        let tasks = self.world.ecs.running();
        let pids = tasks.iter().filter_map(|task| Some(task.process()?.pid));
        pids.filter_map(process::peak_kib).max()
    }
}
