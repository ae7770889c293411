//! Waits until an applied write is visible on all replicas.
//!
//! With `prevent_unoptimized`, new points are *deferred*: they stay invisible until the optimizer has indexed them. A
//! write that waited for this on the replicas would keep its locks for as long. So it is replicated only until it is
//! applied, and then waits here for upstream's condition: the replica has no deferred points.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::ShardReplicaSet;
use crate::operations::types::CollectionResult;
use crate::shards::shard::PeerId;
use crate::shards::shard_trait::ShardOperation as _;
use crate::silent_holders::unless_silent;
use crate::write_order::ShardOrder;

/// How often a node asks the replicas of a shard, however many writes are waiting.
const INTERVAL: Duration = Duration::from_millis(50);

impl ShardReplicaSet {
    pub(super) async fn defers_points(&self) -> bool {
        self.collection_config.read().await.optimizer_config.prevent_unoptimized == Some(true)
    }

    /// Waits until everything that the Active replicas have applied so far is visible on them.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(super) async fn until_visible(&self, order: &ShardOrder) {
        let applied_at = Instant::now();
        loop {
            let mut visible = order.visible.lock().await;
            let mut pending = self.active_replicas();
            pending.retain(|peer| visible.get(peer).is_none_or(|until| *until < applied_at));
            let asked_at = Instant::now();
            let counts = join_all(pending.iter().copied().map(|peer| self.deferred_points(peer))).await;
            let mut all_visible = true;
            for (peer, count) in pending.into_iter().zip(counts) {
                if matches!(count, Ok(0)) {
                    visible.insert(peer, asked_at);
                } else {
                    log::trace!("Deferred points of {}:{} on peer {peer}: {count:?}", self.collection_id, self.shard_id);
                    all_visible = false;
                }
            }
            if all_visible {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn deferred_points(&self, peer: PeerId) -> CollectionResult<usize> {
        let info = if peer == self.this_peer_id() {
            self.info(true).await?
        } else {
            let remote = self.remote_on(peer);
            unless_silent(&remote, remote.info()).await?
        };
        Ok(info.update_queue.and_then(|queue| queue.deferred_points).unwrap_or(0))
    }
}
