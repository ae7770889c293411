//! Distinguishes a failed replica from one that is unreachable because this node is partitioned.
//!
//! A failure report is repeated until Raft commits it, so a report from a partitioned node would deactivate a healthy
//! replica when that node returns.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::ShardReplicaSet;
use crate::shards::remote_shard::RemoteShard;
use crate::shards::shard::PeerId;

/// The health check timeout for a peer that has not failed.
const CHECK: Duration = Duration::from_secs(1);

/// The health check timeout for a peer that has just failed. Every failover is delayed by up to this long.
const LAST_CHECK: Duration = Duration::from_millis(200);

impl ShardReplicaSet {
    async fn answers(&self, peer: PeerId, within: Duration) -> bool {
        if peer == self.this_peer_id() {
            return true;
        }
        let remote = RemoteShard::new(self.shard_id, self.collection_id.clone(), peer, self.channel_service.clone());
        matches!(timeout(within, remote.health_check()).await, Ok(Ok(())))
    }

    /// Whether at least `needed` of these peers respond to a health check.
    pub(super) async fn reaches(&self, peers: Vec<PeerId>, needed: usize) -> bool {
        let checks: FuturesUnordered<_> = peers.into_iter().map(|peer| self.answers(peer, CHECK)).collect();
        checks.filter(|answers| std::future::ready(*answers)).take(needed).count().await == needed
    }

    /// Whether this node cannot reach a majority of the peers, in which case Raft cannot commit its failure reports.
    pub(super) async fn is_cut_off(&self) -> bool {
        let peers: Vec<PeerId> = self.channel_service.id_to_address.read().keys().copied().collect();
        let majority = peers.len() / 2 + 1;
        !self.reaches(peers, majority).await
    }

    /// Whether one of these failed peers is reachable now, as when this node has just returned from a partition.
    pub(super) async fn one_is_back(&self, failed: Vec<PeerId>) -> bool {
        let checks = failed.into_iter().map(|peer| self.answers(peer, LAST_CHECK));
        join_all(checks).await.contains(&true)
    }
}
