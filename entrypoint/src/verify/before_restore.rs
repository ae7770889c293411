//! Finds a backup that was made by a newer Qdrant version and must pass a test restore before disaster recovery can use
//! it.

use anyhow::Result;
use planner::backup::restore::choose::{SkipReason, WantedCollections, choose_backup_to_restore};
use planner::backup::restore::everything::{RestoreStep, next_restore_step, ours};
use planner::records::backup::ids::BackupId;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::backup::catalog::BackupCatalog;
use crate::backup::{BackupStore, cluster_view};
use crate::qdrant::metadata;
use crate::runtime::status::SharedStatus;

/// A backup that must pass a test restore before disaster recovery may use it.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) backup: BackupId,
    /// The Qdrant version that must be able to restore the backup.
    pub(super) running: String,
}

/// The backup that disaster recovery cannot use until it passes a test restore, if any.
pub(super) async fn awaited(
    client: &Client,
    backup_store: &BackupStore,
    shared_status: &channel::Sender<SharedStatus>,
) -> Result<Option<Awaited>> {
    let (store, generation) = cluster_view::place(shared_status)?;
    let record = ours(metadata::RESTORE.read(client).await?, &generation)?;
    let oldest = shared_status.borrow().status.oldest_qdrant.clone();
    let (RestoreStep::Choose, Some(running)) = (next_restore_step(&record), oldest.known()) else {
        return Ok(None);
    };
    let catalog = BackupCatalog::read(backup_store, &store, running).await?;
    let choice =
        choose_backup_to_restore(catalog.seen(), &WantedCollections::All, &record.given_up);
    let mut skipped = choice.skipped.into_iter();
    let first = skipped.find(|(_, why)| !why.is_settled());
    Ok(first.and_then(|(backup, why)| {
        let running = running.clone();
        matches!(why, SkipReason::Newer(..)).then_some(Awaited { backup, running })
    }))
}
