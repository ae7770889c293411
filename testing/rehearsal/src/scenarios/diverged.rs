//! Checks that an Active replica with missing writes is detected even though its point count is correct, that it is not
//! used as a transfer source when another replica is lost, and that it is repaired.
//!
//! The fault rolls a shard's directory back to an earlier state. Qdrant loads it and reports it as Active (conformance
//! test `an_older_copy_stays_active`). [`content`] covers replicas whose clocks agree.

mod clocks;
mod content;
mod saved;
mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail};

use self::clocks::{ahead, all_marked};
use self::content::{contended, each_outvoted, limits, no_majority, outvoted, resumed};
use self::saved::{copied, overwritten};
use super::prelude::*;
use super::repairing;
use crate::observe::ask;
use crate::observe::sample::Sample;
use crate::verdict::repaired::Wanted;
use crate::world::points::ledger::Write;
use crate::world::points::rest::Rest;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "diverged",
    about: "replicas differ in their clocks or points: they are repaired, or an alarm names the points",
    cases: &[
        case!("", setup, run, true),
        case!("rolled-back", setup, run, false),
        case!("outvoted", setup, outvoted),
        case!("each-outvoted", setup, each_outvoted),
        case!("no-majority", setup, no_majority),
        case!("contended", setup, contended),
        case!("limits", setup, limits),
        case!("resumed", setup, resumed),
        case!("copied", setup, copied).in_the_gate(),
        case!("overwritten", setup_with_failures, overwritten),
        case!("interrupted", setup, ahead, 1),
        case!("unacknowledged", setup, ahead, 60),
        case!("all-marked", setup, all_marked),
    ],
};

/// The events of finding and repairing a difference between replicas.
pub(super) const EVENTS: [&str; 4] = [
    "divergence.suspect",
    "divergence.found",
    "divergence.saved",
    "divergence.rewritten",
];

fn setup(setup: &mut Setup) {
    repairing::setup(setup);
    setup.env = vec![("ENTRYPOINT_DIVERGENCE_INTERVAL", "500ms".to_owned())];
    setup.allowed.events.extend(EVENTS);
    setup.allowed.events.push("steward.paused");
}

fn setup_with_failures(failing: &mut Setup) {
    setup(failing);
    failing.allowed.events.push("heal.failed");
}

const ONE_SHARD: Wanted = Wanted {
    shards: 1,
    copies: 3,
};
/// Timeout for detecting or repairing a divergence. Detection takes four comparisons of about a second each. A transfer
/// before the repair may stall on a dead peer's address (conformance.rs).
const DIVERGENCE_TIMEOUT: Duration = timing::REPAIRED;
/// The invariant that a wait for the alarm checks.
const DETECTED: &str = "replicas that differ raise an alarm";

async fn run(world: &World, another_dies: bool) -> Result<(), Failure> {
    form(world).await?;
    let (leader, since) = (world.leader()?, world.timeline.now());
    world
        .create(&leader, repairing::COLLECTION, ONE_SHARD)
        .await?;
    world
        .repaired("the collection was created", since, world.size())
        .await?;
    let rest = Rest::new().context("build a client")?;
    write(&rest, &leader, 0..100, 1).await?;
    let holders = holders(world)?;
    let [older, other, ..] = holders.as_slice() else {
        return Err(Failure::new(
            "two followers hold replicas",
            holders.len().to_string(),
        ));
    };
    let copy = replica_dir(older);
    let saved = older.disk.join("older");
    take_down(world, older, "it is stopped to save a copy of its replica").await;
    copy_all(&copy, &saved)?;
    restart(world, older).await?;
    let leader = world.leader()?;
    // Overwrite points, so that their count stays the same. Write twice, because a single missing write could be
    // mistaken for an interrupted one.
    write(&rest, &leader, 0..5, 2).await?;
    write(&rest, &leader, 5..10, 2).await?;
    nothing_differs(world).await?;
    ask::pause(&leader, true).await?;
    take_down(
        world,
        older,
        "its replica is rolled back to before the last writes",
    )
    .await;
    std::fs::remove_dir_all(&copy).context("remove the replica")?;
    std::fs::rename(&saved, &copy).context("put the older replica in place")?;
    restart(world, older).await?;
    let found = |sample: &Sample| match divergence(sample) {
        Some(alarm) if alarm.contains("writes are missing on node") => Ok(()),
        other => bail!("{other:?}"),
    };
    let found = world
        .until("the missing writes are detected", DIVERGENCE_TIMEOUT, found)
        .await
        .map_err(|late| late.violates(DETECTED))?;
    let peer = found.views.iter().find(|view| view.task == older.number);
    let peer = peer.and_then(|view| view.raft.as_ref());
    let peer = peer.ok_or_else(|| {
        Failure::new(
            "Qdrant responds",
            "no response from the task with the stale replica",
        )
    })?;
    let peer = peer.peer_id;

    let since = world.timeline.now();
    match another_dies {
        true => replace_and_decide(world, &leader, other, peer).await?,
        false => ask::pause(&leader, false).await?,
    }
    nothing_differs(world).await?;
    world
        .repaired("a replica missed writes", since, world.size())
        .await?;
    for task in self::holders(world)? {
        let points = rest.copy(&task, repairing::COLLECTION, 0).await;
        let points = points.context("read a replica")?;
        let expected = (0..100).map(|id| (id, if id < 10 { 2 } else { 1 }));
        if points != expected.collect::<BTreeMap<u64, u64>>() {
            let detail = format!("{} holds {points:?}", task.name());
            return Err(Failure::new("every replica has every write", detail));
        }
    }
    Ok(())
}

/// Kills the holder of an up-to-date replica. Its replacement must not be copied from the `stale` one. That leaves one
/// witness on each side, so an operator decides.
async fn replace_and_decide(
    world: &World,
    leader: &Arc<Task>,
    holder: &Arc<Task>,
    stale: u64,
) -> Result<(), Failure> {
    world.kill(holder, "it holds an up-to-date replica").await?;
    ask::pause(leader, false).await?;
    let watcher = world.watcher()?;
    let transfer = || {
        let look = watcher.latest();
        look.transfers()
            .into_iter()
            .next()
            .map(|(_, transfer)| transfer.clone())
    };
    let first = world.aim("a transfer", timing::REPAIRED, transfer).await?;
    if [first.from, first.to].contains(&stale) {
        let what = "the lost replica is rebuilt from an up-to-date source";
        return Err(Failure::new(
            what,
            format!("{first:?} involves peer {stale}, which is missing writes"),
        ));
    }
    // The source and its copy have the same values, which are saved from one of them.
    let up_to_date = first.from.min(first.to);
    let entry = saved::entry(world, leader, "no_majority", up_to_date).await?;
    saved::put_back(leader, &entry).await?;
    Ok(())
}

/// Returns the divergence alarm of any task.
fn divergence(sample: &Sample) -> Option<String> {
    let views = sample.running().filter_map(|view| view.status.as_ref());
    let mut alarms = views.flat_map(|status| &status.alarms);
    alarms
        .find(|alarm| alarm.contains("have diverged"))
        .cloned()
}

/// Returns the followers that hold a replica. Checking for shard directories would not work, because Qdrant creates
/// them on every node.
fn holders(world: &World) -> Result<Vec<Arc<Task>>, Failure> {
    holder_tasks(world, repairing::followers(world, &[])?)
}

/// Filters `tasks` to those that hold a replica.
fn holder_tasks(world: &World, mut tasks: Vec<Arc<Task>>) -> Result<Vec<Arc<Task>>, Failure> {
    let looks = world.watcher()?.looks();
    let look = looks.borrow().clone();
    let collections = look.newest().and_then(|holder| holder.collections.as_ref());
    let collection = collections.and_then(|all| all.get(repairing::COLLECTION));
    let copies = collection.and_then(|collection| collection.shards.get(&0));
    let peers: BTreeSet<u64> = copies
        .into_iter()
        .flat_map(|all| all.keys().copied())
        .collect();
    let holds = |task: &Arc<Task>| {
        let mut holders = look.holders.iter();
        let raft = holders.find(|holder| holder.task == task.number);
        let raft = raft.and_then(|holder| holder.raft.as_ref());
        raft.is_some_and(|raft| peers.contains(&raft.peer_id))
    };
    tasks.retain(holds);
    Ok(tasks)
}

fn replica_dir(task: &Task) -> std::path::PathBuf {
    let collection = Path::new("storage/collections").join(repairing::COLLECTION);
    task.disk.join(collection).join("0")
}

async fn write(
    rest: &Rest,
    through: &Arc<Task>,
    ids: std::ops::Range<u64>,
    version: u64,
) -> Result<(), Failure> {
    let points: Vec<Write> = ids.map(|id| Write { id, version }).collect();
    rest.write(through, &repairing::COLLECTION.into(), &points)
        .await
        .context("write points")?;
    Ok(())
}

async fn take_down(world: &World, task: &Arc<Task>, why: &str) {
    world.repairing.harm(task);
    world.fault(&[task], why);
    world.ecs.take_down(task);
    if let Some(process) = task.process() {
        process.wait().await;
    }
}

async fn restart(world: &World, task: &Arc<Task>) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.ecs.bring_up(task).await?;
    world
        .repaired("the task came back", since, world.size())
        .await
}

/// Waits until the divergence alarm clears on all tasks, and checks that it stays clear. A repair's alarm follows its
/// writes, so a short time without one does not count.
async fn nothing_differs(world: &World) -> Result<(), Failure> {
    let mut clear_since = None;
    let is_clear = |sample: &Sample| {
        if let Some(alarm) = divergence(sample) {
            clear_since = None;
            bail!(alarm);
        }
        let seconds = sample.at - *clear_since.get_or_insert(sample.at);
        if seconds < timing::WATCH.as_secs_f64() / 3.0 {
            bail!("the alarm has only just cleared");
        }
        Ok(())
    };
    world
        .until("no divergence", DIVERGENCE_TIMEOUT, is_clear)
        .await
        .map_err(|late| late.violates("replicas converge"))?;
    world
        .never(
            "identical replicas raise no alarm",
            timing::WATCH / 2,
            divergence,
        )
        .await
}

fn copy_all(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to).context("create a directory")?;
    for entry in std::fs::read_dir(from).context("list a folder")? {
        let entry = entry.context("list a folder")?;
        let target = to.join(entry.file_name());
        match entry.file_type().context("read a file type")?.is_dir() {
            true => copy_all(&entry.path(), &target)?,
            false => drop(std::fs::copy(entry.path(), target).context("copy a file")?),
        }
    }
    Ok(())
}
