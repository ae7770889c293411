//! Deletes a manual backup on request. This only writes its tombstone: the leader removes the files with the next
//! expired backups.

use anyhow::{Context, Result, bail};
use planner::backup::folder::catalog_entry;
use planner::backup::prune::manual::may_delete_on_request;
use planner::ids::{StoreId, TaskId};
use planner::operations::Work;
use planner::records::backup::ids::BackupId;
use qdrant_api::Client;

use super::error::RequestRejection::Conflict;
use super::pin::read_own_cluster_backup;
use super::{BackupStore, tombstone};
use crate::clock::now_utc;
use crate::runtime::operations;

/// Checks that the backup may be deleted now.
pub(crate) async fn ensure_deletable(
    store: &BackupStore,
    qdrant: &Client,
    store_id: &StoreId,
    backup: BackupId,
) -> Result<()> {
    let folder = read_own_cluster_backup(store, store_id, backup).await?;
    let is_restoring = operations::is_refused(qdrant, Work::DeleteBackup).await;
    let is_restoring = is_restoring.context("cannot tell whether a restore is running")?;
    if let Err(why) = may_delete_on_request(&catalog_entry(&folder, store_id, ""), is_restoring) {
        bail!(Conflict(format!("cannot delete backup {backup}: {why}")));
    }
    Ok(())
}

/// Marks the backup as being deleted. Call [`ensure_deletable`] just before.
pub(crate) async fn mark_deleted(
    store: &BackupStore,
    store_id: &StoreId,
    backup: BackupId,
    task: &TaskId,
    why: &str,
) -> Result<()> {
    let at = now_utc().context("system time is out of range")?;
    let tombstone = tombstone(backup, store_id, task, at, why);
    // Ignore whether a tombstone already existed: any tombstone marks the backup as being deleted.
    let _ = store.create_record(&tombstone).await?;
    Ok(())
}
