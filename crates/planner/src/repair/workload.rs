//! The room and the transfers of every peer, indexed once so that checking an action does not scan the cluster.

use crate::cluster::view::ClusterView;
use crate::repair::action::RepairAction;
use crate::repair::peer_capacity::{PeerCapacities, ReplicaFootprint};
use crate::repair::transfer_limits::RunningTransfers;

/// What limits further transfers.
#[derive(Debug)]
pub(crate) struct TransferLoad {
    pub(crate) capacities: PeerCapacities,
    pub(crate) running_transfers: RunningTransfers,
    /// A collection could not be read, so it may have transfers that `traffic` does not list.
    pub(crate) has_unreadable_collection: bool,
}

impl TransferLoad {
    pub(crate) fn of(view: &ClusterView) -> Self {
        Self {
            capacities: PeerCapacities::of(view),
            running_transfers: RunningTransfers::of(view),
            has_unreadable_collection: view.first_read_error().is_some(),
        }
    }

    /// Adds the transfer of a planned action, if it has one.
    pub(crate) fn add_planned_transfer(&mut self, view: &ClusterView, action: &RepairAction) {
        let Some((shard, from, to)) = action.transfer_to_start() else {
            return;
        };
        let size = view.shard(shard).and_then(ReplicaFootprint::of);
        self.capacities.add_incoming(to, size.unwrap_or_default());
        let is_move = matches!(action, RepairAction::MoveReplica { .. });
        self.running_transfers.add(view, (shard, from, to), is_move);
    }
}
