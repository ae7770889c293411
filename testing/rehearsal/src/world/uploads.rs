//! Reads the queue of uploads straight from the store's directory.

use anyhow::{Context, Result};
use planner::records::QueuedUpload;
use store::{DirectoryStore, Prefix, Store as _};

use super::World;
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
    world
        .aim("the end of every upload", timing::REPAIRED, ended)
        .await
}
