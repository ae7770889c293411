//! Chooses the target peer for a new replica.
//!
//! Among the peers with room, the criteria are, in order: keeping the normal reserve, the zone with the fewest replicas
//! of the shard, the fewest replicas of the collection, the fewest replicas overall, the fewest bytes, ECS task
//! protection, and the lowest peer id. A peer with an unknown zone could be in any zone, so it never counts as being in
//! a zone without a replica.

use core::cmp::Reverse;

use crate::cluster::view::{ClusterView, Shard};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_counts::{PeerLoad, ReplicaDistribution};
use crate::repair::peer_capacity::{Headroom, PeerCapacities, ReplicaFootprint, Shortfall};
use crate::repair::shard_health::replicas_per_zone;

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
    pub(crate) fn is_ideal_placement(self) -> bool {
        self.crowd == 0 && self.collection_replicas == 0
    }
}

/// The peers that may have room for a replica of this shard, best first. `without` is a peer whose replica will be
/// removed.
pub(crate) fn candidate_targets(
    view: &ClusterView,
    facts: &ReplicaDistribution<'_>,
    capacities: &PeerCapacities,
    (name, shard): (&CollectionName, &Shard),
    without: Option<PeerId>,
    reserve: Headroom,
) -> Vec<ReplicaTarget> {
    let size = ReplicaFootprint::of(shard).unwrap_or_default();
    let crowd = replicas_per_zone(view, shard, without);
    let crowded = |candidate: &PeerLoad<'_>| {
        let in_zone = crowd.get(&candidate.zone).copied().unwrap_or(0);
        match candidate.zone {
            Some(_) => in_zone,
            None => in_zone.max(1),
        }
    };
    let mut places: Vec<_> = capacities
        .iter()
        .filter(|(peer, capacity)| {
            capacity.current_shortfall(size, reserve).is_none()
                && !shard.replicas.contains_key(peer)
        })
        .filter_map(|(peer, capacity)| Some((facts.eligible_peer_loads.get(peer)?, capacity)))
        .map(|(candidate, capacity)| {
            let tight = capacity.current_shortfall(size, Headroom::Normal).is_some();
            let place = ReplicaTarget {
                peer: candidate.peer,
                crowd: crowded(candidate),
                collection_replicas: facts.collection_replicas_on_peer(name, candidate.peer),
            };
            let load = (
                place.collection_replicas,
                candidate.replicas,
                candidate.bytes,
                !candidate.has_task_protection,
            );
            ((tight, place.crowd, load, candidate.peer), place)
        })
        .collect();
    places.sort_unstable_by_key(|(rank, _)| *rank);
    places.into_iter().map(|(_, place)| place).collect()
}

/// The candidate sources for a transfer to `to`, best first: complete replicas, then those that backups do not read
/// (a backup would have to wait for the transfer), then those in the same zone (cross-zone traffic is billed), then the
/// lowest peer id.
pub(crate) fn candidate_sources(
    view: &ClusterView,
    (name, shard): (&ShardRef, &Shard),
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
        let is_backed_up = view.service.backup_sources.get(name) == Some(peer);
        (
            missing_data,
            is_backed_up,
            Reverse(zone(*peer) == zone(to)),
            *peer,
        )
    });
    sources
}

/// The smallest shortfall among the `suitable` peers without a replica of this shard; `None` if there is no such peer
/// or one may have room.
pub(crate) fn smallest_capacity_shortfall(
    capacities: &PeerCapacities,
    shard: &Shard,
    reserve: Headroom,
    suitable: impl Fn(PeerId) -> bool,
) -> Option<Shortfall> {
    let size = ReplicaFootprint::of(shard).unwrap_or_default();
    let targets = capacities.iter();
    let targets = targets.filter(|(id, _)| !shard.replicas.contains_key(id) && suitable(**id));
    let shortfalls = targets.map(|(_, capacity)| capacity.current_shortfall(size, reserve));
    shortfalls.min().flatten()
}
