//! Reads the queue of uploads straight from the store's directory.

use anyhow::{Context, Result, ensure};
use planner::records::QueuedUpload;
use store::{DirectoryStore, Prefix, Store as _};

use super::{World, restores};
use crate::timing;
use crate::verdict::Failure;

/// In their order, with those that have ended lately.
pub(crate) fn all(world: &World) -> Result<Vec<QueuedUpload>> {
    let (store, mut uploads) = (DirectoryStore::new(world.efs.records()), Vec::new());
    for key in store.list(&Prefix::new("uploads")?)? {
        if let Some(record) = store.read(&key)? {
            uploads.push(serde_json::from_slice(&record).context("parse the record of an upload")?);
        }
    }
    uploads.sort_by_key(|it: &QueuedUpload| it.number);
    Ok(uploads)
}

pub(crate) async fn until_all_have_ended(world: &World) -> Result<Vec<QueuedUpload>, Failure> {
    let ended = || {
        all(world)
            .ok()
            .filter(|all| all.iter().all(|it| it.end.is_some()))
    };
    // They are restored one after the other.
    let waiting = all(world)?.iter().filter(|it| it.end.is_none()).count();
    let timeout = timing::REPAIRED * waiting.max(1) as u32;
    let all = world.aim("the end of every upload", timeout, ended).await?;
    // The store has a success or a cancellation before the name opens.
    let is_open = async || {
        for task in world.ecs.running() {
            let job = restores::job(&task).await?;
            ensure!(
                job.is_none_or(|job| job.has_ended()),
                "a restore is running"
            );
        }
        Ok(())
    };
    world
        .eventually("the end of the last restore", is_open)
        .await?;
    Ok(all)
}
