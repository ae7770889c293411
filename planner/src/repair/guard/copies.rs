//! May a copy be made, moved or dropped? May a transfer be ended?

use crate::ids::PeerId;
use crate::names::{CollectionName, ShardRef};
use crate::repair::cluster_view::{
    ClusterView, Collection, Copy, ExtraCopyCount, Peer, Shard, Transfer,
};
use crate::repair::guard::Refusal;
use crate::repair::guard::checks::{
    known_shard, lives, lives_on, not_dead, readable, replacing, under_way,
};
use crate::repair::guard::drain::safe;
use crate::repair::guard::peers::expected;
use crate::repair::liveness::Liveness;
use crate::repair::missing_writes::MissingData;
use crate::repair::placement::has_room_for;
use crate::repair::settings::ControllerSettings;
use crate::repair::shard_health::{ShardHealth, crowd, kept_copies, wanted_copies};
use crate::repair::transfer_limits::may_transfer;
use crate::repair::transfer_method::is_too_new;

/// May this transfer be ended? Only when one of its ends is dead, or nothing moves in it.
pub(super) fn may_abort(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let transfer = known_transfer(view, shard, from, to)?;
    match doomed(settings, view, &shard.collection, transfer) {
        true => Ok(()),
        false => Err(Refusal::Healthy),
    }
}

/// May this transfer be begun anew point by point? Only when it brings files to an older Qdrant.
pub(super) fn may_restart(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    match is_too_new(view, known_transfer(view, shard, from, to)?) {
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

/// One end is dead, the target is being stopped, or nothing moves.
pub(crate) fn doomed(
    settings: &ControllerSettings,
    view: &ClusterView,
    name: &CollectionName,
    transfer: &Transfer,
) -> bool {
    let shard = ShardRef {
        collection: name.clone(),
        shard: transfer.shard,
    };
    in_vain(view, &shard, transfer)
        || away(settings, view, transfer.from)
        || away(settings, view, transfer.to)
        || transfer.stalled >= settings.stall_timeout
}

/// The target is being stopped, and the shard lives where nobody is: what arrives there is dropped.
fn in_vain(view: &ClusterView, shard: &ShardRef, transfer: &Transfer) -> bool {
    let ends = view.peers.get(&transfer.to).is_some_and(Peer::ends);
    ends && view
        .shard(shard)
        .is_some_and(|there| lives_on(view, there, transfer.to, Peer::stays))
}

/// Dead, or out of the address book and not expected back.
pub(crate) fn away(settings: &ControllerSettings, view: &ClusterView, peer: PeerId) -> bool {
    view.dead(peer) || (view.liveness(peer).is_none() && expected(settings, view, peer).is_zero())
}

/// May the copy on this peer be dropped? The peer must be dead and the shard live on one that stays
/// for a while; or its task must be ending and another copy live on one that stays; or it must be
/// leaving and all wanted copies be on others; or the shard must have one that we made too many.
pub(super) fn may_drop(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    peer: PeerId,
) -> Result<(), Refusal> {
    let collection = readable(view, &shard.collection)?;
    let there = known_shard(collection, shard)?;
    if !there.copies.contains_key(&peer) {
        return Err(Refusal::NotThere);
    }
    no_transfer(collection, shard, peer)?;
    let listed = view.peers.get(&peer).ok_or(Refusal::NoSuchPeer(peer))?;
    match &listed.liveness {
        Liveness::Dead { .. } if !lives(view, there) => Err(Refusal::LastCopy(shard.clone())),
        Liveness::Dead { lasted, .. } => {
            // Those that are left are known to lack something: what only this one has is waited for.
            let left = settings.lost_copy_timeout.saturating_sub(*lasted);
            let active = there.copies.get(&peer).is_some_and(Copy::is_active);
            match active
                && !left.is_zero()
                && !lives_on(view, there, peer, |other| !other.details.ending)
            {
                true => Err(Refusal::TooSoon { left }),
                false => Ok(()),
            }
        }
        Liveness::Alive if listed.details.ending => {
            match lives_on(view, there, peer, Peer::stays) {
                true => Ok(()),
                false => Err(Refusal::LastCopy(shard.clone())),
            }
        }
        Liveness::Alive if listed.leaving => {
            let rest = replacing(there, peer).filter(|p| stays(view, *p)).count();
            match rest >= kept_copies(told_factor(view, &shard.collection)?, view) {
                true => Ok(()),
                false => Err(Refusal::StillWanted(shard.clone())),
            }
        }
        Liveness::Alive => match view.service.extra.get(shard) {
            Some(extra) => may_drop_extra(view, shard, there, extra),
            None => Err(Refusal::Answers(peer)),
        },
        _ => Err(not_dead(view, peer)),
    }
}

/// May any copy of this shard go because we made one too many? Only while nobody is away or about to go and
/// nothing is on its way, so that it is not missed a moment later; while as many as are wanted are left; and
/// when all copies were compared and are the same, so that none has what the others lack.
fn may_drop_extra(
    view: &ClusterView,
    shard: &ShardRef,
    there: &Shard,
    extra: &ExtraCopyCount,
) -> Result<(), Refusal> {
    if let Some((name, why)) = view.unknown() {
        return Err(Refusal::Unread(name.cloned(), why.to_owned()));
    }
    nothing_under_way(view)?;
    if let Some((other, _)) = view.peers.iter().find(|(_, other)| !other.stays()) {
        return Err(Refusal::Unsettled(*other));
    }
    let complete = |(holder, copy): (&PeerId, &Copy)| copy.is_active() && stays(view, *holder);
    if !there.copies.iter().all(complete) {
        return Err(Refusal::NotWhole(shard.clone()));
    }
    // Missing writes are remembered although later ones hide them.
    if !extra.agree(there) || there.copies.values().any(|copy| copy.lacks.is_some()) {
        return Err(Refusal::NotCompared(shard.clone()));
    }
    let wanted = wanted_copies(told_factor(view, &shard.collection)?, view.peers.len());
    match there.copies.len() > wanted.max(1) {
        true => Ok(()),
        false => Err(Refusal::StillWanted(shard.clone())),
    }
}

/// How many copies the collection wants, for whoever takes one away. What is only remembered may have been
/// raised since.
fn told_factor(view: &ClusterView, name: &CollectionName) -> Result<u32, Refusal> {
    match view.service.remembered.contains(name) {
        true => Err(Refusal::Unread(
            Some(name.clone()),
            "Qdrant does not say its factor".to_owned(),
        )),
        false => Ok(readable(view, name)?.factor),
    }
}

/// May a copy be made on `to` from the one on `from`? A copy that is there already may be made again when
/// Qdrant has given it up, or when it is known to lack what the others have.
pub(super) fn may_replicate(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    let there = transferable(view, shard, from, to)?;
    may_transfer(view, shard, from, to)?;
    if let Some(copy) = there.copies.get(&to) {
        // Making it again destroys what is there.
        if copy.is_active() {
            return may_remake(settings, view, shard, there, (from, to));
        }
        let left = settings.resync_timeout.saturating_sub(copy.unwell);
        if !left.is_zero() {
            return Err(Refusal::TooSoon { left });
        }
    }
    Ok(())
}

/// May this Active copy be made anew? What it lacks must be proven, its source must lack nothing, every
/// copy be Active on a peer that stays, and none be missing: for a while the shard has one copy less.
fn may_remake(
    settings: &ControllerSettings,
    view: &ClusterView,
    shard: &ShardRef,
    there: &Shard,
    (from, to): (PeerId, PeerId),
) -> Result<(), Refusal> {
    nothing_under_way(view)?;
    let lacks = |peer| there.copies.get(&peer).and_then(|copy| copy.lacks);
    if !lacks(to).is_some_and(MissingData::is_proven) {
        return Err(Refusal::Target(to));
    }
    if lacks(from).is_some() {
        return Err(Refusal::Outdone(from));
    }
    if view.age > settings.fresh {
        return Err(Refusal::Stale(view.age));
    }
    let seats = view.peers.values().filter(|peer| peer.stays()).count();
    let wanted = wanted_copies(told_factor(view, &shard.collection)?, seats);
    let intact = |(peer, copy): (&PeerId, &Copy)| copy.is_active() && stays(view, *peer);
    match there.copies.len() >= wanted && there.copies.iter().all(intact) {
        true => Ok(()),
        false => Err(Refusal::NotWhole(shard.clone())),
    }
}

/// May the copy on `from` move to `to`? Off a peer that leaves, or is being stopped, always; else only while the
/// shard is whole and the zones are not more crowded for it.
pub(super) fn may_move(
    view: &ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<(), Refusal> {
    // It can wait until every collection was read, and with it every transfer under way.
    if let Some((name, why)) = view.unknown() {
        return Err(Refusal::Unread(name.cloned(), why.to_owned()));
    }
    nothing_under_way(view)?;
    let there = transferable(view, shard, from, to)?;
    if there.copies.contains_key(&to) {
        return Err(Refusal::Target(to));
    }
    // Whatever protects it from ECS has not helped.
    if view.peers.get(&from).is_some_and(Peer::ends) {
        return Ok(());
    }
    if !safe(view, from, to, there) {
        return Err(Refusal::Unprotected);
    }
    if view.peers.get(&from).is_some_and(|peer| peer.leaving) {
        return Ok(());
    }
    if !ShardHealth::of(view, there).is_complete() {
        return Err(Refusal::NotWhole(shard.clone()));
    }
    let zone = |peer| view.peers.get(&peer).and_then(|p| p.zone.as_ref());
    if zone(from) == zone(to) {
        return Ok(());
    }
    if zone(from).is_none() || zone(to).is_none() {
        return Err(Refusal::Crowds(None));
    }
    let crowd = crowd(view, there, None);
    let of = |peer| crowd.get(&zone(peer)).copied().unwrap_or(0);
    match of(from) > of(to) {
        true => Ok(()),
        false => Err(Refusal::Crowds(zone(to).cloned())),
    }
}

/// May the collection's factor be raised to this?
pub(super) fn may_raise_factor(
    view: &ClusterView,
    name: &CollectionName,
    factor: u32,
) -> Result<(), Refusal> {
    if told_factor(view, name)? >= factor {
        return Err(Refusal::FactorReached);
    }
    // A user may be recovering a snapshot on a peer that cannot be asked. New replicas would stay empty.
    let mut peers = view.peers.iter();
    match peers.find(|(id, peer)| !view.alive(**id) && !peer.liveness.is_dead()) {
        Some((id, _)) => Err(Refusal::Unsettled(*id)),
        None => Ok(()),
    }
}

/// What every transfer needs: a source that has it, and a target that can take it.
fn transferable<'a>(
    view: &'a ClusterView,
    shard: &ShardRef,
    from: PeerId,
    to: PeerId,
) -> Result<&'a Shard, Refusal> {
    let collection = readable(view, &shard.collection)?;
    let there = known_shard(collection, shard)?;
    let source = there.copies.get(&from);
    if !view.alive(from) || !source.is_some_and(|copy| copy.is_active()) {
        return Err(Refusal::Source(from));
    }
    if there.is_outdone(view, from) {
        return Err(Refusal::Outdone(from));
    }
    if !stays(view, to) || from == to {
        return Err(Refusal::Target(to));
    }
    let disk = view.peers.get(&to).and_then(|peer| peer.disk);
    match has_room_for(disk, there) {
        true => Ok(there),
        false => Err(Refusal::NoRoom(to)),
    }
}

fn nothing_under_way(view: &ClusterView) -> Result<(), Refusal> {
    let first = view.transfers().next();
    first.map_or(Ok(()), |(name, transfer)| Err(under_way(name, transfer)))
}

/// The peer must not take part in a transfer of another shard either: an unpatched Qdrant that replays
/// the drop later aborts that transfer, and then lists other replica states than the rest.
fn no_transfer(collection: &Collection, shard: &ShardRef, peer: PeerId) -> Result<(), Refusal> {
    let affected = |t: &&Transfer| t.shard == shard.shard || t.from == peer || t.to == peer;
    let transfer = collection.transfers.iter().find(affected);
    transfer.map_or(Ok(()), |t| Err(under_way(&shard.collection, t)))
}

fn stays(view: &ClusterView, peer: PeerId) -> bool {
    view.peers.get(&peer).is_some_and(|peer| peer.stays())
}
