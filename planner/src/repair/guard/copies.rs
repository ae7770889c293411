//! Preconditions for creating, moving and dropping replicas, and for aborting and restarting transfers.

use std::collections::BTreeSet;

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_view::{
    ClusterView, Collection, ExtraReplicaCount, Peer, Replica, Shard, Transfer,
};
use crate::repair::guard::checks::{
    has_healthy_replica, has_replacement_on, known_shard, not_dead, readable, remaining_after_drain,
};
use crate::repair::guard::drain::safe;
use crate::repair::guard::peers::expected;
use crate::repair::liveness::Liveness;
use crate::repair::refusal::Refusal;
use crate::repair::refusal::transfer_refusal;
use crate::repair::room::{Reserve, Room, Size};
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{
    ShardHealth, crowd, desired_replicas, drain_factor, min_remaining_replicas,
};
use crate::repair::transfer_limits::Priority;
use crate::repair::transfer_method::is_snapshot_to_older_version;
use crate::repair::workload::Workload;

/// A transfer may only be aborted if it cannot finish or is no longer useful.
pub(super) fn may_abort(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let transfer = known_transfer(view, shard, from, to)?;
    match should_abort(settings, view, &shard.collection, transfer) {
        true => Ok(()),
        false => Err(Refusal::Healthy),
    }
}

/// A transfer may only be restarted with `stream_records` if it sends a snapshot to an older Qdrant version.
pub(super) fn may_restart(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    match is_snapshot_to_older_version(view, known_transfer(view, shard, from, to)?) {
        true => Ok(()),
        false => Err(Refusal::Healthy),
    }
}

fn known_transfer<'a>(
    view: &'a ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<&'a Transfer, Refusal> {
    let mut transfers = readable(view, &shard.collection)?.transfers.iter();
    let same = |t: &&Transfer| t.shard == shard.shard && t.from == from && t.to == to;
    transfers.find(same).ok_or(Refusal::NotThere)
}

/// Whether a transfer should be aborted: its source or target is gone, its target is shutting down, or it stalled.
pub(crate) fn should_abort(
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
        || away(settings, view, transfer.from)
        || away(settings, view, transfer.to)
        || transfer.stalled >= settings.stall_timeout
}

/// Whether the target is shutting down and the shard is safer elsewhere. For a move, a draining peer is safer too: it
/// keeps running, but would lose its replica when the move ends.
fn is_pointless(view: &ClusterView, shard: &ShardRef, transfer: &Transfer) -> bool {
    let stopping = view.peers.get(&transfer.to).is_some_and(Peer::is_stopping);
    let safer = |peer: &Peer| peer.is_eligible() || (!transfer.sync && !peer.details.ending);
    stopping
        && (view.shard(shard))
            .is_some_and(|replica_set| has_replacement_on(view, replica_set, transfer.to, safer))
}

/// Whether the peer is dead, or is no longer a Raft member and not expected to rejoin.
pub(crate) fn away(settings: &ControllerSettings, view: &ClusterView, peer: PeerId) -> bool {
    view.dead(peer) || (view.liveness(peer).is_none() && expected(settings, view, peer).is_zero())
}

/// A replica may be dropped in four cases:
/// * its peer is dead, and the shard has a healthy replica elsewhere;
/// * its peer is shutting down, and an eligible peer has an Active replica;
/// * its peer is draining, other peers have as many replicas as [`drain_factor`] requires, and they are not just
///   copies of each other;
/// * the controller created an extra replica of the shard.
pub(super) fn may_drop(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    peer: PeerId,
) -> Result<(), Refusal> {
    let collection = readable(view, &shard.collection)?;
    let replica_set = known_shard(collection, shard)?;
    if !replica_set.replicas.contains_key(&peer) {
        return Err(Refusal::NotThere);
    }
    no_transfer(collection, shard, peer)?;
    let listed = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    match &listed.liveness {
        Liveness::Dead { .. } if !has_healthy_replica(view, replica_set) => {
            Err(Refusal::LastCopy(shard.clone()))
        }
        Liveness::Dead { lasted, .. } => {
            // If all remaining replicas are missing data, wait in case the only complete one comes back.
            let left = settings.lost_copy_timeout.saturating_sub(*lasted);
            let active = replica_set
                .replicas
                .get(&peer)
                .is_some_and(Replica::is_active);
            match active
                && !left.is_zero()
                && !has_replacement_on(view, replica_set, peer, |other| !other.details.ending)
            {
                true => Err(Refusal::TooSoon { left }),
                false => Ok(()),
            }
        }
        Liveness::Alive if listed.details.ending => {
            match has_replacement_on(view, replica_set, peer, Peer::is_eligible) {
                true => Ok(()),
                false => Err(Refusal::LastCopy(shard.clone())),
            }
        }
        Liveness::Alive if listed.leaving => {
            let rest = remaining_after_drain(view, replica_set, peer);
            let reported = reported_factor(view, &shard.collection)?;
            let factor = drain_factor(view, shard, replica_set, peer, reported);
            if rest < min_remaining_replicas(factor, view) {
                return Err(Refusal::StillWanted(shard.clone()));
            }
            match is_only_other_witness(view, shard, replica_set, peer) {
                true => Err(Refusal::NotCompared(shard.clone())),
                false => Ok(()),
            }
        }
        Liveness::Alive => match view.service.extra.get(shard) {
            Some(extra) => may_drop_extra(view, shard, replica_set, extra),
            None => Err(Refusal::Answers(peer)),
        },
        _ => Err(not_dead(view, peer)),
    }
}

/// Whether the other replicas were copied from each other, so that only the one on `peer` can have what their source
/// has lost. A comparison ends that state. It needs every replica to be Active on a task that supports it, so
/// otherwise there is nothing to wait for.
fn is_only_other_witness(view: &ClusterView, name: &ShardRef, shard: &Shard, peer: PeerId) -> bool {
    let compares = |(id, replica): (&PeerId, &Replica)| {
        replica.is_active() && view.peers.get(id).is_some_and(|it| it.details.compares)
    };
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
    if let Some((name, why)) = view.unknown() {
        return Err(Refusal::Unread(name.cloned(), why.to_owned()));
    }
    no_transfer_anywhere(view)?;
    no_backup(view)?;
    if let Some((other, _)) = view.peers.iter().find(|(_, other)| !other.is_eligible()) {
        return Err(Refusal::Unsettled(*other));
    }
    let complete =
        |(holder, replica): (&PeerId, &Replica)| replica.is_active() && is_eligible(view, *holder);
    if !replica_set.replicas.iter().all(complete) {
        return Err(Refusal::NotWhole(shard.clone()));
    }
    if !extra.agree(replica_set)
        || replica_set
            .replicas
            .values()
            .any(|replica| replica.missing_data.is_some())
    {
        return Err(Refusal::NotCompared(shard.clone()));
    }
    let wanted = desired_replicas(reported_factor(view, &shard.collection)?, view.peers.len());
    match replica_set.replicas.len() > wanted.max(1) {
        true => Ok(()),
        false => Err(Refusal::StillWanted(shard.clone())),
    }
}

/// The replication factor as Qdrant reports it now. A cached value is not safe for removing a replica, because the
/// factor may have been raised since.
fn reported_factor(view: &ClusterView, name: &CollectionName) -> Result<u32, Refusal> {
    match view.service.remembered.contains(name) {
        true => Err(Refusal::Unread(
            Some(name.clone()),
            "Qdrant did not report its replication factor".to_owned(),
        )),
        false => Ok(readable(view, name)?.factor),
    }
}

/// Checks that a shard may be replicated from `from` to `to`. An existing replica on `to` may be overwritten only if
/// it is not Active and Qdrant has stopped trying to recover it.
pub(super) fn may_replicate(
    settings: &ControllerSettings,
    view: &ClusterView,
    workload: &Workload,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let replica_set = transferable(view, shard, from, to)?;
    (workload.traffic).admits(settings, view, (shard, from, to), Priority::Urgent)?;
    let reserve = match replica_set.replicas.contains_key(&to) {
        true => Reserve::Minimal,
        false => Reserve::for_repair(&ShardHealth::of(view, replica_set)),
    };
    fits(workload, replica_set, to, reserve)?;
    if let Some(replica) = replica_set.replicas.get(&to) {
        // The transfer overwrites the existing replica.
        if replica.is_active() {
            return Err(Refusal::Target(to));
        }
        let left = settings.resync_timeout.saturating_sub(replica.inactive_for);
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
    workload: &Workload,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    // Wait until every collection, and hence every running transfer, is known.
    if let Some((name, why)) = workload.unread.then(|| view.unknown()).flatten() {
        return Err(Refusal::Unread(name.cloned(), why.to_owned()));
    }
    let replica_set = transferable(view, shard, from, to)?;
    let priority = Priority::of_move(view, from);
    (workload.traffic).admits(settings, view, (shard, from, to), priority)?;
    if replica_set.replicas.contains_key(&to) {
        return Err(Refusal::Target(to));
    }
    // The source is already shutting down, so task protection no longer matters.
    if view.peers.get(&from).is_some_and(Peer::is_stopping) {
        let reserve = match has_healthy_replica(view, replica_set) {
            true => Reserve::Minimal,
            false => Reserve::Margin,
        };
        return fits(workload, replica_set, to, reserve);
    }
    if !safe(view, from, to, replica_set) {
        return Err(Refusal::Unprotected);
    }
    if view.peers.get(&from).is_some_and(|peer| peer.leaving) {
        return fits(workload, replica_set, to, Reserve::for_drain(replica_set));
    }
    may_move_optionally(view, workload, (shard, replica_set), from, to)
}

/// An optional move requires that all replicas of the shard are healthy, that their spread across zones does not get
/// worse, that no backup is running, and that the shard's size is known if the target's disk is.
fn may_move_optionally(
    view: &ClusterView,
    workload: &Workload,
    (shard, replica_set): (&ShardRef, &Shard),
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    no_backup(view)?;
    if !ShardHealth::of(view, replica_set).is_complete() {
        return Err(Refusal::NotWhole(shard.clone()));
    }
    if Size::of(replica_set).is_none() && workload.rooms.get(to).is_some_and(Room::is_measured) {
        return Err(Refusal::SizeUnknown(shard.clone()));
    }
    let zone = |peer| view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    if zone(from) == zone(to) {
        return fits(workload, replica_set, to, Reserve::Ample);
    }
    if zone(from).is_none() || zone(to).is_none() {
        return Err(Refusal::Crowds(None));
    }
    let crowd = crowd(view, replica_set, None);
    let of = |peer| crowd.get(&zone(peer)).copied().unwrap_or(0);
    match of(from).saturating_sub(of(to)) {
        0 => Err(Refusal::Crowds(zone(to).cloned())),
        1 => fits(workload, replica_set, to, Reserve::Ample),
        _ => fits(workload, replica_set, to, Reserve::Normal),
    }
}

fn fits(workload: &Workload, shard: &Shard, to: PeerId, reserve: Reserve) -> Result<(), Refusal> {
    match workload.rooms.shortfall(shard, to, reserve) {
        Some(_) => Err(Refusal::NoRoom(to)),
        None => Ok(()),
    }
}

/// Checks that the collection's replication factor may be raised to `factor`.
pub(super) fn may_raise_factor(
    view: &ClusterView,
    name: &CollectionName,
    factor: u32,
) -> Result<(), Refusal> {
    if reported_factor(view, name)? >= factor {
        return Err(Refusal::FactorReached);
    }
    // A user may be recovering a snapshot on an unreachable peer. New replicas would then stay empty.
    let mut peers = view.peers.iter();
    match peers.find(|(id, peer)| !view.alive(**id) && !peer.liveness.is_dead()) {
        Some((id, _)) => Err(Refusal::Unsettled(*id)),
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
    let collection = readable(view, &shard.collection)?;
    let replica_set = known_shard(collection, shard)?;
    let source = replica_set.replicas.get(&from);
    if !view.alive(from) || !source.is_some_and(|replica| replica.is_active()) {
        return Err(Refusal::Source(from));
    }
    if replica_set.has_better_replica(view, from) {
        return Err(Refusal::Outdone(from));
    }
    if !is_eligible(view, to) || from == to {
        return Err(Refusal::Target(to));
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
        Err(transfer_refusal(name, transfer))
    })
}

/// Checks that no transfer blocks dropping this replica. A transfer blocks it if it is for the same shard, or is in the
/// same collection and involves `peer`. An unpatched Qdrant aborts such a transfer when it later replays the drop, and
/// then lists different replica states than the other nodes.
fn no_transfer(collection: &Collection, shard: &ShardRef, peer: PeerId) -> Result<(), Refusal> {
    let affected = |t: &&Transfer| t.shard == shard.shard || t.from == peer || t.to == peer;
    let transfer = collection.transfers.iter().find(affected);
    transfer.map_or(Ok(()), |t| Err(transfer_refusal(&shard.collection, t)))
}

fn is_eligible(view: &ClusterView, peer: PeerId) -> bool {
    view.peers.get(&peer).is_some_and(|peer| peer.is_eligible())
}
