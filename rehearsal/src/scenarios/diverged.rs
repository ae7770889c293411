//! Checks that an Active replica with missing writes is detected even though its point count is correct, that it is not
//! used as a transfer source when another replica is lost, and that it is then rebuilt.
//!
//! The fault rolls a shard's directory back to an earlier state. Qdrant loads it and reports it as Active (conformance
//! test `an_older_copy_stays_active`). [`content`] covers replicas whose clocks agree.

mod content;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail};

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
        Case {
            name: "",
            setup,
            run: |world| Box::pin(run(world)),
        },
        Case {
            name: "outvoted",
            setup,
            run: |world| Box::pin(content::outvoted(world)),
        },
        Case {
            name: "each-outvoted",
            setup,
            run: |world| Box::pin(content::each_outvoted(world)),
        },
        Case {
            name: "no-majority",
            setup,
            run: |world| Box::pin(content::no_majority(world)),
        },
        Case {
            name: "contended",
            setup,
            run: |world| Box::pin(content::contended(world)),
        },
    ],
};

fn setup(setup: &mut Setup) {
    repairing::setup(setup);
    setup.env = vec![("ENTRYPOINT_DIVERGENCE_INTERVAL", "500ms".to_owned())];
    let events = ["divergence.*", "peer.back", "steward.paused"];
    setup.allowed.events.extend(events);
}

const ONE_SHARD: Wanted = Wanted {
    shards: 1,
    copies: 3,
};
/// Timeout for detecting or repairing a divergence. Detection takes four comparisons of about a second each. Repair
/// takes two transfers, the first of which may stall on a dead peer's address (docs/qdrant.md).
const DIVERGENCE_TIMEOUT: Duration = timing::REPAIRED;

async fn run(world: &World) -> Result<(), Failure> {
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
        Some(alarm) if alarm.contains("writes are missing on peer") => Ok(()),
        other => bail!("{other:?}"),
    };
    let found = world
        .until("the missing writes are detected", DIVERGENCE_TIMEOUT, found)
        .await?;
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
    // Mark the task as faulted, so that rebuilding its replica does not count as a violation.
    world.repairing.harm(older);
    world.kill(other, "it holds an up-to-date replica").await?;
    ask::pause(&leader, false).await?;
    let watcher = world.watcher()?;
    let transfer = || {
        let look = watcher.latest();
        look.transfers()
            .into_iter()
            .next()
            .map(|(_, transfer)| transfer.clone())
    };
    let first = world.aim("a transfer", timing::REPAIRED, transfer).await?;
    if [first.from, first.to].contains(&peer) {
        let what = "the lost replica is rebuilt first, from an up-to-date source";
        return Err(Failure::new(
            what,
            format!("{first:?} involves peer {peer}, which is missing writes"),
        ));
    }
    nothing_differs(world).await?;
    world
        .repaired("a task with a replica died", since, world.size())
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

/// Waits until the divergence alarm clears on all tasks, and checks that it stays clear.
async fn nothing_differs(world: &World) -> Result<(), Failure> {
    world
        .until(
            "no divergence",
            DIVERGENCE_TIMEOUT,
            |sample| match divergence(sample) {
                None => Ok(()),
                Some(alarm) => bail!(alarm),
            },
        )
        .await?;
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
