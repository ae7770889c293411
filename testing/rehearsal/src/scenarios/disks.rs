//! Checks that the controller places replicas by size, on disks that are small enough to fill.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use planner::alarms::AlarmName;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use reqwest::Method;
use serde_json::{Value, json};

use super::prelude::*;
use super::repairing::{COLLECTION, Points, USUAL, Wanted};
use super::rolling::of_revision;
use crate::ecs::{Change, cgroup, disks};
use crate::observe::copies::Look;
use crate::observe::sample::Sample;
use crate::world::points::LIGHT;
use crate::world::points::rest::Rest;

pub(crate) const TIGHT_DISKS: Scenario = Scenario {
    name: "tight-disks",
    about: "a zone is lost with disks at 60 % and no spare capacity: no disk fills, and an alarm says what is missing",
    cases: &[case!("", six_tasks, zone_loss)],
};

pub(crate) const SMALLER_TASKS: Scenario = Scenario {
    name: "smaller-tasks",
    about: "a rolling update to tasks that cannot hold the data drains no task, raises an alarm and can be rolled back",
    cases: &[
        case!("disk", three_rolling_tasks, smaller_disk),
        case!("memory", three_rolling_tasks, smaller_memory),
    ],
};

pub(crate) const UNEVEN_SIZES: Scenario = Scenario {
    name: "uneven-sizes",
    about: "tasks with equal replica counts swap large replicas for small ones, and then stay as they are",
    cases: &[case!("", six_tasks, uneven_sizes)],
};

/// The size of a task's disk: enough for a real Qdrant's WALs and empty segments to be a small part of it.
const DISK: usize = 64 << 20;
/// The stand-in needs no such space, and is slow to copy megabytes.
const STANDIN_DISK: usize = 6 << 20;
/// The payload of one point of ballast.
const POINT: usize = 8 << 10;
const BATCH: usize = 32;
/// The collection that fills the disks.
const BALLAST: &str = "ballast";
const ONE_SHARD: Wanted = Wanted {
    shards: 1,
    copies: 3,
};
/// Longer than the ten seconds between two of a task's disk samples.
const STAYS: Duration = Duration::from_secs(12);

fn limit_disks(setup: &mut Setup, size: usize) {
    (setup.size, setup.at_least) = (size, size);
    setup.env.push((disks::SIZE, DISK.to_string()));
    // Less than 512 MiB of free space counts as full, whatever the size of the disk.
    setup.allowed.alarms.push(AlarmName::DiskFull);
    setup.allowed.alarms.push(AlarmName::RepairStuck);
}

fn six_tasks(setup: &mut Setup) {
    super::repairing::setup_of_several(setup);
    limit_disks(setup, 6);
}

fn three_rolling_tasks(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 200);
    limit_disks(setup, 3);
    setup.env.push((cgroup::MEMORY, (8_u64 << 30).to_string()));
}

fn disk(world: &World) -> usize {
    if world.standin { STANDIN_DISK } else { DISK }
}

/// Deploys a revision with this many bytes of disk or memory, and returns its number.
fn deploy(world: &World, variable: &str, bytes: usize) -> u32 {
    world.ecs.deploy(Change {
        env: [(variable.to_owned(), bytes.to_string())].into(),
        ..Change::default()
    })
}

/// Forms a cluster, and returns the revision of its tasks.
async fn form_with_disks(world: &World) -> Result<u32, Failure> {
    let revision = deploy(world, disks::SIZE, disk(world));
    form(world).await?;
    Ok(revision)
}

async fn zone_loss(world: &World) -> Result<(), Failure> {
    form_with_disks(world).await?;
    create(world, &[BALLAST, COLLECTION], USUAL).await?;
    let ballast = fill(world, BALLAST, 60 * USUAL.shards).await?;
    until_fullest_is_below(world, 70).await?;
    with_room(world, async {
        let mut lost = world.ecs.running();
        // Losing the leader too leaves a controller that has to learn the sizes while holders are dead.
        let zone = world.leader()?.zone.clone();
        lost.retain(|task| task.zone == zone);
        world.ecs.shut_all_zones();
        world.kill_all(&lost, "its zone is lost").await?;
        world.rest(world.size() - lost.len()).await?;

        let points = Points::start(world, COLLECTION, LIGHT).await?;
        until_alarm(world, "disk space").await?;
        let no_transfer = |_: &Sample| {
            let look = world.watcher().ok()?.looks().borrow().clone();
            let mut transfers = look.transfers().into_iter();
            let found = transfers.find(|(name, _)| *name == BALLAST);
            found.map(|transfer| format!("{transfer:?}"))
        };
        let invariant = "a replica goes only where it fits";
        world.never(invariant, timing::WATCH, no_transfer).await?;
        no_write_failed(world, points).await?;

        let since = world.timeline.now();
        world.ecs.open_all_zones();
        let size = world.size();
        world.repaired("capacity returned", since, size).await
    })
    .await?;
    recovered(world, ballast).await
}

async fn smaller_disk(world: &World) -> Result<(), Failure> {
    smaller_tasks(world, (disks::SIZE, disk(world) / 2), "disk space").await
}

async fn smaller_memory(world: &World) -> Result<(), Failure> {
    smaller_tasks(world, (cgroup::MEMORY, 1 << 20), "memory").await
}

async fn smaller_tasks(
    world: &World,
    (variable, bytes): (&str, usize),
    resource: &str,
) -> Result<(), Failure> {
    let revision = form_with_disks(world).await?;
    create(world, &[BALLAST, COLLECTION], ONE_SHARD).await?;
    let ballast = fill(world, BALLAST, 60).await?;
    until_fullest_is_below(world, 70).await?;
    let old = world.ecs.running();
    let points = Points::start(world, COLLECTION, LIGHT).await?;
    with_room(world, async {
        let begun = world.rolls("an update to smaller tasks and its rollback")?;
        deploy(world, variable, bytes);
        until_alarm(world, resource).await?;
        let stopped = |_: &Sample| {
            let stopped = old.iter().find(|task| task.stopping().is_some());
            stopped.map(|task| format!("{} is stopping", task.name()))
        };
        let invariant = "a task stays while its replicas do not fit elsewhere";
        world.never(invariant, timing::WATCH, stopped).await?;
        world.ecs.roll_out(revision);
        world.rolled(begun, world.size()).await
    })
    .await?;
    of_revision(world, revision)?;
    points.audit(world).await?;
    recovered(world, ballast).await
}

async fn uneven_sizes(world: &World) -> Result<(), Failure> {
    form_with_disks(world).await?;
    create(world, &["a", "b", "c", "d"], ONE_SHARD).await?;
    let look = world.until_copies("a placement", timing::REST, |look| held(look).map(drop));
    // Every task holds two of the four collections. Both of one task's collections become large.
    let (_, large) = held(&*look.await?)?.pop_first().context("no replicas")?;
    for name in &large {
        fill(world, name, 25).await?;
    }
    let is_even = |look: &Look| {
        ensure!(look.transfers().is_empty(), "a transfer is running");
        for (peer, names) in held(look)? {
            let even = names.len() == 2 && names.intersection(&large).count() == 1;
            ensure!(even, "peer {peer} holds {names:?}, and {large:?} are large");
        }
        Ok(())
    };
    let what = "one large and one small replica on every task";
    let even = world.until_copies(what, timing::REPAIRED, is_even);
    let even = held(&*with_room(world, even).await?)?;
    let moved = |_: &Sample| {
        let now = held(&world.watcher().ok()?.looks().borrow()).ok()?;
        (now != even).then(|| format!("{even:?} became {now:?}"))
    };
    world.never("balanced replicas stay", STAYS, moved).await
}

/// The collections of which each peer holds a replica.
fn held(look: &Look) -> Result<BTreeMap<u64, BTreeSet<String>>> {
    let collections = look.newest().and_then(|it| it.collections.as_ref());
    let mut held: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    for (name, collection) in collections.context("no task reports its collections")? {
        for peer in collection.shards.values().flat_map(BTreeMap::keys) {
            held.entry(*peer).or_default().insert(name.clone());
        }
    }
    Ok(held)
}

/// Waits until an alarm states how much of this resource the ballast is missing.
async fn until_alarm(world: &World, resource: &str) -> Result<(), Failure> {
    let wanted = format!("iB of {resource} is missing");
    let raised = |sample: &Sample| {
        let alarms = Vec::from_iter(alarms(sample));
        let found = (alarms.iter()).any(|text| is_about_room(text) && text.contains(&wanted));
        ensure!(found, "no alarm states the missing {resource}: {alarms:?}");
        Ok(())
    };
    world.until("the alarm", timing::REPAIRED, raised).await?;
    Ok(())
}

fn alarms(sample: &Sample) -> impl Iterator<Item = &String> {
    let statuses = sample.running().filter_map(|view| view.status.as_ref());
    statuses.flat_map(|status| &status.alarms)
}

fn is_about_room(alarm: &str) -> bool {
    alarm.contains(BALLAST) && alarm.contains(" is missing to ")
}

/// Waits until the alarm has cleared, and checks that the ballast still has all its `points`.
async fn recovered(world: &World, points: usize) -> Result<(), Failure> {
    let cleared = |sample: &Sample| {
        let raised = alarms(sample).find(|text| is_about_room(text));
        ensure!(raised.is_none(), "still raised: {raised:?}");
        Ok(())
    };
    world.until("no alarm", timing::REST, cleared).await?;
    let path = format!("{BALLAST}/points/count");
    let counted = call(world, Method::POST, &path, json!({"exact": true})).await?;
    match counted.get("count") == Some(&json!(points)) {
        true => Ok(()),
        false => Err(Failure::new(
            "no acknowledged point is lost",
            format!("{counted} of {points}"),
        )),
    }
}

async fn no_write_failed(world: &World, points: Points) -> Result<(), Failure> {
    match points.audit(world).await?.repeated {
        0 => Ok(()),
        failed => Err(Failure::new("no write fails", format!("{failed} failed"))),
    }
}

/// The name and usage in percent of the fullest disk among the tasks that have mounted theirs.
fn fullest(world: &World) -> Option<(String, u64)> {
    let tasks = world.ecs.running();
    let usage = |task: &Arc<Task>| Some((task.name(), task.disk_percent().ok()?));
    let all = tasks.iter().filter_map(usage);
    all.max_by_key(|(_, percent)| *percent)
}

async fn until_fullest_is_below(world: &World, limit: u64) -> Result<(), Failure> {
    let what = format!("all disks below {limit} %");
    let below = || fullest(world).filter(|(_, percent)| *percent < limit);
    world.aim(&what, timing::REST, below).await.map(drop)
}

/// Runs `steps`, and fails as soon as a disk is more than 90 % full.
async fn with_room<T>(
    world: &World,
    steps: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let full = || fullest(world).filter(|(_, percent)| *percent > 90);
    tokio::select! {
        result = Box::pin(steps) => result,
        full = world.aim("a full disk", world.setup.longest, full) => {
            let (task, percent) = full?;
            Err(Failure::new("no disk fills", format!("{task} is at {percent} %")))
        }
    }
}

/// Creates collections whose empty replicas take little space, and waits until the replicas are placed.
async fn create(world: &World, names: &[&str], wanted: Wanted) -> Result<(), Failure> {
    let since = world.timeline.now();
    for name in names {
        // On a tmpfs, loading a sparse file into memory would allocate its holes.
        let settings = json!({
            "vectors": {"size": 4, "distance": "Dot", "on_disk": true},
            "on_disk_payload": true,
            "shard_number": wanted.shards,
            "replication_factor": wanted.copies,
            "write_consistency_factor": 2,
            "wal_config": {"wal_capacity_mb": 1},
            "optimizers_config": {"default_segment_number": 1, "indexing_threshold": 0, "flush_interval_sec": 1},
        });
        call(world, Method::PUT, name, settings).await?;
        world.repairing.want(name, wanted);
    }
    let size = world.size();
    world
        .repaired("collections were created", since, size)
        .await
}

/// Writes `percent` of a disk to a collection, in incompressible payloads. Returns the number of points.
async fn fill(world: &World, name: &str, percent: usize) -> Result<usize, Failure> {
    let mut random = StdRng::seed_from_u64(world.seed);
    let text = Alphanumeric.sample_string(&mut random, POINT);
    let path = format!("{name}/points?wait=true");
    let batches = disk(world) * percent / 100 / POINT / BATCH;
    for batch in 0..batches {
        // Qdrant keeps each write in its WAL too, until the next flush.
        until_fullest_is_below(world, 80).await?;
        let point =
            |id| json!({"id": id, "vector": [1.0, 0.0, 0.0, 0.0], "payload": {"text": text}});
        let points = Vec::from_iter((batch * BATCH..).take(BATCH).map(point));
        call(world, Method::PUT, &path, json!({"points": points})).await?;
    }
    let (task, usage) = fullest(world).context("no disk is mounted")?;
    world.step(format!("filled {name}; {task} is fullest at {usage} %"));
    Ok(batches * BATCH)
}

/// Sends a request to `/collections/{path}` on the leader.
async fn call(world: &World, method: Method, path: &str, body: Value) -> Result<Value, Failure> {
    let rest = Rest::new().context("build the HTTP client")?;
    let path = format!("/collections/{path}");
    let result = rest.request(&*world.leader()?, method, &path, &body).await;
    Ok(result.context(path)?)
}
