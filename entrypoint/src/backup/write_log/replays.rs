//! Counts the replays of a folded collection that disaster recovery has begun and not finished.
//!
//! The count is in the store, because a replay can kill Qdrant or the only task. It expires with the log.

use anyhow::Result;
use planner::backup::write_log::upkeep::quarter;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};

use super::object::quarter_folder;
use crate::backup::BackupStore;
use crate::store::{Key, Op};

type FoldedCollection = (BackupId, CollectionDirectoryIndex);

/// The record has one line for each replay.
fn key((fold, index): FoldedCollection) -> Result<Key> {
    Ok(quarter_folder(quarter(fold.time()))?.join(&format!("replays-{fold}-{index}"))?)
}

impl BackupStore {
    pub(crate) async fn unfinished_replays(&self, collection: FoldedCollection) -> Result<usize> {
        let key = key(collection)?;
        let record = self.run_on_log(Op::Read, move |store| store.blocking().read(&key));
        Ok(String::from_utf8_lossy(&record.await?.unwrap_or_default())
            .lines()
            .count())
    }

    pub(crate) async fn set_unfinished_replays(
        &self,
        collection: FoldedCollection,
        count: usize,
    ) -> Result<()> {
        let (key, lines) = (key(collection)?, "begun\n".repeat(count));
        let written = self.run_on_log(Op::Put, move |store| match count {
            0 => store.blocking().remove(&key).map(drop),
            _ => store.blocking().put(&key, lines.as_bytes()),
        });
        Ok(written.await?)
    }
}
