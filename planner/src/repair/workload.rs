//! The room and the transfers of every peer, indexed once so that checking an action does not scan the cluster.

use crate::repair::action::RepairAction;
use crate::repair::cluster_view::ClusterView;
use crate::repair::peer_capacity::{PeerCapacities, Size};
use crate::repair::transfer_limits::Traffic;

/// What limits further transfers.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) capacities: PeerCapacities,
    pub(crate) traffic: Traffic,
    /// A collection could not be read, so it may have transfers that `traffic` does not list.
    pub(crate) unreadable: bool,
}

impl Workload {
    pub(crate) fn of(view: &ClusterView) -> Self {
        Self {
            capacities: PeerCapacities::of(view),
            traffic: Traffic::of(view),
            unreadable: view.first_read_error().is_some(),
        }
    }

    /// Adds the transfer of a planned action, if it has one.
    pub(crate) fn add(&mut self, view: &ClusterView, action: &RepairAction) {
        let Some((shard, from, to)) = action.transfer() else {
            return;
        };
        let size = view.shard(shard).and_then(Size::of);
        self.capacities.add_incoming(to, size.unwrap_or_default());
        let is_move = matches!(action, RepairAction::MoveReplica { .. });
        self.traffic.add(view, (shard, from, to), is_move);
    }
}
