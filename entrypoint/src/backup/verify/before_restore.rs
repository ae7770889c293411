//! Finds the backup of a newer Qdrant that must be restored for a test before everything is restored
//! from it.

use anyhow::Result;
use planner::backup::restore::choose::{SkipReason, WantedCollections, choose_backup_to_restore};
use planner::backup::restore::everything::{RestoreStep, next_restore_step, ours};
use planner::records::backup::ids::BackupId;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use crate::backup::catalog::BackupCatalog;
use crate::backup::{BackupStore, cluster_view};
use crate::qdrant::metadata;
use crate::runtime::status::Board;

/// A backup that is to be tested.
#[derive(Debug)]
pub(super) struct Awaited {
    pub(super) backup: BackupId,
    /// The release that has to restore it.
    pub(super) running: String,
}

/// The backup whose test the restore of everything waits for now, if it does.
///
/// # Errors
/// What could not be read; for people.
pub(super) async fn awaited(
    client: &Client,
    backup_store: &BackupStore,
    board: &channel::Sender<Board>,
) -> Result<Option<Awaited>> {
    let (store, generation) = cluster_view::place(board)?;
    let record = ours(metadata::RESTORE.read(client).await?, &generation)?;
    let oldest = board.borrow().status.oldest_qdrant.clone();
    let (RestoreStep::Choose, Some(running)) = (next_restore_step(&record), oldest.known()) else {
        return Ok(None);
    };
    let there = BackupCatalog::read(backup_store, &store, running).await?;
    let choice = choose_backup_to_restore(there.seen(), &WantedCollections::All, &record.given_up);
    let mut skipped = choice.skipped.into_iter();
    let first = skipped.find(|(_, why)| !why.is_settled());
    Ok(first.and_then(|(backup, why)| {
        let running = running.clone();
        matches!(why, SkipReason::Newer(..)).then_some(Awaited { backup, running })
    }))
}
