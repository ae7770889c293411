//! What a planned action will have changed in the cluster view.

use core::time::Duration;

use crate::cluster::view::{ClusterView, Replica, ReplicaState, Transfer};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::action::RepairAction;

impl ClusterView {
    /// Applies the expected effect of `action`, so that further actions are checked as if it had already started.
    pub fn apply_planned(&mut self, action: &RepairAction) {
        match action {
            RepairAction::DropReplica { shard, peer } => {
                let collection = self.collection_mut(&shard.collection);
                if let Some(replica_set) = collection.and_then(|c| c.shards.get_mut(&shard.shard)) {
                    replica_set.replicas.remove(peer);
                }
            }
            RepairAction::Replicate { shard, from, to } => {
                self.assume_transfer(shard, *from, *to, true)
            }
            RepairAction::MoveReplica { shard, from, to } => {
                self.assume_transfer(shard, *from, *to, false);
            }
            _ => {}
        }
    }

    fn assume_transfer(&mut self, name: &ShardRef, from: PeerId, to: PeerId, keeps_source: bool) {
        let Some(collection) = self.collection_mut(&name.collection) else {
            return;
        };
        collection.transfers.push(Transfer {
            shard: name.shard,
            from,
            to,
            keeps_source,
            is_snapshot: false,
            stalled_for: Duration::ZERO,
        });
        let Some(shard) = collection.shards.get_mut(&name.shard) else {
            return;
        };
        let recovering = Replica {
            state: ReplicaState::Other("Partial".to_owned()),
            disk_bytes: None,
            estimated_memory_bytes: None,
            inactive_for: Duration::ZERO,
            missing_data: None,
        };
        shard.replicas.insert(to, recovering);
    }
}
