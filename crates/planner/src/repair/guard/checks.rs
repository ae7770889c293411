//! Checks shared by the guards for replicas, peers, permissions and drains.

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Collection, Peer, Replica, Shard};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::refusal::Refusal;

/// Whether the shard has an Active replica on a live peer, excluding peers that are shutting down or that ECS is
/// allowed to stop.
pub(crate) fn has_healthy_replica(view: &ClusterView, shard: &Shard) -> bool {
    let leaving = view.service.admission_and_drain.drain.as_ref();
    let released = leaving
        .filter(|order| order.is_drained)
        .map(|order| order.peer);
    let active = shard
        .replicas
        .iter()
        .filter(|(_, replica)| replica.is_active());
    active
        .filter(|(peer, _)| Some(**peer) != released)
        .filter_map(|(peer, _)| view.peers.get(peer))
        .any(|member| member.liveness == Liveness::Alive && !member.details.is_stopping)
}

/// Whether a live peer that satisfies the predicate has an Active replica that can replace the one on `without`.
pub(crate) fn has_replacement_replica_on(
    view: &ClusterView,
    shard: &Shard,
    without: PeerId,
    holds: impl Fn(&Peer) -> bool,
) -> bool {
    let active = peers_with_replacement_replica(shard, without);
    let mut holders = active.filter_map(|peer| view.peers.get(&peer));
    holders.any(|member| member.liveness == Liveness::Alive && holds(member))
}

/// The peers with an Active replica that can replace the one on peer `without`. A replica that is missing data only
/// qualifies if the evidence against the one on `without` is at least as strong.
pub(crate) fn peers_with_replacement_replica(
    shard: &Shard,
    without: PeerId,
) -> impl Iterator<Item = PeerId> {
    let own = shard.replicas.get(&without).and_then(|it| it.missing_data);
    let qualifies = move |(peer, replica): &(&PeerId, &Replica)| {
        **peer != without && replica.is_active() && replica.missing_data <= own
    };
    shard
        .replicas
        .iter()
        .filter(qualifies)
        .map(|(peer, _)| *peer)
}

/// The number of replicas on eligible peers that count when the one on the draining peer `from` is dropped.
///
/// An inactive replica needs only one replacement, and then marked replicas count too: they cannot be compared
/// until it is gone.
pub(crate) fn replicas_left_after_drain(view: &ClusterView, shard: &Shard, from: PeerId) -> usize {
    let stays = |peer: &PeerId| {
        view.peers
            .get(peer)
            .is_some_and(Peer::is_eligible_for_replicas)
    };
    let replacements = peers_with_replacement_replica(shard, from)
        .filter(stays)
        .count();
    if replacements == 0 || shard.replicas.get(&from).is_some_and(Replica::is_active) {
        return replacements;
    }
    let replicas = shard.replicas.iter();
    replicas
        .filter(|(peer, it)| it.is_active() && stays(peer))
        .count()
}

/// The collection, if it could be read and is not being restored or resharded.
pub(super) fn collection_if_not_busy<'a>(
    view: &'a ClusterView,
    name: &CollectionName,
) -> Result<&'a Collection, Refusal> {
    match view.collection(name) {
        Some(collection) if collection.running_operation.is_some() => {
            Err(Refusal::CollectionBusy(name.clone()))
        }
        Some(collection) => Ok(collection),
        None => Err(match view.first_read_error() {
            Some((None, why)) => Refusal::CollectionUnreadable(None, why.to_owned()),
            _ => Refusal::CollectionUnreadable(
                Some(name.clone()),
                "it is missing from the latest view of the cluster".to_owned(),
            ),
        }),
    }
}

pub(super) fn known_shard<'a>(
    collection: &'a Collection,
    shard: &ShardRef,
) -> Result<&'a Shard, Refusal> {
    collection.shards.get(&shard.shard).ok_or(Refusal::NotFound)
}

/// The refusal to return when an action requires a dead peer, but this peer is not dead.
pub(super) fn refusal_for_live_peer(view: &ClusterView, peer: PeerId) -> Refusal {
    match view.liveness(peer) {
        None => Refusal::NoSuchPeer(peer),
        Some(Liveness::Hung { .. }) => Refusal::PeerHungNotDead(peer),
        Some(Liveness::SuspectedDead { why, .. }) => {
            Refusal::PeerNotConfirmedDead(peer, why.clone())
        }
        Some(Liveness::Alive | Liveness::Dead { .. }) => Refusal::PeerAlive(peer),
    }
}
