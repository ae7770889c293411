//! Distinguishes a failed replica from one that is unreachable because this node is partitioned.
//!
//! A failure report is repeated until Raft commits it, so a report from a partitioned node would deactivate a healthy
//! replica when that node returns.

use std::time::Duration;

use super::ShardReplicaSet;
use crate::shards::remote_shard::RemoteShard;
use crate::shards::shard::PeerId;
use crate::write_order::quorum;

/// The health check timeout for a peer that has not failed.
const CHECK: Duration = Duration::from_secs(1);

/// The health check timeout for a peer that has just failed. Every failover is delayed by up to this long.
const LAST_CHECK: Duration = Duration::from_millis(200);

impl ShardReplicaSet {
    /// Returns a handle for requests to a peer, which need not hold a replica.
    pub(super) fn remote_on(&self, peer: PeerId) -> RemoteShard {
        RemoteShard::new(self.shard_id, self.collection_id.clone(), peer, self.channel_service.clone())
    }

    /// Whether at least `needed` of these peers respond to a health check.
    pub(super) async fn reaches(&self, peers: Vec<PeerId>, needed: usize) -> bool {
        quorum::reaches(&self.channel_service, self.this_peer_id(), peers, needed, CHECK).await
    }

    /// Whether this node cannot reach a majority of the peers, in which case Raft cannot commit its failure reports.
    pub(super) async fn is_cut_off(&self) -> bool {
        !quorum::reaches_majority(&self.channel_service, self.this_peer_id(), CHECK).await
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
        quorum::reaches(&self.channel_service, self.this_peer_id(), failed, 1, LAST_CHECK).await
    }
}
