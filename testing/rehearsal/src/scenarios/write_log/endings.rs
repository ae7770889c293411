//! Recoveries that the log must neither cut short nor hold up.

use std::fs;

use anyhow::Context;
use planner::records::CLUSTER_IDENTITY_KEY;
use planner::records::backup::{Pin, layout};
use serde_json::json;

use super::contents::lose_nothing;
use super::{
    NAME, RESTORED, WEIGHT, WINDOW, begin, check, expect, host, kill, lose, made, pass, recover,
    replace_all, sessions,
};
use crate::direct::Direct;
use crate::efs::Fault;
use crate::scenarios::prelude::*;
use crate::world::backups;

/// The tasks go on after their final backup, because they keep their disks.
pub(super) async fn restarted(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    restart_all(world).await?;
    lose(world, &ledger).await
}

/// The store lacks the log around such a restart, so that there is nothing to fold into the final backup.
pub(super) async fn restarted_unlogged(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 3).await?;
    let mut kept = sessions(world)?.concat();
    ledger.during(world, pass(WINDOW)).await;
    restart_all(world).await?;
    kill(world, &ledger, WINDOW).await?;
    for objects in sessions(world)? {
        if !objects.iter().any(|it| kept.contains(it)) {
            kept.extend(objects.last().cloned());
        }
        for object in objects.iter().filter(|it| !kept.contains(it)) {
            fs::remove_file(object).context("remove an object")?;
        }
    }
    recover(world).await?;
    expect_reported_loss(world, true)
}

/// A single task is stopped again before it has published its new generation, and after a client has deleted a
/// collection of which no backup has a file.
pub(super) async fn restarted_twice(world: &World) -> Result<(), Failure> {
    const KEYLESS: &str = "/collections/keyless";
    let (ledger, direct) = (begin(world, 1).await?, Direct::new()?);
    let host = host(world)?;
    let key = format!("/cluster/metadata/keys/{CLUSTER_IDENTITY_KEY}");
    let first = direct.get(&host, &key).await?;
    let keyless = json!({"vectors": {"size": 1, "distance": "Dot"}, "sharding_method": "custom"});
    direct.put(&host, KEYLESS, &keyless).await?;
    restart_all(world).await?;
    direct.delete(&host, KEYLESS).await?;
    // No signal hits the few milliseconds before the publication reliably, so this takes it back.
    direct
        .put(&host, &format!("{key}?wait=true"), &first)
        .await?;
    restart_all(world).await?;
    lose(world, &ledger).await
}

async fn restart_all(world: &World) -> Result<(), Failure> {
    stop_and_start(world).await?;
    settled(world).await
}

/// Stops all tasks in order, and starts them again with their disks.
pub(in crate::scenarios) async fn stop_and_start(world: &World) -> Result<(), Failure> {
    let tasks = world.ecs.running();
    tasks.iter().for_each(|task| world.ecs.put_down(task));
    for process in tasks.iter().filter_map(|task| task.process()) {
        process.wait().await;
    }
    for task in &tasks {
        world.ecs.bring_up(task).await?;
    }
    Ok(())
}

/// The only collection stays deleted, and its absence from the next backup holds up no later recovery.
pub(super) async fn emptied(world: &World) -> Result<(), Failure> {
    const NEXT: &str = "next";
    let direct = Direct::new()?;
    begin(world, 1).await?;
    direct
        .delete(&host(world)?, &format!("/collections/{NAME}"))
        .await?;
    pass(WINDOW).await;
    replace_all(world).await?;
    let found = direct.get(&host(world)?, "/collections").await?;
    expect(
        "the cluster is empty",
        found == json!({"collections": []}),
        found,
    )?;
    world.repairing.unpromised(NEXT);
    direct.create(&host(world)?, NEXT, WEIGHT, 1, 1).await?;
    direct.write(&host(world)?, NEXT, 1, WEIGHT).await?;
    made(world).await?;
    lose_nothing(world, &[NEXT]).await
}

/// An empty cluster stops in order, which loses nothing. The next one is lost with all of its log, which must be reported.
pub(super) async fn emptied_twice(world: &World) -> Result<(), Failure> {
    begin(world, 1).await?;
    let path = format!("/collections/{NAME}");
    Direct::new()?.delete(&host(world)?, &path).await?;
    let mut logged = Vec::new();
    for is_killed in [false, true] {
        let tasks = world.ecs.running();
        world.ecs.shut_all_zones();
        match is_killed {
            true => world.kill_all(&tasks, "total loss").await?,
            false => world.ecs.scale(0),
        }
        let exited = || tasks.iter().all(|it| it.ended().is_some()).then_some(());
        world.aim("the task's exit", RESTORED, exited).await?;
        let objects = sessions(world)?.concat();
        for object in objects
            .iter()
            .filter(|it| is_killed && !logged.contains(*it))
        {
            fs::remove_file(object).context("remove an object")?;
        }
        logged = objects;
        world.ecs.scale(1);
        recover(world).await?;
        expect_reported_loss(world, is_killed)?;
    }
    Ok(())
}

fn expect_reported_loss(world: &World, has_lost: bool) -> Result<(), Failure> {
    let mut losses = Vec::new();
    for backup in backups::all(world)? {
        losses.extend(backup.record::<Pin>(layout::PIN_FILE)?.map(|it| it.why));
    }
    let is_reported = losses.iter().any(|it| it.starts_with("writes since"));
    expect("only a loss is reported", is_reported == has_lost, losses)
}

/// The only task dies whenever it begins a replay, so nothing but the store can count the attempts.
pub(super) async fn fatal(world: &World) -> Result<(), Failure> {
    let ledger = begin(world, 1).await?;
    let killed = kill(world, &ledger, WINDOW).await?;
    // A slow store makes a replay last long enough to be hit.
    world.efs.set(Fault::Latency(Duration::from_millis(20)));
    world.ecs.open_all_zones();
    for attempt in 1..=2 {
        let has_begun = || (begun_replays(world) == attempt).then_some(());
        world.aim("a replay", RESTORED, has_begun).await?;
        world
            .kill_all(&world.ecs.running(), "in the replay")
            .await?;
    }
    world.efs.set(Fault::None);
    recover(world).await?;
    let text = "2 replays of the write log of notes have not finished";
    expect("the fold is given up", super::has_logged(world, text), text)?;
    check(world, &ledger, killed).await
}

fn begun_replays(world: &World) -> usize {
    let inside = |directory| fs::read_dir(directory).into_iter().flatten().flatten();
    let files = inside(world.efs.records().join("log")).flat_map(|quarter| inside(quarter.path()));
    let counts = files.filter(|file| file.file_name().to_string_lossy().starts_with("replays-"));
    counts
        .filter_map(|file| Some(fs::read_to_string(file.path()).ok()?.lines().count()))
        .sum()
}
