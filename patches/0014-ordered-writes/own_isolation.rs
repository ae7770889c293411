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
    /// Returns a handle for requests to a peer, which need not hold a replica.
    pub(super) fn remote_on(&self, peer: PeerId) -> RemoteShard {
        RemoteShard::new(self.shard_id, self.collection_id.clone(), peer, self.channel_service.clone())
    }

    async fn answers(&self, peer: PeerId, within: Duration) -> bool {
        if peer == self.this_peer_id() {
            return true;
        }
        let remote = self.remote_on(peer);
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

    /// Whether a write can succeed now: all replicas are reachable, or enough of them and a majority of the peers, which
    /// can deactivate the rest.
    pub(super) async fn can_replicate(&self) -> bool {
        let replicas = self.peers().into_iter().filter(|(_, state)| state.is_updatable());
        let replicas: Vec<PeerId> = replicas.map(|(peer, _)| peer).collect();
        let factor = self.collection_config.read().await.params.write_consistency_factor;
        let all = replicas.len();
        let needed = if self.is_cut_off().await { all } else { all.min(factor.get() as usize) };
        self.reaches(replicas, needed).await
    }

    /// Whether one of these failed peers is reachable now, as when this node has just returned from a partition.
    pub(super) async fn one_is_back(&self, failed: Vec<PeerId>) -> bool {
        let checks = failed.into_iter().map(|peer| self.answers(peer, LAST_CHECK));
        join_all(checks).await.contains(&true)
    }
}
