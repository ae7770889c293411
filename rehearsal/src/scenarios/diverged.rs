//! Proves that a copy which lacks writes is found although it is Active and has as many points as the
//! others, that nothing is copied from it when another holder dies, and that it is then made anew.
//!
//! It is a disk on which a shard is as it was a while ago: Qdrant starts with it and calls it Active
//! (conformance: `an_older_copy_stays_active`). [`content`] has the cases in which the clocks agree.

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

/// See the head of this file.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "diverged",
    about: "replicas differ in their clocks or points: that is found and repaired, or an alarm names the points",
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
/// Found after four looks at rest, each half a second after the one before and as long itself; over after
/// two transfers, of which the first may wait for a dead address (docs/qdrant.md).
const FOUND: Duration = timing::REPAIRED;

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
            "two followers hold copies",
            holders.len().to_string(),
        ));
    };
    let copy = copy_of(older);
    let quarantined = older.disk.join("older");
    take_down(world, older, "its copy of the shard is put by").await;
    copy_all(&copy, &quarantined)?;
    back(world, older).await?;
    let leader = world.leader()?;
    // The number of points stays the same. One missing write could be an interrupted one.
    write(&rest, &leader, 0..5, 2).await?;
    write(&rest, &leader, 5..10, 2).await?;
    nothing_differs(world).await?;
    ask::pause(&leader, true).await?;
    take_down(world, older, "its copy is as it was before the last writes").await;
    std::fs::remove_dir_all(&copy).context("remove the copy")?;
    std::fs::rename(&quarantined, &copy).context("put the older copy in place")?;
    back(world, older).await?;
    let found = |sample: &Sample| match divergence(sample) {
        Some(alarm) if alarm.contains("writes are missing on peer") => Ok(()),
        other => bail!("{other:?}"),
    };
    let found = world
        .until("the missing writes to be found", FOUND, found)
        .await?;
    let peer = found.views.iter().find(|view| view.task == older.number);
    let peer = peer.and_then(|view| view.raft.as_ref());
    let peer = peer.ok_or_else(|| Failure::new("Qdrant answers", "the holder's does not"))?;
    let peer = peer.peer_id;

    let since = world.timeline.now();
    // So that the copy which is made anew is not held against the controller.
    world.repairing.harm(older);
    world.kill(other, "it holds all writes").await?;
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
        let what = "the missing copy is made first, from one that has all writes";
        return Err(Failure::new(
            what,
            format!("{first:?}, and {peer} lacks some"),
        ));
    }
    nothing_differs(world).await?;
    world.repaired("a holder died", since, world.size()).await?;
    for task in self::holders(world)? {
        let points = rest.copy(&task, repairing::COLLECTION, 0).await;
        let points = points.context("read a copy")?;
        let whole = (0..100).map(|id| (id, if id < 10 { 2 } else { 1 }));
        if points != whole.collect::<BTreeMap<u64, u64>>() {
            let detail = format!("{} holds {points:?}", task.name());
            return Err(Failure::new("every copy has every write", detail));
        }
    }
    Ok(())
}

/// The alarm about it, whoever has it.
fn divergence(sample: &Sample) -> Option<String> {
    let views = sample.running().filter_map(|view| view.status.as_ref());
    let mut alarms = views.flat_map(|status| &status.alarms);
    alarms
        .find(|alarm| alarm.contains("have diverged"))
        .cloned()
}

/// The followers that hold a copy. Its folder proves nothing: Qdrant has one for every shard everywhere.
fn holders(world: &World) -> Result<Vec<Arc<Task>>, Failure> {
    holder_tasks(world, repairing::followers(world, &[])?)
}

/// Those of `tasks` that hold a replica.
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

fn copy_of(task: &Task) -> std::path::PathBuf {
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

async fn back(world: &World, task: &Arc<Task>) -> Result<(), Failure> {
    let since = world.timeline.now();
    world.ecs.bring_up(task).await?;
    world
        .repaired("the task came back", since, world.size())
        .await
}

/// Until no task has such an alarm any more, and for a while longer.
async fn nothing_differs(world: &World) -> Result<(), Failure> {
    world
        .until("no divergence", FOUND, |sample| match divergence(sample) {
            None => Ok(()),
            Some(alarm) => bail!(alarm),
        })
        .await?;
    world
        .never(
            "equal copies are not suspected",
            timing::WATCH / 2,
            divergence,
        )
        .await
}

fn copy_all(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to).context("make a folder")?;
    for entry in std::fs::read_dir(from).context("list a folder")? {
        let entry = entry.context("list a folder")?;
        let target = to.join(entry.file_name());
        match entry.file_type().context("see a file")?.is_dir() {
            true => copy_all(&entry.path(), &target)?,
            false => drop(std::fs::copy(entry.path(), target).context("copy a file")?),
        }
    }
    Ok(())
}
