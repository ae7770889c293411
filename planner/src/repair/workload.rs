//! The room and the transfers of every peer, indexed once so that checking an action does not scan the cluster.

use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::cluster_view::ClusterView;
use crate::repair::room::{Rooms, Size};
use crate::repair::transfer_limits::Traffic;

/// What limits further transfers.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) rooms: Rooms,
    pub(crate) traffic: Traffic,
    /// A collection could not be read, so it may have transfers that `traffic` does not list.
    pub(crate) unread: bool,
}

impl Workload {
    pub(crate) fn of(view: &ClusterView) -> Self {
        Self {
            rooms: Rooms::of(view),
            traffic: Traffic::of(view),
            unread: view.unknown().is_some(),
        }
    }

    /// Adds a planned transfer.
    pub(crate) fn add(&mut self, view: &ClusterView, shard: &ShardRef, from: PeerId, to: PeerId) {
        let size = view.shard(shard).and_then(Size::of);
        self.rooms.expect(to, size.unwrap_or_default());
        self.traffic.add(view, shard, from, to);
    }
}
