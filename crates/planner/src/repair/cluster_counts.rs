//! Per-peer and per-collection totals, computed once per iteration and shared by all planning steps.
//!
//! A replica that is being moved counts at its target only, so that concurrent moves do not overshoot.

use std::collections::BTreeMap;

use crate::cluster::view::{ClusterView, Collection, Shard};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardId, ShardRef, Zone};
use crate::repair::action::RepairAction;
use crate::repair::peer_capacity::{PeerCapacity, ReplicaFootprint};

/// The load on a peer that may receive replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerLoad<'a> {
    pub(crate) peer: PeerId,
    pub(crate) zone: Option<&'a Zone>,
    pub(crate) has_task_protection: bool,
    /// Replicas across all collections.
    pub(crate) replicas: u32,
    /// The total size of the replicas whose size is known.
    pub(crate) bytes: u64,
}

/// Replica counts and sizes per peer and per collection, for one iteration.
#[derive(Debug)]
pub(crate) struct ReplicaDistribution<'a> {
    /// The live voters that are neither draining nor shutting down, by id.
    pub(crate) eligible_peer_loads: BTreeMap<PeerId, PeerLoad<'a>>,
    pub(crate) replicas_per_collection: BTreeMap<&'a CollectionName, BTreeMap<PeerId, u32>>,
    /// The replicas on all other peers: draining, stopping, unreachable, dead or no longer in Raft. It includes those
    /// that are being moved away.
    pub(crate) replicas_on_ineligible_peers: BTreeMap<PeerId, Vec<ShardRef>>,
    /// A shard of unknown size that is Active on an eligible peer. It is `None` if no such peer reports its disk.
    pub(crate) shard_of_unknown_size: Option<(&'a CollectionName, ShardId)>,
}

impl<'a> ReplicaDistribution<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        let eligible = view
            .peers
            .iter()
            .filter(|(_, member)| member.is_eligible_for_replicas());
        let mut facts = Self {
            eligible_peer_loads: eligible
                .map(|(peer, member)| {
                    let candidate = PeerLoad {
                        peer: *peer,
                        zone: member.zone.as_ref(),
                        has_task_protection: member.has_task_protection(),
                        replicas: 0,
                        bytes: 0,
                    };
                    (*peer, candidate)
                })
                .collect(),
            replicas_per_collection: BTreeMap::new(),
            replicas_on_ineligible_peers: BTreeMap::new(),
            shard_of_unknown_size: None,
        };
        let mut eligible = view
            .peers
            .iter()
            .filter(|(_, member)| member.is_eligible_for_replicas());
        let has_disks =
            eligible.any(|(id, member)| PeerCapacity::of(*id, member).is_disk_usage_known());
        for (name, collection) in view.readable_collections() {
            let spread = facts.replicas_per_collection.entry(name).or_default();
            for (id, shard) in &collection.shards {
                let size = ReplicaFootprint::of(shard);
                for peer in holders_after_moves(collection, *id, shard) {
                    *spread.entry(peer).or_insert(0) += 1;
                    if let Some(load) = facts.eligible_peer_loads.get_mut(&peer) {
                        load.replicas += 1;
                        load.bytes = load.bytes.saturating_add(size.unwrap_or_default().disk);
                    }
                }
                for (peer, replica) in &shard.replicas {
                    if !facts.eligible_peer_loads.contains_key(peer) {
                        let held = facts.replicas_on_ineligible_peers.entry(*peer).or_default();
                        held.push(ShardRef {
                            collection: name.clone(),
                            shard: *id,
                        });
                    } else if has_disks && size.is_none() && replica.is_active() {
                        facts.shard_of_unknown_size.get_or_insert((name, *id));
                    }
                }
            }
        }
        facts
    }

    /// Applies a planned transfer or drop to the totals.
    pub(crate) fn apply_planned(&mut self, view: &ClusterView, action: &RepairAction) {
        let (name, loses, gains) = match action {
            RepairAction::Replicate { shard, to, .. } => (shard, None, Some(*to)),
            RepairAction::MoveReplica { shard, from, to } => (shard, Some(*from), Some(*to)),
            RepairAction::DropReplica { shard, peer } => (shard, Some(*peer), None),
            _ => return,
        };
        let (Some(shard), Some(spread)) = (
            view.shard(name),
            self.replicas_per_collection.get_mut(&name.collection),
        ) else {
            return;
        };
        let bytes = ReplicaFootprint::of(shard).unwrap_or_default().disk;
        if let Some(to) = gains.filter(|to| !shard.replicas.contains_key(to)) {
            *spread.entry(to).or_insert(0) += 1;
            if let Some(load) = self.eligible_peer_loads.get_mut(&to) {
                load.replicas += 1;
                load.bytes = load.bytes.saturating_add(bytes);
            }
        }
        if let Some(from) = loses {
            spread
                .entry(from)
                .and_modify(|count| *count = count.saturating_sub(1));
            if let Some(load) = self.eligible_peer_loads.get_mut(&from) {
                load.replicas = load.replicas.saturating_sub(1);
                load.bytes = load.bytes.saturating_sub(bytes);
            }
        }
    }

    /// The number of replicas of this collection on a peer.
    pub(crate) fn collection_replicas_on_peer(&self, name: &CollectionName, peer: PeerId) -> u32 {
        let spread = self.replicas_per_collection.get(name);
        spread.and_then(|s| s.get(&peer)).copied().unwrap_or(0)
    }
}

/// Whether optional moves wait until a shard is measured.
pub(crate) fn moves_await_shard_sizes(view: &ClusterView) -> bool {
    ReplicaDistribution::of(view)
        .shard_of_unknown_size
        .is_some()
}

/// The peers that hold the shard once its moves have finished.
pub(crate) fn holders_after_moves(
    collection: &Collection,
    id: ShardId,
    shard: &Shard,
) -> impl Iterator<Item = PeerId> {
    shard.replicas.keys().copied().filter(move |peer| {
        let mut transfers = collection.transfers.iter();
        !transfers.any(|it| it.shard == id && it.from == *peer && !it.keeps_source)
    })
}
