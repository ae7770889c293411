//! Finds a backup that was made by a newer Qdrant version and must pass a test restore before disaster recovery can use
//! it.

use anyhow::Result;
use planner::records::backup::ids::BackupId;
use planner::restore::choose::{DesiredCollections, SkipReason, choose_backup_to_restore};
use planner::restore::disaster_recovery::{RestoreStep, next_restore_step, progress_of_generation};
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::backup::catalog::BackupCatalog;
use crate::backup::{BackupStore, cluster_view};
use crate::qdrant::metadata;
use crate::runtime::status::SharedState;

/// A backup that must pass a test restore before disaster recovery may use it.
#[derive(Debug)]
pub(super) struct AwaitedTestRestore {
    pub(super) backup: BackupId,
    /// The Qdrant version that must be able to restore the backup.
    pub(super) qdrant_version: String,
}

/// The backup that disaster recovery cannot use until it passes a test restore, if any.
pub(super) async fn backup_awaiting_test_restore(
    client: &Client,
    backup_store: &BackupStore,
    shared_state: &channel::Sender<SharedState>,
) -> Result<Option<AwaitedTestRestore>> {
    let (store, generation) = cluster_view::store_and_generation(shared_state)?;
    let record = progress_of_generation(
        metadata::DISASTER_RECOVERY_PROGRESS.read(client).await?,
        &generation,
    )?;
    let oldest = shared_state.borrow().status.oldest_qdrant_version.clone();
    let (RestoreStep::ChooseBackup, Some(qdrant_version)) =
        (next_restore_step(&record), oldest.known())
    else {
        return Ok(None);
    };
    let catalog = BackupCatalog::read(backup_store, &store, qdrant_version).await?;
    let choice = choose_backup_to_restore(
        catalog.backups(),
        &DesiredCollections::All,
        &record.abandoned_backups,
    );
    let mut skipped = choice.skipped_newer_backups.into_iter();
    let first = skipped.find(|(_, why)| !why.allows_automatic_fallback());
    Ok(first.and_then(|(backup, why)| {
        let qdrant_version = qdrant_version.clone();
        matches!(why, SkipReason::NewerQdrant(..)).then_some(AwaitedTestRestore {
            backup,
            qdrant_version,
        })
    }))
}
