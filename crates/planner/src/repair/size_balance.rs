//! Decides whether a move makes the peers' use of disk more even.
//!
//! Memory is not balanced, because its estimate changes when a replica moves. Qdrant maps its files, so their size is
//! also the best stable measure of the demand for memory.
//!
//! A peer's *load* is the total weight of its replicas, and its *excess* is the part above a level slightly over the
//! mean. No move changes a weight or the mean. A move that [`SizeBalance::move_improves_balance`] lowers the sum of squared excesses,
//! and one that [`SizeBalance::move_keeps_balance`] does not raise it, so rebalancing terminates.
//!
//! Sizes drift with every merge. Relief therefore needs a load well above that level and a clear gain, and noise
//! cannot make a move and its reverse both acceptable.

use std::collections::BTreeMap;

use crate::cluster::view::ClusterView;
use crate::ids::PeerId;
use crate::repair::cluster_counts::holders_after_moves;
use crate::repair::peer_capacity::Resource;
use crate::repair::peer_capacity::{PeerCapacity, ReplicaFootprint};

/// The limit of the margin, so that large disks are balanced too.
const LARGEST_MARGIN: u64 = 2 << 30;

/// The load of the eligible peers, once all moves have finished.
#[derive(Debug)]
pub(crate) struct SizeBalance {
    /// The smallest difference in load that is worth a move.
    margin: u64,
    mean: u64,
    loads: BTreeMap<PeerId, u64>,
}

impl SizeBalance {
    /// `None` if no eligible peer reports its disk.
    pub(crate) fn of(view: &ClusterView) -> Option<Self> {
        let eligible = || {
            view.peers
                .iter()
                .filter(|(_, peer)| peer.is_eligible_for_replicas())
        };
        let levels =
            eligible().filter_map(|(id, peer)| PeerCapacity::of(*id, peer).usage(Resource::Disk));
        let capacity = levels.map(|level| level.total_bytes).min()?;
        let mut balance = Self {
            margin: (capacity / 20).min(LARGEST_MARGIN),
            mean: 0,
            loads: eligible().map(|(id, _)| (*id, 0)).collect(),
        };
        for (_, collection) in view.readable_collections() {
            for (id, shard) in &collection.shards {
                let weight =
                    balance.replica_weight(ReplicaFootprint::of(shard).unwrap_or_default());
                for peer in holders_after_moves(collection, *id, shard).filter(|_| weight > 0) {
                    if let Some(load) = balance.loads.get_mut(&peer) {
                        *load = load.saturating_add(weight);
                    }
                }
            }
        }
        let total = (balance.loads.values()).fold(0_u64, |sum, load| sum.saturating_add(*load));
        balance.mean = total / u64::try_from(balance.loads.len()).ok()?;
        Some(balance)
    }

    /// A replica's size less a tenth of the margin. Tiny replicas weigh nothing, so only their count is balanced.
    pub(crate) fn replica_weight(&self, size: ReplicaFootprint) -> u64 {
        size.disk.saturating_sub(self.margin / 10)
    }

    pub(crate) fn peer_load(&self, peer: PeerId) -> u64 {
        self.loads.get(&peer).copied().unwrap_or(0)
    }

    /// The load up to which a peer has no excess.
    fn level(&self) -> u64 {
        self.mean.saturating_add(self.mean / 10 + self.margin / 2)
    }

    /// Whether the peer is overloaded, and this replica is heavy enough to make a difference.
    pub(crate) fn would_relieve_overloaded_peer(
        &self,
        size: ReplicaFootprint,
        from: PeerId,
    ) -> bool {
        self.peer_load(from) > self.mean.saturating_add(self.mean / 5 + self.margin)
            && self.replica_weight(size) > self.margin / 10
    }

    /// Whether the move takes a burden off the source and leaves the target clearly below the source's former load.
    pub(crate) fn move_improves_balance(
        &self,
        size: ReplicaFootprint,
        from: PeerId,
        to: PeerId,
    ) -> bool {
        let before = self.peer_load(from);
        let after = self.peer_load(to).saturating_add(self.replica_weight(size));
        self.would_relieve_overloaded_peer(size, from)
            && after.saturating_add(self.margin.max(before / 10)) < before
    }

    /// Whether the move leaves the target without excess, or at most as loaded as the source was.
    pub(crate) fn move_keeps_balance(
        &self,
        size: ReplicaFootprint,
        from: PeerId,
        to: PeerId,
    ) -> bool {
        let weight = self.replica_weight(size);
        weight == 0
            || self.peer_load(to).saturating_add(weight) <= self.level().max(self.peer_load(from))
    }

    pub(crate) fn apply_move(&mut self, size: ReplicaFootprint, from: PeerId, to: PeerId) {
        let weight = self.replica_weight(size);
        self.loads
            .insert(from, self.peer_load(from).saturating_sub(weight));
        self.loads
            .insert(to, self.peer_load(to).saturating_add(weight));
    }

    pub(crate) fn sum_of_squared_overloads(&self) -> u128 {
        let excess = |load: &u64| u128::from(load.saturating_sub(self.level())).pow(2);
        let all = self.loads.values().map(excess);
        all.fold(0, u128::saturating_add)
    }
}
