//! Chooses the target peer for a new replica.
//!
//! The criteria, in order: the zone with the fewest replicas of the shard, the fewest replicas of the collection, the
//! fewest replicas overall, the fewest bytes, ECS task protection, and the lowest peer id. A peer with an unknown
//! zone could be in any zone, so it never counts as being in a zone without a replica.

use core::cmp::Reverse;

use crate::ids::PeerId;
use crate::names::CollectionName;
use crate::repair::cluster_view::{ClusterView, Disk, Shard, needed};
use crate::repair::facts::{ClusterCounts, PeerLoad};
use crate::repair::shard_health::crowd;

/// A candidate peer for a new replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaTarget {
    pub(crate) peer: PeerId,
    /// Replicas of the shard already in the peer's zone.
    crowd: u32,
    /// Replicas of the collection already on the peer.
    collection_replicas: u32,
}

impl ReplicaTarget {
    /// Whether the zone has no replica of the shard and the peer has none of the collection. Rebalancing will not
    /// move a replica that is placed there.
    pub(crate) fn is_free(self) -> bool {
        self.crowd == 0 && self.collection_replicas == 0
    }
}

/// All peers that can take a replica of this shard, best first. `without` is a peer whose replica will be removed.
pub(crate) fn places(
    view: &ClusterView,
    facts: &ClusterCounts<'_>,
    name: &CollectionName,
    shard: &Shard,
    without: Option<PeerId>,
) -> Vec<ReplicaTarget> {
    if facts.room < needed(shard) {
        // Fast path: checking every peer for every shard is slow when all disks are full.
        return Vec::new();
    }
    let crowd = crowd(view, shard, without);
    let crowded = |candidate: &PeerLoad<'_>| {
        let in_zone = crowd.get(&candidate.zone).copied().unwrap_or(0);
        match candidate.zone {
            Some(_) => in_zone,
            None => in_zone.max(1),
        }
    };
    let mut places: Vec<_> = facts
        .eligible
        .values()
        .filter(|candidate| {
            !shard.replicas.contains_key(&candidate.peer) && has_room_for(candidate.disk, shard)
        })
        .map(|candidate| {
            let place = ReplicaTarget {
                peer: candidate.peer,
                crowd: crowded(candidate),
                collection_replicas: facts.of_collection(name, candidate.peer),
            };
            let load = (
                place.collection_replicas,
                candidate.replicas,
                candidate.bytes,
                !candidate.protected,
            );
            (place.crowd, load, candidate.peer, place)
        })
        .collect();
    places.sort_unstable_by_key(|(crowd, load, peer, _)| (*crowd, *load, *peer));
    places.into_iter().map(|(_, _, _, place)| place).collect()
}

/// The candidate sources for a transfer to `to`, best first: complete replicas, then those in the same zone
/// (cross-zone traffic is billed), then the lowest peer id.
pub(crate) fn sources(
    view: &ClusterView,
    shard: &Shard,
    healthy: &[PeerId],
    to: PeerId,
) -> Vec<PeerId> {
    let zone = |peer: PeerId| view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    let mut sources = healthy.to_vec();
    sources.sort_by_key(|peer| {
        let missing_data = shard
            .replicas
            .get(peer)
            .and_then(|replica| replica.missing_data);
        (missing_data, Reverse(zone(*peer) == zone(to)), *peer)
    });
    sources
}

/// Whether a disk keeps its reserve after receiving a replica of this shard. An unmeasured disk is accepted, so that
/// it does not block a repair.
pub(crate) fn has_room_for(disk: Option<Disk>, shard: &Shard) -> bool {
    disk.is_none_or(|disk| disk.free >= disk.reserve.saturating_add(needed(shard)))
}
