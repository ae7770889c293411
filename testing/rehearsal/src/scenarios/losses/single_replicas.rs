//! Three tasks, each with the only replica of a shard of every collection. One that dies costs no quorum.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, ensure};
use planner::records::backup::layout;

use super::loss::{acknowledge, eventually, ready_task};
use crate::direct::Direct;
use crate::scenarios::prelude::*;
use crate::scenarios::restore_in_use::WEIGHT;
use crate::scenarios::write_log::{WINDOW, expect, pass};
use crate::world::backups;

/// Half of them are in the backup, and the others only in the log.
const POINTS: u64 = 60;

async fn create(world: &World, count: usize) -> Result<Vec<String>, Failure> {
    form(world).await?;
    world.observer.sample_every(timing::STILL / 2);
    world.watcher()?.sample_every(timing::WATCH);
    let (direct, host) = (Direct::new()?, world.leader()?.address.to_string());
    let names = Vec::from_iter((0..count).map(|it| format!("small{it}")));
    for name in &names {
        world.repairing.unpromised(name);
        direct.create(&host, name, WEIGHT, 3, 1).await?;
        direct
            .upsert(&host, name, 0..POINTS / 2, WEIGHT, "wait=true")
            .await?;
    }
    backups::made(world).await?;
    for name in &names {
        direct
            .upsert(&host, name, POINTS / 2..POINTS, WEIGHT, "wait=true")
            .await?;
    }
    pass(WINDOW).await;
    world.watcher()?.lost();
    Ok(names)
}

fn followers(world: &World) -> Result<[Arc<Task>; 2], Failure> {
    let (leader, mut tasks) = (world.leader()?, world.ecs.running());
    tasks.retain(|it| it.number != leader.number);
    Ok(tasks
        .try_into()
        .ok()
        .context("there are not two followers")?)
}

/// Kills the `tasks`, and returns how long it takes until every collection serves all its points.
async fn lose(world: &World, tasks: &[Arc<Task>], names: &[String]) -> Result<Duration, Failure> {
    world.kill_all(tasks, "a loss").await?;
    let (direct, lost) = (Direct::new()?, Instant::now());
    for name in names {
        let serves = async || {
            let host = ready_task(world)?.address.to_string();
            let ids = tokio::time::timeout(timing::WATCH, direct.ids(&host, name)).await??;
            ensure!(
                ids == BTreeSet::from_iter(0..POINTS),
                "{name} has {} points",
                ids.len()
            );
            Ok(())
        };
        eventually(world, "every collection serves all its points", serves).await?;
    }
    Ok(lost.elapsed())
}

/// The task that is to load the shard cannot reach the store. That must not cost the log.
pub(super) async fn loader_without_store(world: &World) -> Result<(), Failure> {
    let names = create(world, 1).await?;
    let [victim, loader] = followers(world)?;
    world.ecs.shut_all_zones();
    world.fault(&[&loader], "cannot reach the store");
    world.cut_off_from_store(&loader, true)?;
    lose(world, &[victim], &names).await?;
    world.cut_off_from_store(&loader, false)?;
    world.ecs.open_all_zones();
    settled(world).await
}

/// The log of the lost shard lacks the deletion of an index that its backup has.
pub(super) async fn index_deleted(world: &World) -> Result<(), Failure> {
    let names = create(world, 1).await?;
    let name = names.first().context("there is no collection")?;
    let without_index = world.described().await?;
    world.index(name, "colour").await?;
    backups::made(world).await?;
    pass(WINDOW).await;
    let [victim, _] = followers(world)?;
    world.fault(&[&victim], "cannot reach the store");
    world.cut_off_from_store(&victim, true)?;
    let (host, path) = (
        world.leader()?.address.to_string(),
        format!("/collections/{name}/index/colour?wait=true"),
    );
    Direct::new()?.delete(&host, &path).await?;
    pass(WINDOW).await;
    lose(world, &[victim], &names).await?;
    settled(world).await?;
    let restored = world.described().await?;
    expect(
        "a deleted index stays deleted",
        restored == without_index,
        restored,
    )
}

/// `--times` collections lose a shard, and then all of them.
pub(super) async fn many_collections(world: &World) -> Result<(), Failure> {
    let names = create(world, world.times.unwrap_or(6)).await?;
    let [victim, _] = followers(world)?;
    let partial = lose(world, &[victim], &names).await?;
    let all = backups::all(world)?.into_iter();
    let pinned = all
        .filter(|it| it.folder.join(layout::PIN_FILE).exists())
        .count();
    let parts = acknowledge(world).await?;
    let is_named = |name| parts.iter().any(|it| it.ends_with(&format!(" of {name}")));
    expect(
        "one pin names every collection of a loss",
        pinned == 1 && names.iter().all(is_named),
        (pinned, &parts),
    )?;
    settled(world).await?;
    backups::made(world).await?;
    let total = lose(world, &world.ecs.running(), &names).await?;
    world.step(format!(
        "{} collections serve {partial:.1?} after the loss of a shard each, and {total:.1?} after a total loss",
        names.len()
    ));
    settled(world).await
}
