//! A cluster restores a collection from the store of another cluster, and leaves that store unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};
use planner::records::backup::ids::{BackupId, Sha256};
use store::sha256;

use super::{WEIGHT, begin, create, holds, host};
use crate::direct::Direct;
use crate::scenarios::lose_everything::RESTORED;
use crate::scenarios::prelude::*;
use crate::world::backups;
use crate::world::backups::made;

/// Number of points in the first cluster's `docs` collection. The second cluster's has ten.
const PRODUCTION_POINTS: usize = 50;

pub(super) async fn other_store(world: &World) -> Result<(), Failure> {
    let (production, first_backup) = first_cluster(world).await?;
    let before = tree(&production)?;
    let direct = begin(world).await?;
    create(world, &direct, "docs", 1).await?;
    let own_backup = made(world).await?.id;

    let (from, first_backup) = (production.display().to_string(), first_backup.to_string());
    let docs = ["--from", &from, "--collection", "docs"];
    let with = |more: &[&'static str]| [&docs[..], more].concat();
    let missing = ["--from", &from, "--collection", "missing"];
    match restore(world, &missing).await? {
        Err(line) if line.contains(&from) && line.contains("check that --collection") => {}
        other => return Err(Failure::new("a refusal says why", format!("{other:?}"))),
    }
    restored(world, &with(&["--replace", "--dry-run"])).await?;
    let named = ["--as", "copy", "--backup", &first_backup, "--wait"];
    restored(world, &[docs.as_slice(), named.as_slice()].concat()).await?;
    has_production_points(world, &direct, "copy").await?;
    holds(world, &direct, "docs", 10).await?;
    restored(world, &with(&["--replace", "--wait"])).await?;
    has_production_points(world, &direct, "docs").await?;

    // Without `--from`, a restore still reads the second cluster's own backup.
    let own_backup = own_backup.to_string();
    let own = ["--collection", "docs", "--backup", &own_backup];
    restored(world, &[own, ["--as", "own", "--wait", "--json"]].concat()).await?;
    holds(world, &direct, "own", 10).await?;
    let all = backups::all(world)?;
    let manifests = all.iter().filter_map(|backup| backup.manifest.as_ref());
    let clusters: BTreeSet<_> = manifests.map(|it| &it.provenance.store_id).collect();
    if clusters.len() != 1 {
        let detail = format!("the store has backups of {clusters:?}");
        return Err(Failure::new("no backup is imported", detail));
    }
    let after = tree(&production)?;
    let mut paths = before.keys().chain(after.keys());
    match paths.find(|path| before.get(*path) != after.get(*path)) {
        Some(path) => Err(Failure::new(
            "the other store is unchanged",
            path.display().to_string(),
        )),
        None => Ok(()),
    }
}

/// Runs a cluster until it has a backup, stops it, and moves its store aside. Returns that store and the backup.
async fn first_cluster(world: &World) -> Result<(PathBuf, BackupId), Failure> {
    let direct = begin(world).await?;
    create(world, &direct, "docs", 2).await?;
    let more = 10..PRODUCTION_POINTS as u64;
    direct
        .upsert(&host(world)?, "docs", more, WEIGHT, "wait=true")
        .await?;
    let backup = made(world).await?.id;
    world.ecs.scale(0);
    world.all_end(RESTORED * 2).await?;
    let production = world.efs.path().join("production");
    fs::rename(world.efs.records(), &production).context("move the store")?;
    world.step("the first cluster has ended; the second starts on an empty store");
    Ok((production, backup))
}

/// Runs `entrypoint restore` against the leader. The inner error is what a failed command printed.
async fn restore(world: &World, arguments: &[&str]) -> Result<Result<(), String>, Failure> {
    let leader = world.leader()?;
    let mut command = tokio::process::Command::new(&leader.program);
    command
        .args(["restore", "--owner", "rehearsal"])
        .args(arguments)
        .env_clear()
        .env("ENTRYPOINT_BIND", leader.address.to_string())
        .env("ENTRYPOINT_QDRANT_BIN", &world.qdrant.program)
        .env("QDRANT__SERVICE__API_KEY", &leader.api_key)
        .kill_on_drop(true);
    let output = tokio::time::timeout(RESTORED, command.output()).await;
    let output = output
        .with_context(|| format!("wait for restore {arguments:?}"))?
        .context("run the entrypoint")?;
    Ok(match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
}

async fn restored(world: &World, arguments: &[&str]) -> Result<(), Failure> {
    let failed = |why| Failure::new("a restore succeeds", format!("{arguments:?}: {why}"));
    restore(world, arguments).await?.map_err(failed)
}

async fn has_production_points(world: &World, direct: &Direct, name: &str) -> Result<(), Failure> {
    for task in world.ecs.running() {
        let ids = direct.ids(&task.address.to_string(), name).await?;
        if !ids.iter().copied().eq(0..PRODUCTION_POINTS as u64) {
            let detail = format!("{name} on {} has {ids:?}", task.name());
            return Err(Failure::new("the right points are restored", detail));
        }
    }
    Ok(())
}

/// Every file and directory, with its modification time and the hash of its content.
fn tree(path: &Path) -> Result<BTreeMap<PathBuf, (SystemTime, Option<Sha256>)>> {
    let (mut found, mut hash) = (BTreeMap::new(), None);
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            found.extend(tree(&entry?.path())?);
        }
    } else {
        hash = Some(sha256(&fs::read(path)?));
    }
    found.insert(path.to_owned(), (path.metadata()?.modified()?, hash));
    Ok(found)
}
