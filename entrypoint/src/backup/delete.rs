//! Deletes a manual backup on request. This only writes its tombstone: the leader removes the files with the next
//! expired backups. A backup that a recovery still needs expires instead.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use planner::backup::catalog::{CatalogedBackup, newest_full_backup};
use planner::backup::folder::catalog_entry;
use planner::backup::prune::manual::may_delete_on_request;
use planner::backup::prune::needed::{automatic_backups, is_covered_by_log, may_be_newest_state};
use planner::ids::{PeerId, StoreId, TaskId};
use planner::operations::Work;
use planner::records::backup::ids::BackupId;
use planner::records::write_log::Millis;
use qdrant_api::Client;

use super::catalog::BackupCatalog;
use super::error::RequestRejection::Conflict;
use super::pin::read_own_cluster_backup;
use super::restore_records::backups_in_use;
use super::write_log::fold::FoldBuilder;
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

/// Whether a total loss might return less without the backup. `log_due` is that of each task that ships the write log.
pub(crate) async fn is_needed_for_recovery(
    store: &BackupStore,
    qdrant: &Client,
    store_id: &StoreId,
    backup: BackupId,
    log_due: &BTreeMap<PeerId, Millis>,
) -> Result<bool> {
    let catalog = BackupCatalog::read(store, store_id, "").await?;
    let backups = catalog.backups();
    let is_in_use = backups_in_use(qdrant, backups).await?.contains(&backup);
    if is_in_use || catalog.first_read_error().is_some() {
        return Ok(true);
    }
    let known = backups.iter().find(|known| known.id == backup);
    let newest = known.filter(|known| may_be_newest_state(known, backups));
    let Some(ended) = newest.and_then(CatalogedBackup::ended) else {
        return Ok(false);
    };
    let bases = automatic_backups(backups);
    let reference = newest_full_backup(&bases).map(|(id, _)| id);
    let read = FoldBuilder::read_with_bases(store, (backups, &bases), reference, None).await?;
    Ok(!read.is_some_and(|read| is_covered_by_log(&read.sources, &read.history, log_due, ended)))
}

/// Lets the backup expire now, so that it is deleted once a later backup is complete.
pub(crate) async fn delete_later(store: &BackupStore, backup: BackupId) -> Result<()> {
    let now = now_utc().context("system time is out of range")?;
    store.write_expiry(backup, Some(now)).await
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
