//! Gives a transfer's target every acknowledged write before it becomes Partial.
//!
//! A Partial replica gets clients' writes directly, and resolves their filters and conditions against its own points. So
//! the source empties its queue before it proposes that state, and from then on delivers each write before it confirms it.

use std::sync::atomic::Ordering;

use super::Inner;
use crate::operations::types::{CollectionError, CollectionResult};
use crate::shards::transfer::TransferStage;

impl Inner {
    /// Whether the target may be Partial. All updates are then sent under the update lock, so that none is sent late.
    pub(super) fn is_in_step(&self) -> bool {
        let stage = self.progress.lock().current_stage();
        matches!(stage, Some(TransferStage::WaitingConsensus | TransferStage::FlushingQueue))
    }

    /// Sends the whole queue. The caller holds the update lock.
    pub(super) async fn send_rest(&self, waits: bool) -> CollectionResult<()> {
        loop {
            let updates = self.read_wal_batch(self.transfer_from.load(Ordering::Relaxed)).await?;
            if updates.batch.is_empty() {
                return Ok(());
            }
            self.send_wal_batch(&updates, waits).await?;
        }
    }

    /// Delivers a write that has just been logged, even if it has failed: it may have changed some of its points.
    pub(super) async fn keep_in_step(&self) -> CollectionResult<()> {
        if !self.is_in_step() {
            return Ok(());
        }
        let sent = self.send_rest(false).await;
        sent.map_err(|error| CollectionError::forward_proxy_error(self.remote_shard.peer_id, error))
    }
}
