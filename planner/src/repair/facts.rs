//! Per-peer and per-collection totals, computed once per iteration and shared by all planning steps.

use std::collections::BTreeMap;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef, Zone};
use crate::repair::cluster_view::{ClusterView, Disk, needed};

/// The load on a peer that may receive replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerLoad<'a> {
    pub(crate) peer: PeerId,
    pub(crate) zone: Option<&'a Zone>,
    pub(crate) disk: Option<Disk>,
    /// The peer's task has ECS task protection.
    pub(crate) protected: bool,
    /// Replicas across all collections.
    pub(crate) replicas: u32,
    /// The total size of the replicas whose size is known.
    pub(crate) bytes: u64,
}

/// Replica counts and sizes per peer and per collection, for one iteration.
#[derive(Debug)]
pub(crate) struct ClusterCounts<'a> {
    /// The live voters that are neither draining nor shutting down, by id.
    pub(crate) eligible: BTreeMap<PeerId, PeerLoad<'a>>,
    /// The replica count of each collection on each peer.
    pub(crate) spread: BTreeMap<&'a CollectionName, BTreeMap<PeerId, u32>>,
    /// The replicas on all other peers: draining, stopping, unreachable, dead or no longer in Raft.
    pub(crate) on_other_peers: BTreeMap<PeerId, Vec<ShardRef>>,
    /// The size of every replica is known.
    pub(crate) sized: bool,
    /// The largest free disk space above the reserve on any eligible peer.
    pub(crate) room: u64,
}

impl<'a> ClusterCounts<'a> {
    pub(crate) fn of(view: &'a ClusterView) -> Self {
        let eligible = view.peers.iter().filter(|(_, member)| member.is_eligible());
        let mut facts = Self {
            eligible: eligible
                .map(|(peer, member)| {
                    let candidate = PeerLoad {
                        peer: *peer,
                        zone: member.zone.as_ref(),
                        disk: member.disk,
                        protected: member.is_protected(),
                        replicas: 0,
                        bytes: 0,
                    };
                    (*peer, candidate)
                })
                .collect(),
            spread: BTreeMap::new(),
            on_other_peers: BTreeMap::new(),
            sized: true,
            room: 0,
        };
        let spare = |disk: Disk| disk.free.saturating_sub(disk.reserve);
        let rooms = facts
            .eligible
            .values()
            .map(|candidate| candidate.disk.map_or(u64::MAX, spare));
        facts.room = rooms.max().unwrap_or(0);
        for (name, collection) in view.known() {
            let spread = facts.spread.entry(name).or_default();
            for (id, shard) in &collection.shards {
                for (peer, replica) in &shard.replicas {
                    *spread.entry(*peer).or_insert(0) += 1;
                    facts.sized &= replica.bytes.is_some();
                    match facts.eligible.get_mut(peer) {
                        Some(candidate) => {
                            candidate.replicas += 1;
                            candidate.bytes =
                                candidate.bytes.saturating_add(replica.bytes.unwrap_or(0));
                        }
                        None => facts
                            .on_other_peers
                            .entry(*peer)
                            .or_default()
                            .push(ShardRef {
                                collection: name.clone(),
                                shard: *id,
                            }),
                    }
                }
            }
        }
        facts
    }

    /// Adds a planned replica to the totals.
    pub(crate) fn place(&mut self, view: &'a ClusterView, name: &ShardRef, peer: PeerId) {
        let all = view.collections.known();
        let collection = all.and_then(|all| all.get_key_value(&name.collection));
        if let Some((collection, _)) = collection {
            let spread = self.spread.entry(collection).or_default();
            *spread.entry(peer).or_insert(0) += 1;
        }
        let needed = view.shard(name).map_or(0, needed);
        if let Some(candidate) = self.eligible.get_mut(&peer) {
            candidate.replicas += 1;
            candidate.bytes = candidate.bytes.saturating_add(needed / 2);
            if let Some(disk) = &mut candidate.disk {
                disk.free = disk.free.saturating_sub(needed);
            }
        }
    }

    /// The number of replicas of this collection on a peer.
    pub(crate) fn of_collection(&self, name: &CollectionName, peer: PeerId) -> u32 {
        let spread = self.spread.get(name);
        spread.and_then(|s| s.get(&peer)).copied().unwrap_or(0)
    }
}
