//! Checks that a scale-out beyond six tasks is not silently useless: the status page explains idle tasks, and a new
//! collection gets enough shards for all of them.

use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::prelude::*;
use super::repairing::{USUAL, Wanted, begin, end_unnoticed};
use crate::observe::ask;
use crate::observe::copies::Look;
use crate::world::repair::NewCollection;

pub(crate) const SCENARIO: Scenario = Scenario {
    name: "nine",
    about: "six tasks become nine: the page explains idle tasks, and a new collection uses all nine",
    cases: &[
        case!("idle-tasks", setup, idle_tasks),
        case!("new-collection", setup, new_collection),
    ],
};

fn setup(setup: &mut Setup) {
    super::rolling::setup(setup, 100, 200);
    (setup.size, setup.at_least) = (6, 6);
}

async fn idle_tasks(world: &World) -> Result<(), Failure> {
    let points = begin(world).await?;
    page_says(world, "Each task holds a single replica").await?;
    scale_out(world).await?;
    page_says(world, "3 of 9 tasks stay idle").await?;
    end_unnoticed(world, points).await
}

async fn new_collection(world: &World) -> Result<(), Failure> {
    form(world).await?;
    create_with_defaults(world, "before", USUAL).await?;
    scale_out(world).await?;
    let since = world.timeline.now();
    let wanted = Wanted { shards: 3, ..USUAL };
    create_with_defaults(world, "after", wanted).await?;
    let what = "a replica of the new collection on every task";
    world
        .until_copies(what, timing::REPAIRED, on_every_task)
        .await?;
    world.repaired("the collection was created", since, 9).await
}

/// Changes the size as the template does: running tasks stay, and only new ones see the new value.
async fn scale_out(world: &World) -> Result<(), Failure> {
    let begun = world.rolls("the service was scaled out")?;
    world.ecs.change("ENTRYPOINT_CLUSTER_SIZE", "9");
    world.ecs.scale(9);
    world.rolled(begun, 9).await?;
    // The replicas of a collection that is being created are not Active yet.
    world.watcher()?.require(None);
    Ok(())
}

/// Creates a collection through the newest task, and waits until it has the `wanted` layout.
async fn create_with_defaults(world: &World, name: &str, wanted: Wanted) -> Result<(), Failure> {
    let (tasks, since) = (world.ecs.running(), world.timeline.now());
    let newest = tasks.last().context("no task is running")?;
    let asked = None;
    world
        .create(newest, name, NewCollection { asked, wanted })
        .await?;
    world
        .repaired("the collection was created", since, tasks.len())
        .await
}

fn on_every_task(look: &Look) -> anyhow::Result<()> {
    for holder in look.live() {
        let peer = holder.peer().context("a task does not respond")?;
        let collection = holder.collections.as_ref().and_then(|all| all.get("after"));
        let shards = &collection.context("the collection is not listed")?.shards;
        let holds = shards.values().any(|replicas| replicas.contains_key(&peer));
        ensure!(holds, "t{} holds no replica", holder.task);
    }
    Ok(())
}

/// Waits until the status page's note on scaling out contains `expected`.
async fn page_says(world: &World, expected: &str) -> Result<(), Failure> {
    let client = ask::client().context("build the HTTP client")?;
    let deadline = Instant::now() + world.patience(timing::REST);
    loop {
        let overview = ask::overview(&client, &*world.leader()?).await;
        let note = overview
            .as_ref()
            .and_then(|overview| overview.pointer("/cluster/scale_out_limit"))
            .and_then(Value::as_str);
        if note.is_some_and(|note| note.contains(expected)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            let detail = format!("expected `{expected}`, found {note:?}");
            return Err(Failure::late(
                "the status page says when more tasks cannot help",
                detail,
            ));
        }
        tokio::time::sleep(timing::LOOK).await;
    }
}
