//! Preconditions for removing a peer from the cluster.

use core::time::Duration;
use std::collections::BTreeSet;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer, Replica, ReplicaState};
use crate::ids::PeerId;
use crate::names::ShardRef;
use crate::records::write_log::UNSHIPPED;
use crate::repair::guard::checks::{
    collection_if_not_busy, has_healthy_replica, known_shard, refusal_for_live_peer,
};
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_in_progress_refusal;
use crate::repair::settings::ControllerSettings;

/// A voter may be removed without `force` if it is dead and holds no replicas. Every collection must have been read
/// to establish that.
pub(super) fn may_remove_dead_voter(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    if !dead(view, peer)?.voter {
        return Err(Refusal::WrongRaftRole(peer));
    }
    ensure_no_replicas(view, peer)?;
    enough_voters(view, peer)
}

/// A learner may be removed if it is dead and holds no replicas. It does not affect the quorum.
pub(super) fn may_remove_learner(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    if dead(view, peer)?.voter {
        return Err(Refusal::WrongRaftRole(peer));
    }
    ensure_no_replicas(view, peer)
}

/// A live peer that is shutting down may be removed once it holds no replicas and has finished serving clients. An
/// eligible peer must remain, and the remaining voters must have a quorum.
pub(super) fn may_remove_stopping_peer(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    let member = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    if !member.details.is_stopping {
        return Err(Refusal::NotStopping(peer));
    }
    if member.details.is_serving_while_stopping == Some(true) {
        return Err(Refusal::StillServingClients(peer));
    }
    if member.liveness != Liveness::Alive {
        return Err(refusal_for_live_peer(view, peer));
    }
    ensure_no_replicas(view, peer)?;
    enough_voters(view, peer)?;
    let voters = || view.peers.iter().filter(|(id, p)| **id != peer && p.voter);
    let alive = voters()
        .filter(|(_, p)| p.liveness == Liveness::Alive)
        .count();
    let any_eligible = voters().any(|(_, p)| p.is_eligible_for_replicas());
    match any_eligible && alive * 2 > voters().count() {
        true => Ok(()),
        false => Err(Refusal::TooFewVoters),
    }
}

/// Shards may be recorded as lost once no peer with an Active replica is waited for.
pub(super) fn may_record_lost_shards(
    settings: &ControllerSettings,
    view: &ClusterView,
    peer: PeerId,
    shards: &BTreeSet<ShardRef>,
) -> Result<(), Refusal> {
    if view.peers.contains_key(&peer) {
        dead(view, peer)?;
    }
    shards
        .iter()
        .try_for_each(|shard| ensure_shard_permanently_lost(settings, view, shard, peer))
}

/// A dead peer may be removed together with its replicas if each shard is still permanently lost and is recorded as
/// lost.
pub(super) fn may_remove_with_lost_shards(
    settings: &ControllerSettings,
    view: &ClusterView,
    peer: PeerId,
) -> Result<(), Refusal> {
    dead(view, peer)?;
    no_conflicting_operation(view, peer)?;
    enough_voters(view, peer)?;
    for shard in shards_on(view, peer) {
        ensure_shard_permanently_lost(settings, view, &shard, peer)?;
        if !view.lost_shards.contains(&shard) {
            return Err(Refusal::LossNotRecorded(shard));
        }
    }
    Ok(())
}

/// The replicas of a former Raft member may be removed if each shard has a healthy replica elsewhere or is recorded
/// as permanently lost. The peer must not be a survivor of a quorum recovery that is still expected to rejoin.
pub(super) fn may_remove_replicas_outside_raft(
    settings: &ControllerSettings,
    view: &ClusterView,
    peer: PeerId,
) -> Result<(), Refusal> {
    if view.peers.contains_key(&peer) {
        return Err(Refusal::StillInRaft(peer));
    }
    let left = remaining_rejoin_wait(settings, view, peer);
    if !left.is_zero() {
        return Err(Refusal::TooSoon { left });
    }
    no_conflicting_operation(view, peer)?;
    let mut held = shards_on(view, peer).peekable();
    if held.peek().is_none() {
        return Err(Refusal::NotFound);
    }
    held.try_for_each(|shard| {
        let replica_set = view.shard(&shard).ok_or(Refusal::NotFound)?;
        // Even an incomplete replica elsewhere is enough, because the former member can never rejoin with its data.
        if has_healthy_replica(view, replica_set) {
            return Ok(());
        }
        ensure_shard_permanently_lost(settings, view, &shard, peer)?;
        match view.lost_shards.contains(&shard) {
            true => Ok(()),
            false => Err(Refusal::LossNotRecorded(shard)),
        }
    })
}

/// The remaining time to wait for a peer that is not a Raft member: a short grace period for any peer, and
/// `lost_copy_timeout` for a survivor of a quorum recovery that has not stopped.
pub(crate) fn remaining_rejoin_wait(
    settings: &ControllerSettings,
    view: &ClusterView,
    peer: PeerId,
) -> Duration {
    let lasted = view
        .service
        .replica_holders_outside_raft
        .get(&peer)
        .copied();
    let is_survivor = view.service.quorum_recovery_survivors.contains(&peer);
    let timeout = match is_survivor && !cannot_return(view, peer) {
        true => settings.lost_replica_timeout,
        false => settings.outside_raft_grace_period,
    };
    timeout.saturating_sub(lasted.unwrap_or_default())
}

fn cannot_return(view: &ClusterView, peer: PeerId) -> bool {
    view.service
        .silent_peers
        .get(&peer)
        .is_some_and(|it| it.cannot_return)
}

/// Whether the write log has a shard's writes up to the last seconds of each of its `holders`.
fn is_logged(
    view: &ClusterView,
    shard: &ShardRef,
    mut holders: impl Iterator<Item = PeerId>,
) -> bool {
    let due = |peer| view.service.silent_peers.get(&peer)?.log_due;
    view.service.log_reach.get(shard).is_some_and(|reach| {
        holders.all(|peer| due(peer).is_some_and(|due| due <= reach.saturating_add(UNSHIPPED)))
    })
}

/// Checks that a shard is permanently lost: `peer`, whose replica may be in any state, and every peer with an Active
/// replica have been dead for `lost_copy_timeout`. A former Raft member can only return under a new peer id, but its
/// disk may still hold the data, so the same timeout applies. An Initializing replica counts as Active, because its
/// peer activates it on its return.
///
/// That wait can gain nothing from a task that has stopped or quarantined its data, and only seconds if the write log has the shard. The loss
/// timeout is then enough, which a quorum recovery has already waited for.
pub(crate) fn ensure_shard_permanently_lost(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    peer: PeerId,
) -> Result<(), Refusal> {
    let replica_set = known_shard(collection_if_not_busy(view, &shard.collection)?, shard)?;
    if !replica_set.replicas.contains_key(&peer) {
        return Err(Refusal::NotFound);
    }
    let serves_or_will = |(_, replica): &(&PeerId, &Replica)| match replica.state {
        ReplicaState::Active | ReplicaState::Initializing => true,
        ReplicaState::Dead | ReplicaState::Other(_) => false,
    };
    let holders = replica_set.replicas.iter().filter(serves_or_will);
    let holders = holders.map(|(holder, _)| *holder);
    let is_logged = is_logged(view, shard, holders.clone());
    let longest = settings.lost_replica_timeout;
    for holder in holders.chain([peer]) {
        let left = match view.liveness(holder) {
            Some(Liveness::Dead { .. }) if cannot_return(view, holder) => Duration::ZERO,
            Some(Liveness::Dead { lasted, .. }) if is_logged => {
                let timeout = settings.loss_timeout.saturating_sub(settings.dead_timeout);
                timeout.min(longest).saturating_sub(*lasted)
            }
            Some(Liveness::Dead { lasted, .. }) => longest.saturating_sub(*lasted),
            None if is_logged || cannot_return(view, holder) => {
                remaining_rejoin_wait(settings, view, holder)
            }
            None => {
                let lasted = view.service.replica_holders_outside_raft.get(&holder);
                longest.saturating_sub(lasted.copied().unwrap_or_default())
            }
            Some(Liveness::Alive) => return Err(Refusal::PeerAlive(holder)),
            Some(_) => return Err(Refusal::ReplicaMayReturn(shard.clone(), holder)),
        };
        if !left.is_zero() {
            return Err(Refusal::TooSoon { left });
        }
    }
    Ok(())
}

/// The peer, if it is a Raft member and dead.
fn dead(view: &ClusterView, peer: PeerId) -> Result<&Peer, Refusal> {
    match view.peers.get(&peer) {
        Some(member) if peer != view.local_peer && member.liveness.is_dead() => Ok(member),
        _ => Err(refusal_for_live_peer(view, peer)),
    }
}

pub(super) fn ensure_no_replicas(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    no_conflicting_operation(view, peer)?;
    match shards_on(view, peer).count() {
        0 => Ok(()),
        replicas => Err(Refusal::HoldsReplicas(peer, replicas)),
    }
}

/// Checks that every collection was read, none is being resharded (a peer removal aborts resharding), and no transfer
/// involves this peer.
pub(super) fn no_conflicting_operation(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    if let Some((name, why)) = view.first_read_error() {
        return Err(Refusal::CollectionUnreadable(name.cloned(), why.to_owned()));
    }
    for (name, collection) in view.readable_collections() {
        if collection.running_operation.is_some() {
            return Err(Refusal::CollectionBusy(name.clone()));
        }
        let mut transfers = collection.transfers.iter();
        if let Some(transfer) = transfers.find(|t| t.from == peer || t.to == peer) {
            return Err(transfer_in_progress_refusal(name, transfer));
        }
    }
    Ok(())
}

/// The shards for which Qdrant lists a replica on this peer.
pub(crate) fn shards_on(view: &ClusterView, peer: PeerId) -> impl Iterator<Item = ShardRef> {
    view.readable_collections()
        .flat_map(move |(name, collection)| {
            let held = collection.shards.iter();
            let held = held.filter(move |(_, shard)| shard.replicas.contains_key(&peer));
            held.map(|(shard, _)| ShardRef {
                collection: name.clone(),
                shard: *shard,
            })
        })
}

/// Checks that another live voter remains. Removing the last voter permanently breaks every node, and Qdrant does not
/// prevent it (conformance.rs).
fn enough_voters(view: &ClusterView, peer: PeerId) -> Result<(), Refusal> {
    let mut others = view.peers.iter().filter(|(id, _)| **id != peer);
    match others.any(|(_, p)| p.voter && p.liveness == Liveness::Alive) {
        true => Ok(()),
        false => Err(Refusal::TooFewVoters),
    }
}
