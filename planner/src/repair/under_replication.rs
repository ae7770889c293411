//! Finds a shard that keeps the cluster from counting as fully replicated.

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_view::{ClusterView, Replica};
use crate::repair::facts::ClusterCounts;
use crate::repair::shard_health::desired_replicas;

/// Why the cluster is not known to be fully replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MissingCopies {
    /// A shard is under-replicated.
    Shard(ShardRef),
    /// A collection could not be read; `None` means the collection list.
    Unread(Option<CollectionName>),
}

/// The first under-replicated shard that is not recorded as lost, or the first read error. Only Active replicas on
/// eligible peers count, so one on a stopping task does not. Collections that are busy are skipped.
pub(crate) fn first_under_replicated(
    view: &ClusterView,
    facts: &ClusterCounts<'_>,
) -> Option<MissingCopies> {
    if let Some((name, _)) = view.unknown() {
        return Some(MissingCopies::Unread(name.cloned()));
    }
    for (name, collection) in view.known().filter(|(_, c)| c.busy_with.is_none()) {
        let wanted = desired_replicas(collection.factor, facts.eligible.len());
        for (id, shard) in &collection.shards {
            let is_eligible = |(peer, replica): &(&PeerId, &Replica)| {
                replica.is_active() && facts.eligible.contains_key(*peer)
            };
            if shard.replicas.iter().filter(is_eligible).count() >= wanted {
                continue;
            }
            let short = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            if !view.losses.contains(&short) {
                return Some(MissingCopies::Shard(short));
            }
        }
    }
    None
}
