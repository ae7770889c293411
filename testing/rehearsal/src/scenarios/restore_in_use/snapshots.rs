//! Qdrant's own collection snapshots on six tasks, each of which holds one of two shards.

use anyhow::{Context, ensure};
use serde_json::json;

use super::super::lose_everything::newest;
use super::super::prelude::*;
use super::super::rescue::command_output;
use super::{
    ALIAS, Application, IN_BACKUP, NAME, WEIGHT, begin, expect, never_missed, restored_ids,
};
use crate::bench::raw::Bench;
use crate::direct::Direct;

/// Waits until both shards have three Active replicas with equal point counts.
async fn is_replicated(world: &World, direct: &Direct, name: &str) -> Result<(), Failure> {
    let is_replicated = async || {
        let mut counts = Vec::new();
        for task in world.ecs.running() {
            let host = task.address.to_string();
            let copies = direct.copies(&host, name).await?;
            ensure!(
                copies.all.len() == 6 && copies.all.iter().all(|it| it.2),
                "{copies:?}"
            );
            for shard in direct.local_shards(&host, name).await? {
                counts.push((shard, direct.count_copy(&host, name, shard).await?));
            }
        }
        counts.sort_unstable();
        counts.dedup();
        ensure!(counts.len() == 2, "{counts:?}");
        Ok(())
    };
    world
        .eventually("every replica is restored", is_replicated)
        .await
}

/// Takes a snapshot on one task, and uploads it through others: as a new collection, and over the live one.
pub(super) async fn dashboard(world: &World) -> Result<(), Failure> {
    let (direct, host) = begin(world).await?;
    let later = json!({"points": Vec::from_iter(super::AFTER_BACKUP)});
    let deletion = format!("/collections/{NAME}/points/delete?wait=true");
    direct.post(&host, &deletion, &later).await?;
    let file = direct.snapshot(&host, NAME).await?;
    direct
        .upsert(&host, NAME, super::AFTER_BACKUP, WEIGHT, "wait=true")
        .await?;

    let other = ordinary(world)?.address.to_string();
    direct
        .upload(&other, "/collections/copy", "", &file)
        .await?;
    is_replicated(world, &direct, "copy").await?;
    let ids = direct.ids(&host, "copy").await?;
    expect("the copy is whole", ids.iter().copied().eq(IN_BACKUP), &ids)?;

    let application = Application::new(NAME)?;
    let alias = format!("/collections/{ALIAS}");
    let upload = async { Ok(direct.upload(&other, &alias, "", &file).await?) };
    application.during(world, upload).await?;
    never_missed(&application)?;
    is_replicated(world, &direct, NAME).await?;
    restored_ids(world, IN_BACKUP).await.map(drop)
}

/// Downloads a collection of a backup, opens it in a single Qdrant, and brings that one's snapshot back.
pub(super) async fn download(world: &World) -> Result<(), Failure> {
    let (direct, host) = begin(world).await?;
    let backup = newest(world)?.id.to_string();
    let download = ["backup", "download", &backup, "--collection", ALIAS];
    let file = command_output(&*ordinary(world)?, &download).await?;

    let mut single = Bench::new(&world.qdrant, 1)?;
    let laptop = single.form(1).await?.to_string();
    let uploaded = direct
        .upload(&laptop, "/collections/notes", "", &file)
        .await;
    uploaded.context("upload to a single Qdrant")?;
    let file = direct.snapshot(&laptop, "notes").await?;
    single.end().await;

    direct.upload(&host, "/collections/back", "", &file).await?;
    is_replicated(world, &direct, "back").await?;
    let ids = direct.ids(&host, "back").await?;
    expect(
        "the collection is whole",
        ids.iter().copied().eq(IN_BACKUP),
        &ids,
    )
}
