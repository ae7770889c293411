//! Tracks the extra replicas that remain when a peer comes back after the controller has replaced its replicas.
//!
//! Qdrant does not record why a shard has more replicas than its replication factor. Operators add replicas
//! manually and give shard keys their own factor, so a surplus may be intentional. The controller therefore counts
//! the extra replicas that it created and never drops more than that. It drops none until all replicas of the shard
//! have been verified as identical, because the returning replica may have missed writes.

use std::collections::BTreeMap;

use crate::cluster::missing_writes::ReplicaComparisonResult;
use crate::cluster::view::{ClusterView, Peer};
use crate::names::{CollectionName, ShardRef};
use crate::repair::action::RepairAction;
use crate::repair::shard_health::{ShardHealth, desired_replicas};

pub use crate::cluster::view::{ExtraReplicaCount, ExtraReplicas};

/// Updates the counts of extra replicas after `action`, planned from `view`, was sent to Qdrant.
pub fn record_action(extra: &mut ExtraReplicas, view: &ClusterView, action: &RepairAction) {
    match action {
        RepairAction::Replicate { shard, to, .. } => {
            let Some(replica_set) = view.shard(shard) else {
                return;
            };
            // Every listed replica may recover: its peer may be dead, draining, or yet to rejoin after a quorum recovery.
            // Removing it lowers the count again.
            let holders = &replica_set.replicas;
            if !holders.contains_key(to) && holders.len() >= desired(view, shard) {
                extra.entry(shard.clone()).or_default().replicas += 1;
            }
        }
        // Dropping any replica of the shard reduces its surplus by one, whoever created that replica.
        RepairAction::DropReplica { shard, .. } => {
            if let Some(extra) = extra.get_mut(shard) {
                extra.replicas = extra.replicas.saturating_sub(1);
            }
        }
        _ => {}
    }
    extra.retain(|_, extra| extra.replicas > 0);
}

/// Records the comparison results since the last iteration, and forgets extra replicas that were removed by other
/// means. Counts for unreadable collections are unchanged.
pub fn observe(
    extra: &mut ExtraReplicas,
    found: &BTreeMap<ShardRef, ReplicaComparisonResult>,
    view: &ClusterView,
) {
    let unread = |name: &CollectionName| match view.collections.known() {
        Some(all) => all.get(name).is_some_and(|read| read.known().is_none()),
        None => true,
    };
    extra.retain(|shard, extra| {
        let replica_set = view.shard(shard);
        let complete = replica_set
            .is_some_and(|replica_set| ShardHealth::of(view, replica_set).all_replicas_healthy());
        extra.record_comparison(complete, found.get(shard));
        if !unread(&shard.collection) {
            let listed = replica_set.map_or(0, |replica_set| replica_set.replicas.len());
            extra.replicas = listed
                .saturating_sub(desired(view, shard))
                .min(extra.replicas);
        }
        extra.replicas > 0
    });
}

/// The shard's desired replica count, assuming that all temporarily unavailable peers come back.
fn desired(view: &ClusterView, shard: &ShardRef) -> usize {
    let peers = view.peers.values().filter(|peer| may_stay(peer)).count();
    let collection = view.collection(&shard.collection);
    collection.map_or(0, |c| desired_replicas(c.replication_factor, peers))
}

fn may_stay(peer: &Peer) -> bool {
    !peer.liveness.is_dead() && !peer.draining && !peer.details.is_stopping
}
