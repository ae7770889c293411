//! Ends tasks in each way that a history has, and waits until the cluster serves again.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use jiff::Timestamp;

use super::held::{Remains, has_write_log};
use super::partition::Partition;
use crate::efs::Fault;
use crate::histories::application::Application;
use crate::histories::check::layout::Layout;
use crate::histories::check::unserved;
use crate::histories::step::Ending;
use crate::observe::sample::Sample;
use crate::scenarios::early_clients::with_early_reads;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::scenarios::write_log;
use crate::verdict::at_rest;

/// An outage of the store lasts into a total loss, and ends before any other ending.
pub(super) async fn end_and_start(
    application: &Application<'_>,
    ending: &Ending,
    partition: Option<Partition>,
) -> Result<Remains, Failure> {
    let world = application.world;
    if let Some(partition) = partition {
        world
            .kill_all(&partition.others(world), "the majority is lost")
            .await?;
        partition.heal(world);
        return until_back(world).await.map(|()| Remains::default());
    }
    let layout = Layout::read(&application.client, &*world.leader()?, &|_| true).await;
    let (layout, peers) = (layout.map_err(unserved)?, world.tasks_by_peer());
    let log_cut_at = match ending {
        Ending::SomeKilled(first, second) => {
            kill_some(world, [*first, *second]).await?;
            None
        }
        Ending::HoldersKilled {
            collection,
            storeless_millis,
        } => {
            let shards = layout.collections.get(collection).map(|it| &it.shards);
            let newest = shards.and_then(|it| it.values().next_back());
            let holds = |peer| newest.is_some_and(|it| it.contains_key(peer));
            let holders = peers.iter().filter(|(peer, _)| holds(peer));
            let holders = Vec::from_iter(holders.map(|(_, task)| task.clone()));
            kill_holders(world, &holders, Duration::from_millis(*storeless_millis)).await?;
            None
        }
        Ending::Restarted | Ending::RestartedTwice(_) => {
            restart_all(world, ending).await?;
            return Ok(Remains {
                survived: layout.collections.into_keys().collect(),
                log_cut_at: None,
            });
        }
        _ => lose_all(world, ending).await?,
    };
    let running = BTreeSet::from_iter(world.ecs.running().iter().map(|it| it.number));
    let has_survived =
        |peer| (peers.iter()).any(|(own, task)| *own == peer && running.contains(&task.number));
    let mut collections = layout.collections;
    collections.retain(|_, collection| {
        let mut shards = collection.shards.values();
        !collection.shards.is_empty()
            && shards.all(|all| (all.iter()).any(|(peer, it)| it.active() && has_survived(*peer)))
    });
    Ok(Remains {
        survived: collections.into_keys().collect(),
        log_cut_at,
    })
}

/// Each number has a bit for each running task.
async fn kill_some(world: &World, rounds: [u8; 2]) -> Result<(), Failure> {
    world.efs.set(Fault::None);
    for bits in rounds.into_iter().filter(|bits| *bits != 0) {
        let numbered = (0..u8::BITS).zip(world.ecs.running());
        let chosen = numbered.filter(|(bit, _)| bits >> bit & 1 == 1);
        world
            .kill_all(&Vec::from_iter(chosen.map(|(_, task)| task)), "a loss")
            .await?;
        // The next round meets any step of the recovery.
        tokio::time::sleep(Duration::from_millis(1000 + world.draw(12_000) as u64)).await;
    }
    until_back(world).await
}

/// One of the other tasks lacks the store for the time `storeless`.
async fn kill_holders(
    world: &World,
    holders: &[Arc<Task>],
    storeless: Duration,
) -> Result<(), Failure> {
    world.efs.set(Fault::None);
    world.kill_all(holders, "the holders' loss").await?;
    let mut others = world.ecs.running().into_iter();
    let other = others.find(|task| holders.iter().all(|it| it.number != task.number));
    if let Some(other) = other.filter(|_| !storeless.is_zero()) {
        world.fault(&[&other], format!("lacks the store for {storeless:?}"));
        world.cut_off_from_store(&other, true)?;
        tokio::time::sleep(storeless).await;
        world.cut_off_from_store(&other, false)?;
    }
    until_back(world).await
}

/// Waits until every shard is back.
pub(super) async fn until_back(world: &World) -> Result<(), Failure> {
    let mut calm_since = None;
    let is_back = |sample: &Sample| {
        let since = calm_since.take().unwrap_or(sample.at);
        at_rest(sample, world.size())?;
        for view in sample.running() {
            ensure!(
                view.raft.iter().all(|it| it.peers.len() == world.size()),
                "a lost task is a peer"
            );
            let mut alarms = view.status.iter().flat_map(|it| &it.alarms);
            ensure!(
                !alarms.any(|it| it.contains("replica")),
                "a shard is not back"
            );
        }
        calm_since = Some(since);
        ensure!(
            sample.at - since > timing::DEAD.as_secs_f64(),
            "an alarm may still come"
        );
        Ok(())
    };
    world
        .until("the recovery", RESTORED * 2, is_back)
        .await
        .map(drop)
}

async fn restart_all(world: &World, ending: &Ending) -> Result<(), Failure> {
    announce(world, ending);
    world.efs.set(Fault::None);
    write_log::stop_and_start(world).await?;
    if let Ending::RestartedTwice(millis) = ending {
        tokio::time::sleep(Duration::from_millis(*millis)).await;
        write_log::stop_and_start(world).await?;
    }
    settled(world).await
}

/// Returns when the oldest object was written that the ending has taken from the log.
async fn lose_all(world: &World, ending: &Ending) -> Result<Option<Timestamp>, Failure> {
    let tasks = announce(world, ending);
    world.ecs.shut_all_zones();
    if *ending == Ending::Stopped {
        world.efs.set(Fault::None);
        world.ecs.scale(0);
    } else {
        world.kill_all(&tasks, "total loss").await?;
        world.efs.set(Fault::None);
    }
    let exited = || tasks.iter().all(|it| it.ended().is_some()).then_some(());
    world.aim("the tasks' exit", RESTORED, exited).await?;
    world.ecs.scale(world.size());
    let mut log_cut_at = None;
    match ending {
        // Objects arrive in a replica in any order, so these are a random half of the newest ones.
        Ending::KilledWithLag(count) => {
            let newest = newest_objects(world)?.into_iter().take(2 * count);
            for (written, object) in newest.filter(|_| world.draw(2) == 0) {
                fs::remove_file(object).context("remove an object")?;
                log_cut_at = Some(written);
            }
        }
        Ending::KilledWithDamage(age) => {
            if let Some((written, object)) = newest_objects(world)?.get(*age) {
                write_log::corrupt(object)?;
                log_cut_at = Some(*written);
            }
        }
        Ending::KilledTwice => {
            let formed = world.efs.all_formed().len();
            world.ecs.open_all_zones();
            let has_formed = || (world.efs.all_formed().len() > formed).then_some(());
            world.aim("a new cluster", RESTORED, has_formed).await?;
            tokio::time::sleep(Duration::from_millis(world.draw(3000) as u64)).await;
            return Box::pin(lose_all(world, &Ending::Killed)).await;
        }
        _ => {}
    }
    with_early_reads(world, write_log::recover(world)).await?;
    Ok(log_cut_at)
}

fn announce(world: &World, ending: &Ending) -> Vec<Arc<Task>> {
    let tasks = world.ecs.running();
    world.fault(
        &Vec::from_iter(&tasks),
        format!("all tasks end: {ending:?}"),
    );
    tasks
}

/// The objects of the log with the times of their writing, newest first.
fn newest_objects(world: &World) -> anyhow::Result<Vec<(Timestamp, PathBuf)>> {
    let mut objects = Vec::new();
    if !has_write_log(world) {
        return Ok(objects);
    }
    for path in write_log::sessions(world)?.concat() {
        objects.push((fs::metadata(&path)?.modified()?.try_into()?, path));
    }
    objects.sort();
    objects.reverse();
    Ok(objects)
}
