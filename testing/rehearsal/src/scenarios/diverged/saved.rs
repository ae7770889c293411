//! Checks that a repair discards nothing: a copy does not outvote the replica that its source disagrees with, and
//! overwritten values are saved first and can be put back.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::super::prelude::*;
use super::super::repairing::COLLECTION;
use super::shard::{Shard, internal};
use crate::observe::ask;

/// Two replicas have each lost other points when the third dies, so its replacement is a copy of a damaged replica.
pub(super) async fn copied(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let leader = world.leader()?;
    let mut holders = shard.holders.clone();
    holders.sort_by_key(|task| task.number != leader.number);
    let [first, second, dies] = &holders;
    let lost = [shard.absent(200..250).await?, shard.absent(300..350).await?];
    shard.write(0, (200..250).chain(300..350), 1).await?;
    let expected = shard.read(first).await?;
    ask::pause(&leader, true).await?;
    shard.expect_repairs("two replicas silently lose 50 points each");
    for (task, points) in [first, second].into_iter().zip(&lost) {
        let written = internal(task)?
            .overwrite_points(COLLECTION, 0, points)
            .await;
        written.context("write to one replica")?;
    }
    let since = world.timeline.now();
    world.kill(dies, "it has the only whole replica").await?;
    ask::pause(&leader, false).await?;
    world.repaired("a holder died", since, world.size()).await?;
    let shard = Shard::of(world)?;
    shard
        .alarm(|alarm| alarm.contains("/0: no majority on 100 points (") && alarm.ends_with(", …)"))
        .await?;
    let mut held = shard.read(first).await?;
    held.extend(shard.read(second).await?);
    if held != expected {
        let lost = format!("{} of {} points are left", held.len(), expected.len());
        return Err(Failure::new("a repair loses no point", lost));
    }
    for points in [200, 300] {
        // Each side's points are saved from its replica with the lowest peer id.
        let mut peers = Vec::new();
        for task in &shard.holders {
            if shard.read(task).await?.contains_key(&points) {
                peers.push(shard.peer(task).await?);
            }
        }
        let peer = peers.into_iter().min().context("find the points")?;
        put_back(first, &entry(world, first, "no_majority", peer).await?).await?;
    }
    shard.ends_with(&expected).await?;
    shard.until_cleared("entrypoint.lineage").await
}

/// The store cannot take the values of an outvoted replica at first. Later a client writes one of those points.
pub(super) async fn overwritten(world: &World) -> Result<(), Failure> {
    let shard = Shard::create(world).await?;
    let [first, outvoted, _] = &shard.holders;
    let old = shard.save(&[7, 8]).await?;
    shard.write(0, [7, 8], 2).await?;
    let mut expected = shard.read(first).await?;
    let obstacle = world.efs.records().join("saved-points");
    std::fs::write(&obstacle, "").context("block the directory")?;
    shard.damage(&[(outvoted, &old)]).await?;
    shard
        .alarm(|alarm| alarm.contains("the repair waits: cannot save their values in the store"))
        .await?;
    let mut unrepaired = expected.clone();
    unrepaired.extend([(7, 1), (8, 1)]);
    shard.holds(outvoted, &unrepaired).await?;
    std::fs::remove_file(obstacle).context("unblock the directory")?;
    shard.ends_with(&expected).await?;

    shard.write(0, [8], 3).await?;
    let peer = shard.peer(outvoted).await?;
    let outcome = put_back(first, &entry(world, first, "overwritten", peer).await?).await?;
    let wanted = json!({"collection": COLLECTION, "restored": 1, "restored_ids": ["7"], "changed": 1, "changed_ids": ["8"], "next": null});
    if outcome != wanted {
        let what = "a saved point is put back unless a client has changed it";
        return Err(Failure::new(what, outcome.to_string()));
    }
    expected.extend([(7, 1), (8, 3)]);
    shard.ends_with(&expected).await
}

/// Waits for the entry of points that were saved from `peer` for `reason`, and returns its ID.
pub(super) async fn entry(
    world: &World,
    task: &Task,
    reason: &str,
    peer: u64,
) -> Result<Value, Failure> {
    world
        .eventually("the values are saved", async || {
            let entries = send(task, ask::client()?.get(url(task))).await?;
            let wanted = entries.as_array().into_iter().flatten().find(|entry| {
                let from = entry.get("peer").and_then(Value::as_u64);
                entry.get("reason") == Some(&json!(reason)) && from == Some(peer)
            });
            let id = wanted.and_then(|entry| entry.get("id"));
            id.cloned()
                .with_context(|| format!("the entries are {entries}"))
        })
        .await
}

pub(super) async fn put_back(task: &Task, id: &Value) -> anyhow::Result<Value> {
    send(
        task,
        ask::client()?.post(url(task)).json(&json!({"id": id})),
    )
    .await
}

fn url(task: &Task) -> String {
    format!("http://{}:6336/v1/saved-points", task.address)
}

async fn send(task: &Task, request: reqwest::RequestBuilder) -> anyhow::Result<Value> {
    let request = request.header("api-key", &task.api_key);
    let response = request.timeout(timing::REST).send().await?;
    let (status, text) = (response.status(), response.text().await?);
    ensure!(status.is_success(), "{status}: {text}");
    Ok(serde_json::from_str(&text)?)
}
