//! Counts copies and missing copies for metrics and people. Unlike the repair plan it also counts
//! copies for nodes that are missing.

use planner::ids::PeerId;
use planner::repair::cluster_view::{ClusterView, Copy, Shard};

/// All shards that could be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copies {
    /// Copies that there should be.
    pub wanted: usize,
    /// Copies that are Active on nodes that answer.
    pub active: usize,
    /// Shards that have fewer than they should.
    pub short: usize,
}

/// Counts them. A service that is meant to have two tasks has no shard with three copies.
pub(crate) fn count(view: &ClusterView) -> Copies {
    let tasks = view.wanted_tasks.unwrap_or(view.peers.len()).max(1);
    let mut all = Copies::default();
    for (_, collection) in view.known() {
        let factor = usize::try_from(collection.factor).unwrap_or(usize::MAX);
        let wanted = factor.min(tasks);
        for shard in collection.shards.values() {
            let active = active(view, shard);
            all.wanted += wanted;
            all.active += active;
            all.short += usize::from(active < wanted);
        }
    }
    all
}

fn active(view: &ClusterView, shard: &Shard) -> usize {
    let serves = |(peer, copy): &(&PeerId, &Copy)| copy.is_active() && view.alive(**peer);
    shard.copies.iter().filter(serves).count()
}
