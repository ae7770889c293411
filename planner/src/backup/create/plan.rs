//! Plans a backup: chooses which task copies each shard.
//!
//! A source is an Active copy on a peer that answers, whose task is known and is not being stopped.
//! Of those, in this order: one that did not fail for this shard last time, since a disk that
//! cannot be read fails again; one whose task is not being emptied, since the copy may be gone
//! before the stream is at its end; the one that it was read from last time, because every replica
//! builds its own segments, so another one is read and stored almost whole; one that gives no copy
//! away just now; the task with the fewest
//! bytes to take, then with the fewest shards, so that all network cards and disks share the work
//! and the backup is done soonest; one that is not the leader, which has Raft to run; the lowest
//! peer id. The largest shards are given out first, or the last of them would spoil the balance.
//! Zones play no part: the store is as near to each of them.

use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::check_manifest::shards;
use crate::records::backup::ids::{BackupId, CollectionIndex};
use crate::records::backup::missing::{Missing, MissingReason};
use crate::records::backup::{
    BackupOrigin, BackupPlan, BackupScope, BackupSource, CollectionDescription, CollectionEntry,
    FORMAT, Holder, PlannedCollection, REPOSITORY_FORMAT, Requester,
};
use crate::repair::cluster_view::{ClusterView, Collection, Peer, Shard};
use crate::repair::liveness::Liveness;
use crate::time::Utc;

/// What every collection is, by its name. One that is not there was not read.
pub type CollectionDescriptions = BTreeMap<CollectionName, Observed<CollectionDescription>>;

/// The source of each shard, and the bytes of its snapshot.
pub type PreviousSources = BTreeMap<ShardRef, (PeerId, u64)>;

/// The sources of one collection of a backup. One that ran out of time is among them: it goes on from what it has
/// uploaded.
pub fn sources_of(entry: &CollectionEntry) -> PreviousSources {
    let stored = entry
        .files
        .iter()
        .map(|file| (file.shard, (file.peer, file.bytes)));
    let cut_off = entry
        .missing
        .iter()
        .filter_map(|missing| match missing.why {
            MissingReason::NotDelivered { peer } => Some((missing.shard?, (peer, 0))),
            _ => None,
        });
    let of = |shard| ShardRef {
        collection: entry.name.clone(),
        shard,
    };
    stored
        .chain(cut_off)
        .map(|(shard, source)| (of(shard), source))
        .collect()
}

/// A backup that is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupOrder {
    /// Its name.
    pub backup: BackupId,
    /// Why.
    pub origin: BackupOrigin,
    /// Who asked for it, when it is by hand.
    pub asked: Option<Requester>,
    /// Of what.
    pub scope: BackupScope,
    /// Where it will be from.
    pub source: BackupSource,
    /// Its shards go into the backup repository, if all who take them know of it.
    pub repository: bool,
    /// Now, by the wall clock.
    pub now: Utc,
    /// Collections that a restore by hand is making: of these nothing is taken.
    pub unfinished: BTreeSet<CollectionName>,
    /// Copies that could not be taken for the last backup.
    pub failed_before: BTreeSet<(ShardRef, PeerId)>,
    /// For how long no client has reached a peer; empty while clients reach all. Of copies that are Active
    /// the one that clients could write to last is taken: see [`crate::shutdown::final_backup::of_several`].
    /// It is empty as well where every Active replica is known to have every acknowledged write.
    pub shut: BTreeMap<PeerId, Duration>,
    /// Where each shard was read from for the newest backup that lists it.
    pub previous: PreviousSources,
    /// Collections that ended, see [`crate::backup::restore::deleted_collections::deleted`].
    pub deleted: BTreeMap<CollectionName, BackupId>,
}

/// Why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoPlan {
    /// Which collections there are could not be read; for people.
    Unread(String),
    /// There is no collection.
    Empty,
    /// The one collection that is wanted is not there.
    NoSuchCollection(CollectionName),
    /// None of the collections could become complete.
    NothingWhole(Vec<(CollectionName, Missing)>),
}

impl fmt::Display for NoPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unread(why) => write!(f, "the collections cannot be read: {why}"),
            Self::Empty => f.write_str("there is no collection"),
            Self::NoSuchCollection(name) => write!(f, "there is no collection {name}"),
            Self::NothingWhole(all) => {
                f.write_str("every collection would be incomplete")?;
                all.iter()
                    .try_for_each(|(name, missing)| write!(f, "; {name}: {missing}"))
            }
        }
    }
}

/// The plan for a backup: complete, so that whoever reads it has nothing left to choose.
///
/// # Errors
/// There is nothing that could be taken.
pub fn plan_backup(
    order: &BackupOrder,
    view: &ClusterView,
    described: &CollectionDescriptions,
) -> Result<BackupPlan, NoPlan> {
    let all = match &view.collections {
        Observed::Known(all) => all,
        Observed::Unknown(why) => return Err(NoPlan::Unread(why.clone())),
    };
    let mut finished = all
        .iter()
        .filter(|(name, _)| !order.unfinished.contains(*name));
    let wanted: Vec<_> = match &order.scope {
        BackupScope::All => finished.collect(),
        BackupScope::One(name) => {
            let there = finished.find(|(there, _)| *there == name);
            vec![there.ok_or_else(|| NoPlan::NoSuchCollection(name.clone()))?]
        }
    };
    if wanted.is_empty() {
        return Err(NoPlan::Empty);
    }
    let mut collections = Vec::new();
    let mut open = Vec::new();
    for (index, (name, seen)) in (0_u32..).zip(&wanted) {
        let (description, ready) = readable(described.get(*name), seen);
        let missing = match ready {
            Ok(there) => {
                open.extend(there.shards.iter().map(|(id, shard)| {
                    let of = ShardRef {
                        collection: (*name).clone(),
                        shard: *id,
                    };
                    (of, shard)
                }));
                Vec::new()
            }
            Err(why) => vec![Missing { shard: None, why }],
        };
        collections.push(PlannedCollection {
            index: CollectionIndex(index),
            name: (*name).clone(),
            description,
            shards: BTreeMap::new(),
            missing,
        });
    }
    let mut by_name: BTreeMap<_, _> = collections
        .iter_mut()
        .map(|there| (there.name.clone(), there))
        .collect();
    for (of, holder) in share_out(order, view, open) {
        match (by_name.get_mut(&of.collection), holder) {
            (Some(there), Some(holder)) => drop(there.shards.insert(of.shard, holder)),
            (Some(there), None) => there.missing.push(Missing {
                shard: Some(of.shard),
                why: MissingReason::NoSource,
            }),
            (None, _) => {}
        }
    }
    if collections.iter().all(|there| !there.missing.is_empty()) {
        let first =
            |there: PlannedCollection| Some((there.name, there.missing.into_iter().next()?));
        return Err(NoPlan::NothingWhole(
            collections.into_iter().filter_map(first).collect(),
        ));
    }
    // Tasks of the first release would refuse the plan, and could not restore the backup if all
    // went back to theirs.
    let mut alive = view
        .peers
        .values()
        .filter(|peer| peer.liveness == Liveness::Alive);
    let format = match order.repository && alive.all(|peer| peer.details.repository) {
        true => REPOSITORY_FORMAT,
        false => FORMAT,
    };
    Ok(BackupPlan {
        format,
        backup: order.backup,
        origin: order.origin,
        asked: order.asked.clone(),
        scope: order.scope.clone(),
        source: order.source.clone(),
        planned: order.now,
        collections,
        deleted: order.deleted.clone(),
    })
}

/// What a collection is and where its shards are, or what stands in the way.
fn readable<'a>(
    described: Option<&Observed<CollectionDescription>>,
    seen: &'a Observed<Collection>,
) -> (
    Option<CollectionDescription>,
    Result<&'a Collection, MissingReason>,
) {
    let description = match described {
        Some(Observed::Known(description)) => description,
        Some(Observed::Unknown(why)) => return (None, Err(MissingReason::Unread(why.clone()))),
        None => {
            return (
                None,
                Err(MissingReason::Unread("it was not asked".to_owned())),
            );
        }
    };
    let there = match seen {
        Observed::Known(there) if there.resharding => Err(MissingReason::Resharding),
        Observed::Known(there) => {
            let listed = there.shards.keys().copied().collect();
            match shards(description) == Some(listed) {
                true => Ok(there),
                false => Err(MissingReason::Shards),
            }
        }
        Observed::Unknown(why) => Err(MissingReason::Unread(why.clone())),
    };
    // Keys that do not fit could not be read back from the record.
    let sound = shards(description).is_some();
    (sound.then(|| description.clone()), there)
}

/// One source for each shard, when it has any.
fn share_out(
    order: &BackupOrder,
    view: &ClusterView,
    mut open: Vec<(ShardRef, &Shard)>,
) -> BTreeMap<ShardRef, Option<Holder>> {
    let moved = one_to_move(order, view, &open);
    let previous = |of: &ShardRef| match &moved {
        Some((shard, to)) if shard == of => Some(*to),
        _ => order.previous.get(of).map(|(peer, _)| *peer),
    };
    let size = |of: &ShardRef, shard| {
        bytes(shard).max(order.previous.get(of).map_or(0, |(_, bytes)| *bytes))
    };
    // Those that keep their source come first, so that the others are balanced around them.
    open.sort_by_cached_key(|(of, shard)| {
        let stays = sources(view, shard).any(|(peer, ..)| previous(of) == Some(peer));
        (!stays, Reverse(size(of, shard)), of.clone())
    });
    let mut load: BTreeMap<TaskId, (u64, u32)> = BTreeMap::new();
    let mut chosen = BTreeMap::new();
    for (of, shard) in open {
        let best = sources(view, shard).min_by_key(|(peer, there, task)| {
            (
                order.failed_before.contains(&(of.clone(), *peer)),
                shard.copies.get(peer).and_then(|copy| copy.lacks),
                order.shut.get(peer).copied().unwrap_or_default(),
                is_leaving(view, *peer, there),
                previous(&of) != Some(*peer),
                gives_away(view, &of, *peer),
                load.get(*task).copied().unwrap_or_default(),
                *peer == view.us,
                *peer,
            )
        });
        let holder = best.map(|(peer, _, task)| Holder {
            peer,
            task: task.clone(),
        });
        if let Some(holder) = &holder {
            let (sum, count) = load.entry(holder.task.clone()).or_default();
            *sum = sum.saturating_add(size(&of, shard));
            *count = count.saturating_add(1);
        }
        chosen.insert(of, holder);
    }
    chosen
}

/// The smallest shard whose source has more than twice as many as another replica's node, and that node. Sources would
/// otherwise stay with the first task for ever. Each move narrows the gap, so they come to an end.
fn one_to_move(
    order: &BackupOrder,
    view: &ClusterView,
    open: &[(ShardRef, &Shard)],
) -> Option<(ShardRef, PeerId)> {
    if order.origin != BackupOrigin::Clock {
        return None;
    }
    let known = || {
        open.iter()
            .filter_map(|(of, shard)| Some((of, *shard, *order.previous.get(of)?)))
    };
    let mut counts = BTreeMap::<PeerId, usize>::new();
    for (_, _, (peer, _)) in known() {
        *counts.entry(peer).or_default() += 1;
    }
    let count = |peer: PeerId| counts.get(&peer).copied().unwrap_or(0);
    let moves =
        known()
            .filter(|(_, _, (_, bytes))| *bytes > 0)
            .filter_map(|(of, shard, (from, bytes))| {
                let fit = sources(view, shard).filter(|(peer, there, _)| {
                    let lacks = shard
                        .copies
                        .get(peer)
                        .is_some_and(|copy| copy.lacks.is_some());
                    !lacks
                        && !is_leaving(view, *peer, there)
                        && !order.failed_before.contains(&(of.clone(), *peer))
                });
                let to = fit.map(|(peer, ..)| peer).min_by_key(|peer| count(*peer))?;
                (count(from) >= 2 * count(to) + 2).then_some((bytes, of, to))
            });
    moves.min().map(|(_, of, to)| (of.clone(), to))
}

/// Those who can take a shard.
fn sources<'a>(
    view: &'a ClusterView,
    shard: &'a Shard,
) -> impl Iterator<Item = (PeerId, &'a Peer, &'a TaskId)> {
    let active = shard.copies.iter().filter(|(_, copy)| copy.is_active());
    active.filter_map(|(peer, _)| {
        let there = view.peers.get(peer)?;
        Some((*peer, there, task(there)?))
    })
}

/// The task of a peer that answers and is not being stopped.
fn task(peer: &Peer) -> Option<&TaskId> {
    let stays = peer.liveness == Liveness::Alive && !peer.details.ending;
    peer.task.as_ref().filter(|_| stays)
}

/// Whether this copy can certainly not be any more what a plan named as its source: it is not there
/// or not Active, or its peer is dead, is being stopped, or belongs to another task. A peer that
/// does not answer for a moment may still deliver.
pub(super) fn is_lost(view: &ClusterView, shard: &ShardRef, holder: &Holder) -> bool {
    let copy = view
        .shard(shard)
        .and_then(|there| there.copies.get(&holder.peer));
    let Some(there) = view.peers.get(&holder.peer) else {
        return true;
    };
    let other = there.task.as_ref().is_some_and(|task| *task != holder.task);
    !copy.is_some_and(|copy| copy.is_active())
        || there.liveness.is_dead()
        || there.details.ending
        || other
}

fn is_leaving(view: &ClusterView, peer: PeerId, there: &Peer) -> bool {
    let ordered = view.service.orders.leaving.as_ref();
    there.leaving || ordered.is_some_and(|leaving| leaving.peer == peer)
}

fn gives_away(view: &ClusterView, of: &ShardRef, peer: PeerId) -> bool {
    let there = view.collection(&of.collection);
    let mut transfers = there.into_iter().flat_map(|there| &there.transfers);
    transfers.any(|t| t.shard == of.shard && t.from == peer)
}

/// The size of a shard: of its largest copy, since every copy holds the same.
fn bytes(shard: &Shard) -> u64 {
    let known = shard.copies.values().filter_map(|copy| copy.bytes);
    known.max().unwrap_or(0)
}
