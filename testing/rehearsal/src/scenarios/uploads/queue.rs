//! An accepted upload is an operation: it waits, is cancelled, outlasts the cluster, and is not repeated.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use planner::records::BackupKind;
use serde_json::json;

use super::{IN_FILE, LATER, NAME, PATH, begin, expect_ids};
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::scenarios::restore_in_use::WEIGHT;
use crate::scenarios::write_log::{expect, times_logged};
use crate::world::{backups, restores, uploads};

pub(super) async fn stopped(world: &World) -> Result<(), Failure> {
    let (direct, host, file) = begin(world).await?;
    let (names, task) = (["a", "b", NAME, "unwanted"], world.leader()?);
    for name in names {
        direct
            .upload(&host, &format!("/collections/{name}"), "wait=false", &file)
            .await?;
    }
    command(&task, &["restore", "--cancel", "--collection", "unwanted"]).await?;
    let size = world.size();
    world.ecs.scale(0);
    let have_stopped = || world.ecs.running().is_empty().then_some(());
    world
        .aim("the stop of all tasks", timing::REPAIRED, have_stopped)
        .await?;
    let waiting = uploads::all(world)?
        .iter()
        .filter(|it| it.end.is_none())
        .count();
    expect("the stop has met waiting uploads", waiting > 0, waiting)?;

    world.ecs.scale(size);
    world.rest(size).await?;
    uploads::until_all_have_ended(world).await?;
    for name in ["a", "b", NAME] {
        expect_ids(world, name, IN_FILE).await?;
    }
    let unwanted = expect_ids(world, "unwanted", []).await;
    Ok(super::expect_error(unwanted, "404")?)
}

/// Cancelling a collection's uploads stops the running one too, also by an alias.
pub(super) async fn cancelled(world: &World) -> Result<(), Failure> {
    let (direct, host, file) = begin(world).await?;
    let alias =
        json!({"actions": [{"create_alias": {"collection_name": NAME, "alias_name": "alias"}}]});
    direct.post(&host, "/collections/aliases", &alias).await?;
    let task = world.leader()?;
    // With the same priority, the second would be a repeat.
    for query in ["wait=false", "wait=false&priority=snapshot"] {
        direct.upload(&host, PATH, query, &file).await?;
    }
    let has_begun = async || restores::job(&task).await?.context("no restore has begun");
    world.eventually("the first restore", has_begun).await?;
    let said = command(&task, &["restore", "--cancel", "--collection", "alias"]).await?;
    let ended = uploads::until_all_have_ended(world).await?;
    let failures = ended
        .iter()
        .filter_map(|it| it.end.as_ref()?.failure.as_ref());
    expect(
        "both uploads are cancelled",
        failures.count() == 2,
        (said, &ended),
    )?;
    Ok(expect_ids(world, NAME, 0..LATER.end).await?)
}

/// Qdrant's dashboard sends the file again when its load balancer gives up.
pub(super) async fn repeated(world: &World) -> Result<(), Failure> {
    let (direct, host, file) = begin(world).await?;
    let other = ordinary(world)?.address.to_string();
    // Qdrant places them without regard to zones, and the controller then moves them.
    let placed = async || {
        let (all, tasks) = (direct.copies(&host, NAME).await?.all, world.tasks_by_peer());
        let mut places = BTreeSet::new();
        for (peer, task) in &tasks {
            let own = all
                .iter()
                .find(|(_, holder, is_active)| holder == peer && *is_active);
            places.extend(own.map(|(shard, ..)| (*shard, &task.zone)));
        }
        ensure!(
            places.len() == 6 && all.len() == 6,
            "the replicas are {all:?}"
        );
        Ok(sorted(all))
    };
    let before = world
        .eventually("one replica on each task and in each zone", placed)
        .await?;
    let count = |expected: usize| {
        let all = uploads::all(world)?;
        ensure!(all.len() == expected, "the uploads are {all:?}");
        Ok(())
    };
    let is_accepted = || count(1).ok();
    tokio::select! {
        answer = direct.upload(&host, PATH, "", &file) => expect("the restore outlasts its client", false, answer)?,
        accepted = world.aim("the acceptance", timing::REST, is_accepted) => accepted?,
    }
    uploads::until_all_have_ended(world).await?;
    expect_ids(world, NAME, IN_FILE).await?;
    let after = sorted(direct.copies(&host, NAME).await?.all);
    expect("the replicas stay on their nodes", before == after, &after)?;
    let downloads = times_logged(world, "Served backup file");
    expect(
        "each replica takes the download of its node",
        downloads == after.len(),
        downloads,
    )?;

    direct
        .upsert(&host, NAME, LATER, WEIGHT, "wait=true")
        .await?;
    direct.upload(&other, PATH, "", &file).await?;
    count(1)?;
    expect_ids(world, NAME, 0..LATER.end).await?;

    // Its client has heard the outcome now. Both of these begin before the restore ends.
    let upload = |host| direct.upload(host, PATH, "", &file);
    tokio::try_join!(upload(&host), upload(&other))?;
    count(2)?;
    expect_ids(world, NAME, IN_FILE).await?;

    // An outcome that no client has heard is untrue once its collection is gone.
    let is_accepted = || count(3).ok();
    tokio::select! {
        answer = upload(&host) => expect("the restore outlasts its client", false, answer)?,
        accepted = world.aim("the acceptance", timing::REST, is_accepted) => accepted?,
    }
    uploads::until_all_have_ended(world).await?;
    direct.delete(&host, PATH).await?;
    upload(&other).await?;
    expect_ids(world, NAME, IN_FILE).await?;

    let is_undo = |it: &backups::Backup| it.manifest.iter().any(|it| it.kind() == BackupKind::Undo);
    let undo = backups::all(world)?
        .into_iter()
        .rfind(is_undo)
        .context("there is no undo backup")?;
    let shown = command(
        &*world.leader()?,
        &["backup", "show", &undo.id.to_string(), "--json"],
    )
    .await?;
    let expiry = undo.id.time().plus(Duration::from_secs(30 * 86_400));
    expect(
        "the undo backup expires after 30 days",
        shown.contains(&expiry.to_string()),
        shown,
    )
}

fn sorted<T: Ord>(mut all: Vec<T>) -> Vec<T> {
    all.sort();
    all
}
