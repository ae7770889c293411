//! Counts active and missing replicas for metrics and status output. Unlike the repair plan, it also counts replicas as
//! missing if the node that should hold them does not exist.

use planner::cluster::view::{ClusterView, Collection, Replica, Shard};
use planner::ids::PeerId;

/// Replica totals over all shards that could be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    pub desired: usize,
    /// Active replicas on reachable nodes.
    pub active: usize,
    pub under_replicated: usize,
}

/// Counts the replicas in `view`. A shard's desired number of replicas is capped at the service's desired task count.
pub(crate) fn count(view: &ClusterView) -> ReplicaCounts {
    of_collections(view, view.readable_collections().map(|(_, it)| it))
}

pub(crate) fn of_collections<'a>(
    view: &ClusterView,
    collections: impl IntoIterator<Item = &'a Collection>,
) -> ReplicaCounts {
    let tasks = view.desired_tasks.unwrap_or(view.peers.len()).max(1);
    let mut all = ReplicaCounts::default();
    for collection in collections {
        let factor = usize::try_from(collection.replication_factor).unwrap_or(usize::MAX);
        let desired = factor.min(tasks);
        for shard in collection.shards.values() {
            let active = active(view, shard);
            all.desired += desired;
            all.active += active;
            all.under_replicated += usize::from(active < desired);
        }
    }
    all
}

fn active(view: &ClusterView, shard: &Shard) -> usize {
    let serves =
        |(peer, replica): &(&PeerId, &Replica)| replica.is_active() && view.is_alive(**peer);
    shard.replicas.iter().filter(serves).count()
}
