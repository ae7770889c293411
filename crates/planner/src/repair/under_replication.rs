//! Finds a shard that keeps the cluster from counting as fully replicated.

use crate::cluster::view::{ClusterView, Replica};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_counts::ReplicaDistribution;
use crate::repair::shard_health::desired_replicas;

/// Why the cluster is not known to be fully replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingReplicas {
    UnderReplicatedShard(ShardRef),
    /// A collection could not be read; `None` means the collection list.
    CollectionUnreadable(Option<CollectionName>),
}

/// The first under-replicated shard that is not recorded as lost, or the first read error. Only Active replicas on
/// eligible peers count, so one on a stopping task does not. Collections that are busy are skipped.
pub(crate) fn first_under_replicated(
    view: &ClusterView,
    facts: &ReplicaDistribution<'_>,
) -> Option<MissingReplicas> {
    if let Some((name, _)) = view.first_read_error() {
        return Some(MissingReplicas::CollectionUnreadable(name.cloned()));
    }
    for (name, collection) in view
        .readable_collections()
        .filter(|(_, c)| c.running_operation.is_none())
    {
        let desired = desired_replicas(
            collection.replication_factor,
            facts.eligible_peer_loads.len(),
        );
        for (id, shard) in &collection.shards {
            let is_eligible = |(peer, replica): &(&PeerId, &Replica)| {
                replica.is_active() && facts.eligible_peer_loads.contains_key(*peer)
            };
            if shard.replicas.iter().filter(is_eligible).count() >= desired {
                continue;
            }
            let short = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            if !view.lost_shards.contains(&short) {
                return Some(MissingReplicas::UnderReplicatedShard(short));
            }
        }
    }
    None
}
