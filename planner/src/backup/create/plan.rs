//! Plans a backup: chooses which task uploads each shard.
//!
//! A source must be an Active replica on a reachable peer whose task is known and is not stopping. Among those, the
//! planner prefers, in this order:
//!
//! 1. A replica that did not fail for this shard last time, because an unreadable disk tends to fail again.
//! 2. A replica that is not known to have missed writes.
//! 3. For a final backup, the replica that clients could write to last.
//! 4. A replica that is not being moved and whose task is not being drained, because it may be dropped before the
//!    backup ends.
//! 5. The previous source. Each replica builds its own segments, so another one would be uploaded almost in full.
//! 6. A replica that is not the source of a running transfer.
//! 7. The task with the fewest bytes, then the fewest shards, to spread network and disk load.
//! 8. A peer other than the leader, which also runs Raft.
//! 9. The lowest peer id.
//!
//! The largest shards are assigned first, which gives a better balance. Availability Zones are ignored, because the
//! store is equally close to all of them.

use core::cmp::Reverse;
use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::check_manifest::check_shards;
use crate::records::backup::ids::{BackupId, CollectionIndex};
use crate::records::backup::missing::{Missing, MissingReason};
use crate::records::backup::{
    BackupOrigin, BackupPlan, BackupScope, BackupSource, CollectionDescription, CollectionEntry,
    FORMAT, PlannedCollection, REPOSITORY_FORMAT, Requester, SourceNode,
};
use crate::repair::cluster_view::{ClusterView, Collection, Peer, Shard, Transfer};
use crate::repair::liveness::Liveness;
use crate::time::Utc;

/// The configuration of each collection, by name. A collection without an entry was not queried.
pub type CollectionDescriptions = BTreeMap<CollectionName, Observed<CollectionDescription>>;

/// For each shard, the peer that uploaded it for an earlier backup, and the size of that snapshot in bytes.
pub type PreviousSources = BTreeMap<ShardRef, (PeerId, u64)>;

/// The peer that uploaded each shard of a backed-up collection. A peer whose upload timed out is included with size 0,
/// because the next backup can reuse what it has already uploaded.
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

/// Copies the replica sizes from `measured`, an earlier view. Without them, the size of a shard is unknown until it has
/// been backed up.
pub fn add_sizes(view: &mut ClusterView, measured: &ClusterView) {
    let Observed::Known(all) = &mut view.collections else {
        return;
    };
    for (name, earlier) in measured.readable_collections() {
        let Some(Observed::Known(collection)) = all.get_mut(name) else {
            continue;
        };
        for (id, shard) in &mut collection.shards {
            for (peer, replica) in &mut shard.replicas {
                let earlier = || earlier.shards.get(id)?.replicas.get(peer)?.bytes;
                replica.bytes = replica.bytes.or_else(earlier);
            }
        }
    }
}

/// The parameters of a backup to be planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPlanInput {
    /// The ID of the new backup.
    pub backup: BackupId,
    /// What triggered the backup.
    pub origin: BackupOrigin,
    /// The requester, for a manual backup.
    pub requester: Option<Requester>,
    /// Which collections to back up.
    pub scope: BackupScope,
    /// The cluster, generation and Qdrant version to record in the backup.
    pub source: BackupSource,
    /// Whether to store shards in the restic repository. Applies only if every live task supports it.
    pub uses_repository: bool,
    /// The current wall-clock time.
    pub now: Utc,
    /// Collections that a manual restore is still filling. They are not backed up.
    pub partly_restored: BTreeSet<CollectionName>,
    /// Replicas that could not be read for the previous backup.
    pub failed_replicas: BTreeSet<(ShardRef, PeerId)>,
    /// How long ago each peer stopped serving clients. Among the Active replicas, the planner prefers the one that
    /// accepted client writes last: see [`crate::shutdown::final_backup::of_several`]. Empty while all peers serve
    /// clients, or if every Active replica is known to have every acknowledged write.
    pub closed_for: BTreeMap<PeerId, Duration>,
    /// The peer that uploaded each shard for the newest backup that lists the shard.
    pub previous_sources: PreviousSources,
    /// Collections known to have been deleted, see [`crate::backup::restore::deleted_collections::deleted`].
    pub deleted: BTreeMap<CollectionName, BackupId>,
}

/// Why a backup cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoPlan {
    /// The collections could not be listed. Holds the error message.
    Unreadable(String),
    /// The cluster has no collections.
    Empty,
    /// The requested collection does not exist.
    NoSuchCollection(CollectionName),
    /// Every collection would be incomplete.
    NothingComplete(Vec<(CollectionName, Missing)>),
}

impl fmt::Display for NoPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable(why) => write!(f, "cannot list the collections: {why}"),
            Self::Empty => f.write_str("there are no collections to back up"),
            Self::NoSuchCollection(name) => write!(f, "collection {name} does not exist"),
            Self::NothingComplete(all) => {
                f.write_str("every collection would be incomplete")?;
                all.iter()
                    .try_for_each(|(name, missing)| write!(f, "; {name}: {missing}"))
            }
        }
    }
}

/// Plans a backup. The plan fixes the source of every shard, so the tasks that execute it make no decisions.
///
/// # Errors
/// Fails if no collection can be backed up completely.
pub fn plan_backup(
    order: &BackupPlanInput,
    view: &ClusterView,
    described: &CollectionDescriptions,
) -> Result<BackupPlan, NoPlan> {
    let all = match &view.collections {
        Observed::Known(all) => all,
        Observed::Unknown(why) => return Err(NoPlan::Unreadable(why.clone())),
    };
    let mut finished = all
        .iter()
        .filter(|(name, _)| !order.partly_restored.contains(*name));
    let desired: Vec<_> = match &order.scope {
        BackupScope::All => finished.collect(),
        BackupScope::One(name) => {
            let found = finished.find(|(candidate, _)| *candidate == name);
            vec![found.ok_or_else(|| NoPlan::NoSuchCollection(name.clone()))?]
        }
    };
    if desired.is_empty() {
        return Err(NoPlan::Empty);
    }
    let mut collections = Vec::new();
    let mut unassigned = Vec::new();
    for (index, (name, seen)) in (0_u32..).zip(&desired) {
        let (description, ready) = readable(described.get(*name), seen);
        let missing = match ready {
            Ok(collection) => {
                unassigned.extend(collection.shards.iter().map(|(id, shard)| {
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
        .map(|collection| (collection.name.clone(), collection))
        .collect();
    for (of, holder) in assign_sources(order, view, unassigned) {
        match (by_name.get_mut(&of.collection), holder) {
            (Some(collection), Some(holder)) => drop(collection.shards.insert(of.shard, holder)),
            (Some(collection), None) => collection.missing.push(Missing {
                shard: Some(of.shard),
                why: MissingReason::NoSource,
            }),
            (None, _) => {}
        }
    }
    if collections
        .iter()
        .all(|collection| !collection.missing.is_empty())
    {
        let first = |collection: PlannedCollection| {
            Some((collection.name, collection.missing.into_iter().next()?))
        };
        return Err(NoPlan::NothingComplete(
            collections.into_iter().filter_map(first).collect(),
        ));
    }
    // Use the repository only if every live task supports it. Tasks of the first release would reject the plan, and
    // could not restore the backup after a rollback to that release.
    let mut alive = view
        .peers
        .values()
        .filter(|peer| peer.liveness == Liveness::Alive);
    let format = match order.uses_repository && alive.all(|peer| peer.details.supports_repository) {
        true => REPOSITORY_FORMAT,
        false => FORMAT,
    };
    Ok(BackupPlan {
        format,
        backup: order.backup,
        origin: order.origin,
        requester: order.requester.clone(),
        scope: order.scope.clone(),
        source: order.source.clone(),
        planned: order.now,
        collections,
        deleted_collections: order.deleted.clone(),
    })
}

/// Returns a collection's configuration, and either its shard placement or the reason why it cannot be backed up.
fn readable<'a>(
    described: Option<&Observed<CollectionDescription>>,
    seen: &'a Observed<Collection>,
) -> (
    Option<CollectionDescription>,
    Result<&'a Collection, MissingReason>,
) {
    let description = match described {
        Some(Observed::Known(description)) => description,
        Some(Observed::Unknown(why)) => return (None, Err(MissingReason::Unreadable(why.clone()))),
        None => {
            return (
                None,
                Err(MissingReason::Unreadable(
                    "its configuration was not requested".to_owned(),
                )),
            );
        }
    };
    let collection = match seen {
        Observed::Known(collection) if collection.busy_with.is_some() => {
            Err(MissingReason::Resharding)
        }
        Observed::Known(collection) => {
            let listed = collection.shards.keys().copied().collect();
            match check_shards(description) == Some(listed) {
                true => Ok(collection),
                false => Err(MissingReason::UnexpectedShards),
            }
        }
        Observed::Unknown(why) => Err(MissingReason::Unreadable(why.clone())),
    };
    // Omit a collection description with inconsistent shard keys, because it would make the whole backup record
    // invalid.
    let consistent = check_shards(description).is_some();
    (consistent.then(|| description.clone()), collection)
}

/// Assigns a source to each shard, or `None` if the shard has no eligible replica.
fn assign_sources(
    order: &BackupPlanInput,
    view: &ClusterView,
    mut unassigned: Vec<(ShardRef, &Shard)>,
) -> BTreeMap<ShardRef, Option<SourceNode>> {
    let moved = shard_to_rebalance(order, view, &unassigned);
    let previous = |of: &ShardRef| match &moved {
        Some((shard, to)) if shard == of => Some(*to),
        _ => order.previous_sources.get(of).map(|(peer, _)| *peer),
    };
    // Assign shards that keep their previous source first, so that the others are balanced around them.
    unassigned.sort_by_cached_key(|(of, shard)| {
        let stays = sources(view, shard).any(|(peer, ..)| previous(of) == Some(peer));
        (!stays, Reverse(size(order, of, shard)), of.clone())
    });
    let mut load: BTreeMap<TaskId, (u64, u32)> = BTreeMap::new();
    let mut chosen = BTreeMap::new();
    for (of, shard) in unassigned {
        let best = sources(view, shard).min_by_key(|(peer, node, task)| {
            (
                order.failed_replicas.contains(&(of.clone(), *peer)),
                shard
                    .replicas
                    .get(peer)
                    .and_then(|replica| replica.missing_data),
                order.closed_for.get(peer).copied().unwrap_or_default(),
                is_leaving(view, *peer, node)
                    || transfers_from(view, &of, *peer).any(|t| !t.keeps_source),
                previous(&of) != Some(*peer),
                transfers_from(view, &of, *peer).next().is_some(),
                load.get(*task).copied().unwrap_or_default(),
                *peer == view.local_peer,
                *peer,
            )
        });
        let holder = best.map(|(peer, _, task)| SourceNode {
            peer,
            task: task.clone(),
        });
        if let Some(holder) = &holder {
            let (sum, count) = load.entry(holder.task.clone()).or_default();
            *sum = sum.saturating_add(size(order, &of, shard));
            *count = count.saturating_add(1);
        }
        chosen.insert(of, holder);
    }
    chosen
}

/// Picks one shard whose backup source should change, and its new source. Without this, the first task would remain the
/// source forever.
///
/// A new source uploads the shard almost in full. So the current source must upload more than twice as many bytes as
/// the new one, and the busier of the two must be relieved of at least half of the shard's size. The change with the
/// greatest relief is picked. Each change narrows the gap, so the changes converge.
fn shard_to_rebalance(
    order: &BackupPlanInput,
    view: &ClusterView,
    unassigned: &[(ShardRef, &Shard)],
) -> Option<(ShardRef, PeerId)> {
    if order.origin != BackupOrigin::Scheduled {
        return None;
    }
    let staying = || {
        unassigned.iter().filter_map(|(of, shard)| {
            let (from, stored) = *order.previous_sources.get(of)?;
            let stays = sources(view, shard).any(|(peer, ..)| peer == from);
            stays.then_some((of, *shard, from, stored))
        })
    };
    let mut loads = BTreeMap::<PeerId, u64>::new();
    for (of, shard, from, _) in staying() {
        let load = loads.entry(from).or_default();
        *load = load.saturating_add(size(order, of, shard));
    }
    let load = |peer: PeerId| loads.get(&peer).copied().unwrap_or(0);
    // An upload that timed out is resumed from the same source.
    let uploaded = staying().filter(|(.., stored)| *stored > 0);
    let changes = uploaded.filter_map(|(of, shard, from, _)| {
        let fit = sources(view, shard).filter(|(peer, node, _)| {
            let incomplete = shard
                .replicas
                .get(peer)
                .is_some_and(|replica| replica.missing_data.is_some());
            !incomplete
                && !is_leaving(view, *peer, node)
                && !order.failed_replicas.contains(&(of.clone(), *peer))
        });
        let to = fit.map(|(peer, ..)| peer).min_by_key(|peer| load(*peer))?;
        let (gap, size) = (load(from).checked_sub(load(to))?, size(order, of, shard));
        let relief = size.min(gap.checked_sub(size)?);
        (gap > load(to) && relief >= size.div_ceil(2)).then_some((Reverse(relief), size, of, to))
    });
    changes.min().map(|(.., of, to)| (of.clone(), to))
}

/// The replicas of a shard that are eligible as a backup source.
pub(super) fn sources<'a>(
    view: &'a ClusterView,
    shard: &'a Shard,
) -> impl Iterator<Item = (PeerId, &'a Peer, &'a TaskId)> {
    let active = shard
        .replicas
        .iter()
        .filter(|(_, replica)| replica.is_active());
    active.filter_map(|(peer, _)| {
        let node = view.peers.get(peer)?;
        Some((*peer, node, task(node)?))
    })
}

/// The peer's task, if the peer is reachable and not stopping.
fn task(peer: &Peer) -> Option<&TaskId> {
    let stays = peer.liveness == Liveness::Alive && !peer.details.is_stopping;
    peer.task.as_ref().filter(|_| stays)
}

/// Whether a planned source definitely cannot upload its shard: the replica is missing or not Active, or its peer is
/// dead, is stopping, or belongs to another task. A briefly unreachable peer may still complete the upload.
pub(super) fn is_source_lost(view: &ClusterView, shard: &ShardRef, holder: &SourceNode) -> bool {
    let replica = view
        .shard(shard)
        .and_then(|shard| shard.replicas.get(&holder.peer));
    let Some(node) = view.peers.get(&holder.peer) else {
        return true;
    };
    let other = node.task.as_ref().is_some_and(|task| *task != holder.task);
    !replica.is_some_and(|replica| replica.is_active())
        || node.liveness.is_dead()
        || node.details.is_stopping
        || other
}

fn is_leaving(view: &ClusterView, peer: PeerId, node: &Peer) -> bool {
    let ordered = view.service.orders.drain.as_ref();
    node.draining || ordered.is_some_and(|leaving| leaving.peer == peer)
}

/// The running transfers whose source is this replica.
fn transfers_from<'a>(
    view: &'a ClusterView,
    of: &'a ShardRef,
    peer: PeerId,
) -> impl Iterator<Item = &'a Transfer> {
    let collection = view.collection(&of.collection);
    let transfers = collection
        .into_iter()
        .flat_map(|collection| &collection.transfers);
    transfers.filter(move |t| t.shard == of.shard && t.from == peer)
}

/// The size of a shard: that of its largest replica or of its previous snapshot, whichever is larger.
fn size(order: &BackupPlanInput, of: &ShardRef, shard: &Shard) -> u64 {
    let measured = shard.replicas.values().filter_map(|replica| replica.bytes);
    let previous = order.previous_sources.get(of).map(|(_, bytes)| *bytes);
    measured.chain(previous).max().unwrap_or(0)
}
