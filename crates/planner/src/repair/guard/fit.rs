//! Checks that all replicas of a task fit on other peers, before anything is done that makes ECS stop it.

use core::cmp::Reverse;

use crate::cluster::view::{ClusterView, Peer, Shard};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::repair::guard::drain::target_has_enough_protection;
use crate::repair::peer_capacity::Resource;
use crate::repair::peer_capacity::{Headroom, PeerCapacities, PeerCapacity, ReplicaFootprint};
use crate::repair::refusal::Refusal;
use crate::repair::shard_health::{
    REPLICATE_TO_EVERY_PEER, desired_replicas, min_remaining_replicas, replication_factor_for_drain,
};
use crate::repair::shortage::{CapacityShortages, WorkAwaitingCapacity};

/// Whether moving this replica to `to` would take the room that another replica of `from` needs, although all of them
/// fit now. The first move that [`ensure_replicas_fit_elsewhere`] assumes never does, so a drain that was accepted can finish.
pub(crate) fn crowds_out_other_replicas(
    view: &ClusterView,
    capacities: &PeerCapacities,
    (shard, from, to): (&ShardRef, PeerId, PeerId),
) -> bool {
    let mut replicas = to_move(view, from);
    // A replica that has just arrived counts twice until it is measured, so also try without the expected data.
    let mut estimates = [capacities.clone(), capacities.without_incoming_data()].into_iter();
    let Some(mut after) = estimates.find(|it| place(view, it.clone(), from, &replicas).is_ok())
    else {
        return false;
    };
    after.add_incoming(
        to,
        view.shard(shard)
            .and_then(ReplicaFootprint::of)
            .unwrap_or_default(),
    );
    replicas.retain(|(_, name, _)| name != shard);
    place(view, after, from, &replicas).is_err()
}

/// Places the replicas that must move off `from`, largest first, each on the peer with the most room.
///
/// In a rolling update to smaller tasks, room on outdated tasks does not count: they are to be stopped too, so using it
/// would only make the update fail halfway.
pub(super) fn ensure_replicas_fit_elsewhere(
    view: &ClusterView,
    capacities: &PeerCapacities,
    from: PeerId,
) -> Result<(), Refusal> {
    place(view, capacities.clone(), from, &to_move(view, from))
}

pub(super) fn count_replicas_to_move(view: &ClusterView, from: PeerId) -> usize {
    to_move(view, from).len()
}

fn place(
    view: &ClusterView,
    mut capacities: PeerCapacities,
    from: PeerId,
    replicas: &[(ReplicaFootprint, ShardRef, &Shard)],
) -> Result<(), Refusal> {
    let shrinks = is_replaced_by_smaller(view, from);
    let mut shortages = CapacityShortages::default();
    for &(size, ref name, shard) in replicas {
        let targets = capacities.iter().map(|(id, capacity)| (*id, capacity));
        let mut targets: Vec<_> = targets
            .filter(|(id, _)| !shard.replicas.contains_key(id))
            .collect();
        if targets.is_empty() {
            return Err(Refusal::ShardNeedsRepairFirst(name.clone()));
        }
        targets.retain(|(id, _)| target_has_enough_protection(view, from, *id, shard));
        let stays = |(id, _): &(PeerId, &PeerCapacity)| {
            let peer = view.peers.get(id);
            peer.is_some_and(|peer| is_current(view, peer))
        };
        if shrinks && targets.iter().any(stays) {
            targets.retain(stays);
        }
        let ranked = targets.iter().map(|(id, capacity)| {
            let shortfall = capacity.projected_shortfall(size, Headroom::for_drain(shard));
            (shortfall, Reverse(capacity.projected_free_disk()), *id)
        });
        match ranked.min().ok_or(Refusal::TargetsLackTaskProtection)? {
            (None, _, to) => capacities.add_incoming(to, size),
            (Some(shortfall), ..) => {
                shortages.add(WorkAwaitingCapacity::Drain, name, size, shortfall)
            }
        }
    }
    let shortage = shortages.totals().next();
    shortage.map_or(Ok(()), |it| {
        Err(Refusal::RemainingPeersLackCapacity(from, it))
    })
}

/// The peer's replicas that cannot simply be dropped and are not being moved yet, largest first.
fn to_move(view: &ClusterView, from: PeerId) -> Vec<(ReplicaFootprint, ShardRef, &Shard)> {
    let is_eligible = |peer: &PeerId| {
        view.peers
            .get(peer)
            .is_some_and(Peer::is_eligible_for_replicas)
    };
    let others = view.peers.keys().filter(|it| **it != from);
    let others = others.filter(|it| is_eligible(it)).count();
    // `min_remaining_replicas` visits every peer, so it is computed once for the largest factor.
    let most = min_remaining_replicas(REPLICATE_TO_EVERY_PEER, view).min(others);
    let mut held = Vec::new();
    for (name, collection) in view.readable_collections() {
        for (id, shard) in &collection.shards {
            if !shard.replicas.contains_key(&from) {
                continue;
            }
            let name = ShardRef {
                collection: name.clone(),
                shard: *id,
            };
            let factor = replication_factor_for_drain(
                view,
                &name,
                shard,
                from,
                collection.replication_factor,
            );
            let rest = shard.replicas.iter();
            let rest = rest.filter(|(peer, it)| **peer != from && it.is_active());
            let mut transfers = collection.transfers.iter();
            if !transfers.any(|it| (it.shard, it.from, it.keeps_source) == (*id, from, false))
                && rest.filter(|(peer, _)| is_eligible(peer)).count()
                    < desired_replicas(factor.max(1), most)
            {
                held.push((ReplicaFootprint::of(shard).unwrap_or_default(), name, shard));
            }
        }
    }
    held.sort_by_key(|(size, ..)| Reverse(size.disk));
    held
}

/// Whether the peer is outdated, and a task of the target revision has a smaller disk or less memory.
fn is_replaced_by_smaller(view: &ClusterView, id: PeerId) -> bool {
    let outdated = |peer: &&Peer| view.service.is_task_outdated(&peer.details) == Some(true);
    let Some(old) = view.peers.get(&id).filter(outdated) else {
        return false;
    };
    let old = PeerCapacity::of(id, old);
    let mut current = view.peers.iter().filter(|(_, peer)| is_current(view, peer));
    current.any(|(id, peer)| {
        let new = PeerCapacity::of(*id, peer);
        Resource::ALL.into_iter().any(|resource| {
            let levels = new.usage(resource).zip(old.usage(resource));
            levels.is_some_and(|(new, old)| new.total_bytes < old.total_bytes)
        })
    })
}

fn is_current(view: &ClusterView, peer: &Peer) -> bool {
    peer.is_eligible_for_replicas() && view.service.is_task_outdated(&peer.details) == Some(false)
}
