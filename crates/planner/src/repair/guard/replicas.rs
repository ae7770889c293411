//! Preconditions for creating, moving and dropping replicas, and for aborting and restarting transfers.

use std::collections::BTreeSet;

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{
    ClusterView, Collection, ExtraReplicaCount, Peer, Replica, Shard, Transfer,
};
use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::guard::checks::{
    collection_if_not_busy, has_healthy_replica, has_replacement_replica_on, known_shard,
    refusal_for_live_peer, replicas_left_after_drain,
};
use crate::repair::guard::drain::target_has_enough_protection;
use crate::repair::guard::peers::remaining_rejoin_wait;
use crate::repair::peer_capacity::{Headroom, PeerCapacity, ReplicaFootprint};
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_in_progress_refusal;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{
    ShardHealth, desired_replicas, min_remaining_replicas, replicas_per_zone,
    replication_factor_for_drain,
};
use crate::repair::transfer_limits::Priority;
use crate::repair::transfer_method::is_snapshot_to_older_version;
use crate::repair::workload::TransferLoad;

/// A transfer may only be aborted if it cannot finish or is no longer useful.
pub(super) fn may_abort_transfer(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let transfer = known_transfer(view, shard, from, to)?;
    match should_abort_transfer(settings, view, &shard.collection, transfer) {
        true => Ok(()),
        false => Err(Refusal::TransferHealthy),
    }
}

/// A transfer may only be restarted with `stream_records` if it sends a snapshot to an older Qdrant version.
pub(super) fn may_restart_transfer(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    match is_snapshot_to_older_version(view, known_transfer(view, shard, from, to)?) {
        true => Ok(()),
        false => Err(Refusal::TransferHealthy),
    }
}

fn known_transfer<'a>(
    view: &'a ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<&'a Transfer, Refusal> {
    let mut transfers = collection_if_not_busy(view, &shard.collection)?
        .transfers
        .iter();
    let same = |t: &&Transfer| t.shard == shard.shard && t.from == from && t.to == to;
    transfers.find(same).ok_or(Refusal::NotFound)
}

/// Whether a transfer should be aborted: its source or target is gone, its target is shutting down, or it stalled.
pub(crate) fn should_abort_transfer(
    settings: &ControllerSettings,
    view: &ClusterView,
    name: &CollectionName,
    transfer: &Transfer,
) -> bool {
    let shard = ShardRef {
        collection: name.clone(),
        shard: transfer.shard,
    };
    is_pointless(view, &shard, transfer)
        || is_peer_gone(settings, view, transfer.from)
        || is_peer_gone(settings, view, transfer.to)
        || transfer.stalled_for >= settings.transfer_stall_timeout
}

/// Whether the target is shutting down and the shard is safer elsewhere. For a move, a draining peer is safer too: it
/// keeps running, but would lose its replica when the move ends.
fn is_pointless(view: &ClusterView, shard: &ShardRef, transfer: &Transfer) -> bool {
    let stopping = view.peers.get(&transfer.to).is_some_and(Peer::is_stopping);
    let safer = |peer: &Peer| {
        peer.is_eligible_for_replicas() || (!transfer.keeps_source && !peer.details.is_stopping)
    };
    stopping
        && (view.shard(shard)).is_some_and(|replica_set| {
            has_replacement_replica_on(view, replica_set, transfer.to, safer)
        })
}

/// Whether the peer is dead, or is no longer a Raft member and not expected to rejoin.
pub(crate) fn is_peer_gone(
    settings: &ControllerSettings,
    view: &ClusterView,
    peer: PeerId,
) -> bool {
    view.is_dead(peer)
        || (view.liveness(peer).is_none() && remaining_rejoin_wait(settings, view, peer).is_zero())
}

/// A replica may be dropped in four cases:
/// * its peer is dead, and the shard has a healthy replica elsewhere;
/// * its peer is shutting down, and an eligible peer has an Active replica;
/// * its peer is draining, other peers have as many replicas as [`replication_factor_for_drain`] requires, and they are not just
///   copies of each other;
/// * the controller created an extra replica of the shard.
pub(super) fn may_drop(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    peer: PeerId,
) -> Result<(), Refusal> {
    let collection = collection_if_not_busy(view, &shard.collection)?;
    let replica_set = known_shard(collection, shard)?;
    if !replica_set.replicas.contains_key(&peer) {
        return Err(Refusal::NotFound);
    }
    no_transfer(collection, shard, peer)?;
    let listed = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    match &listed.liveness {
        Liveness::Dead { .. } if !has_healthy_replica(view, replica_set) => {
            Err(Refusal::LastReplica(shard.clone()))
        }
        Liveness::Dead { lasted, .. } => {
            // If all remaining replicas are missing data, wait in case the only complete one comes back.
            let left = settings.lost_replica_timeout.saturating_sub(*lasted);
            let active = replica_set
                .replicas
                .get(&peer)
                .is_some_and(Replica::is_active);
            match active
                && !left.is_zero()
                && !has_replacement_replica_on(view, replica_set, peer, |other| {
                    !other.details.is_stopping
                }) {
                true => Err(Refusal::TooSoon { left }),
                false => Ok(()),
            }
        }
        Liveness::Alive if listed.details.is_stopping => {
            match has_replacement_replica_on(
                view,
                replica_set,
                peer,
                Peer::is_eligible_for_replicas,
            ) {
                true => Ok(()),
                false => Err(Refusal::LastReplica(shard.clone())),
            }
        }
        Liveness::Alive if listed.draining => {
            let rest = replicas_left_after_drain(view, replica_set, peer);
            let reported = reported_factor(view, &shard.collection)?;
            let factor = replication_factor_for_drain(view, shard, replica_set, peer, reported);
            if rest < min_remaining_replicas(factor, view) {
                return Err(Refusal::WouldUnderReplicate(shard.clone()));
            }
            match is_only_other_witness(view, shard, replica_set, peer) {
                true => Err(Refusal::ReplicasNotConfirmedEqual(shard.clone())),
                false => Ok(()),
            }
        }
        Liveness::Alive => match view.service.extra_replicas.get(shard) {
            Some(extra) => may_drop_extra(view, shard, replica_set, extra),
            None => Err(Refusal::PeerAlive(peer)),
        },
        _ => Err(refusal_for_live_peer(view, peer)),
    }
}

/// Whether the other replicas were copied from each other, so that only the one on `peer` can have what their source
/// has lost. A comparison ends that state. It needs every replica to be Active on a peer, so otherwise there is
/// nothing to wait for.
fn is_only_other_witness(view: &ClusterView, name: &ShardRef, shard: &Shard, peer: PeerId) -> bool {
    let compares =
        |(id, replica): (&PeerId, &Replica)| replica.is_active() && view.peers.contains_key(id);
    let all: BTreeSet<_> = shard.replicas.keys().copied().collect();
    let others = &all - &[peer].into();
    view.service.lineages.get(name).is_some_and(|lineage| {
        others.len() > 1 && !lineage.are_independent(&others) && shard.replicas.iter().all(compares)
    })
}

/// An extra replica may only be dropped while all peers are eligible and no transfer is running, so that it is not
/// needed again a moment later. The desired number of replicas must remain, and all must be verified as identical so
/// that the dropped one holds no unique data.
fn may_drop_extra(
    view: &ClusterView,
    shard: &ShardRef,
    replica_set: &Shard,
    extra: &ExtraReplicaCount,
) -> Result<(), Refusal> {
    if let Some((name, why)) = view.first_read_error() {
        return Err(Refusal::CollectionUnreadable(name.cloned(), why.to_owned()));
    }
    no_transfer_anywhere(view)?;
    no_backup(view)?;
    if let Some((other, _)) = view
        .peers
        .iter()
        .find(|(_, other)| !other.is_eligible_for_replicas())
    {
        return Err(Refusal::PeerUnavailableOrLeaving(*other));
    }
    let complete =
        |(holder, replica): (&PeerId, &Replica)| replica.is_active() && is_eligible(view, *holder);
    if !replica_set.replicas.iter().all(complete) {
        return Err(Refusal::ShardNeedsRepairFirst(shard.clone()));
    }
    if !extra.are_confirmed_equal(replica_set)
        || replica_set
            .replicas
            .values()
            .any(|replica| replica.missing_data.is_some())
    {
        return Err(Refusal::ReplicasNotConfirmedEqual(shard.clone()));
    }
    let desired = desired_replicas(reported_factor(view, &shard.collection)?, view.peers.len());
    match replica_set.replicas.len() > desired.max(1) {
        true => Ok(()),
        false => Err(Refusal::WouldUnderReplicate(shard.clone())),
    }
}

/// The replication factor as Qdrant reports it now. A cached value is not safe for removing a replica, because the
/// factor may have been raised since.
fn reported_factor(view: &ClusterView, name: &CollectionName) -> Result<u32, Refusal> {
    match view.service.collections_with_cached_factor.contains(name) {
        true => Err(Refusal::CollectionUnreadable(
            Some(name.clone()),
            "Qdrant did not report its replication factor".to_owned(),
        )),
        false => Ok(collection_if_not_busy(view, name)?.replication_factor),
    }
}

/// Checks that a shard may be replicated from `from` to `to`. An existing replica on `to` may be overwritten only if
/// it is not Active and Qdrant has stopped trying to recover it.
pub(super) fn may_replicate(
    settings: &ControllerSettings,
    view: &ClusterView,
    workload: &TransferLoad,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let replica_set = transferable(view, shard, from, to)?;
    (workload.running_transfers).may_start_transfer(
        settings,
        view,
        (shard, from, to),
        Priority::Urgent,
    )?;
    let reserve = match replica_set.replicas.contains_key(&to) {
        true => Headroom::Minimal,
        false => Headroom::for_repair(&ShardHealth::of(view, replica_set)),
    };
    fits(workload, replica_set, to, reserve)?;
    if let Some(replica) = replica_set.replicas.get(&to) {
        // The transfer overwrites the existing replica.
        if replica.is_active() {
            return Err(Refusal::TargetIneligible(to));
        }
        let left = settings
            .resync_inactive_replica_after
            .saturating_sub(replica.inactive_for);
        if !left.is_zero() {
            return Err(Refusal::TooSoon { left });
        }
    }
    Ok(())
}

/// A replica may move off a peer that is draining or shutting down. Any other move is optional.
pub(super) fn may_move(
    settings: &ControllerSettings,
    view: &ClusterView,
    workload: &TransferLoad,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    // Wait until every collection, and hence every running transfer, is known.
    if let Some((name, why)) = workload
        .has_unreadable_collection
        .then(|| view.first_read_error())
        .flatten()
    {
        return Err(Refusal::CollectionUnreadable(name.cloned(), why.to_owned()));
    }
    let replica_set = transferable(view, shard, from, to)?;
    let priority = Priority::of_move(view, from);
    (workload.running_transfers).may_start_transfer(settings, view, (shard, from, to), priority)?;
    if replica_set.replicas.contains_key(&to) {
        return Err(Refusal::TargetIneligible(to));
    }
    // The source is already shutting down, so task protection no longer matters.
    if view.peers.get(&from).is_some_and(Peer::is_stopping) {
        let reserve = match has_healthy_replica(view, replica_set) {
            true => Headroom::Minimal,
            false => Headroom::Emergency,
        };
        return fits(workload, replica_set, to, reserve);
    }
    if !target_has_enough_protection(view, from, to, replica_set) {
        return Err(Refusal::TargetsLackTaskProtection);
    }
    if view.peers.get(&from).is_some_and(|peer| peer.draining) {
        return fits(workload, replica_set, to, Headroom::for_drain(replica_set));
    }
    may_move_optionally(view, workload, (shard, replica_set), from, to)
}

/// An optional move requires that all replicas of the shard are healthy, that their spread across zones does not get
/// worse, that no backup is running, and that the shard's size is known if the target's disk is.
fn may_move_optionally(
    view: &ClusterView,
    workload: &TransferLoad,
    (shard, replica_set): (&ShardRef, &Shard),
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    no_backup(view)?;
    if !ShardHealth::of(view, replica_set).all_replicas_healthy() {
        return Err(Refusal::ShardNeedsRepairFirst(shard.clone()));
    }
    if ReplicaFootprint::of(replica_set).is_none()
        && workload
            .capacities
            .get(to)
            .is_some_and(PeerCapacity::is_disk_usage_known)
    {
        return Err(Refusal::ShardSizeUnknown(shard.clone()));
    }
    let zone = |peer| view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    if zone(from) == zone(to) {
        return fits(workload, replica_set, to, Headroom::Rebalancing);
    }
    if zone(from).is_none() || zone(to).is_none() {
        return Err(Refusal::WorsensZoneSpread(None));
    }
    let crowd = replicas_per_zone(view, replica_set, None);
    let of = |peer| crowd.get(&zone(peer)).copied().unwrap_or(0);
    match of(from).saturating_sub(of(to)) {
        0 => Err(Refusal::WorsensZoneSpread(zone(to).cloned())),
        1 => fits(workload, replica_set, to, Headroom::Rebalancing),
        _ => fits(workload, replica_set, to, Headroom::Normal),
    }
}

fn fits(
    workload: &TransferLoad,
    shard: &Shard,
    to: PeerId,
    reserve: Headroom,
) -> Result<(), Refusal> {
    match workload
        .capacities
        .shortfall_for_transfer(shard, to, reserve)
    {
        Some(_) => Err(Refusal::TargetLacksCapacity(to)),
        None => Ok(()),
    }
}

pub(super) fn may_raise_replication_factor(
    view: &ClusterView,
    name: &CollectionName,
    factor: u32,
) -> Result<(), Refusal> {
    if reported_factor(view, name)? >= factor {
        return Err(Refusal::ReplicationFactorReached);
    }
    // A user may be recovering a snapshot on an unreachable peer. New replicas would then stay empty.
    let mut peers = view.peers.iter();
    match peers.find(|(id, peer)| !view.is_alive(**id) && !peer.liveness.is_dead()) {
        Some((id, _)) => Err(Refusal::PeerUnavailableOrLeaving(*id)),
        None => Ok(()),
    }
}

/// The preconditions of every transfer: a healthy source replica, and an eligible target.
fn transferable<'a>(
    view: &'a ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<&'a Shard, Refusal> {
    let collection = collection_if_not_busy(view, &shard.collection)?;
    let replica_set = known_shard(collection, shard)?;
    let source = replica_set.replicas.get(&from);
    if !view.is_alive(from) || !source.is_some_and(|replica| replica.is_active()) {
        return Err(Refusal::SourceUnusable(from));
    }
    if replica_set.has_more_complete_replica(view, from) {
        return Err(Refusal::SourceMissingData(from));
    }
    if !is_eligible(view, to) || from == to {
        return Err(Refusal::TargetIneligible(to));
    }
    Ok(replica_set)
}

/// A backup omits a shard whose source replica is removed at any time before the backup ends.
fn no_backup(view: &ClusterView) -> Result<(), Refusal> {
    match view.service.backing_up {
        true => Err(Refusal::BackingUp),
        false => Ok(()),
    }
}

fn no_transfer_anywhere(view: &ClusterView) -> Result<(), Refusal> {
    let first = view.transfers().next();
    first.map_or(Ok(()), |(name, transfer)| {
        Err(transfer_in_progress_refusal(name, transfer))
    })
}

/// Checks that no transfer blocks dropping this replica. A transfer blocks it if it is for the same shard, or is in the
/// same collection and involves `peer`. An unpatched Qdrant aborts such a transfer when it later replays the drop, and
/// then lists different replica states than the other nodes.
fn no_transfer(collection: &Collection, shard: &ShardRef, peer: PeerId) -> Result<(), Refusal> {
    let affected = |t: &&Transfer| t.shard == shard.shard || t.from == peer || t.to == peer;
    let transfer = collection.transfers.iter().find(affected);
    transfer.map_or(Ok(()), |t| {
        Err(transfer_in_progress_refusal(&shard.collection, t))
    })
}

fn is_eligible(view: &ClusterView, peer: PeerId) -> bool {
    view.peers
        .get(&peer)
        .is_some_and(|peer| peer.is_eligible_for_replicas())
}
