//! Plans a backup: chooses which task uploads each shard.
//!
//! A source must be an Active replica on a reachable peer whose task is known and is not stopping. Among those, the
//! planner prefers, in this order:
//!
//! 1. A replica that did not fail for this shard last time, because an unreadable disk tends to fail again.
//! 2. A replica that is not known to have missed writes.
//! 3. For a final backup, the replica that clients could write to last.
//! 4. A replica that is not being moved and whose task is not being drained, because it may be dropped before the
//!    backup ends. Nor does it stream its points to another shard, because Qdrant refuses its snapshot until that ends.
//! 5. The previous source. Each replica builds its own segments, so another one would be uploaded almost in full.
//! 6. A replica that is not the source of a running transfer.
//! 7. A task that a rolling update is not about to replace.
//! 8. The task with the fewest bytes, then the fewest shards, to spread network and disk load.
//! 9. A peer other than the leader, which also runs Raft.
//! 10. The lowest peer id.
//!
//! The largest shards are assigned first, which gives a better balance. Availability Zones are ignored, because the
//! store is equally close to all of them.

use core::cmp::Reverse;
use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Collection, Peer, Shard, Transfer};
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardRef};
use crate::observed::Observed;
use crate::records::backup::check_manifest::validated_shard_ids;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::records::backup::missing::{MissingReason, MissingShardOrCollection};
use crate::records::backup::{
    BackupPlan, BackupProvenance, BackupScope, BackupTrigger, CollectionDescription,
    ManifestCollection, PlannedCollection, RESTIC_BACKUP_RECORD_FORMAT, Requester, SourceNode,
};
use crate::time::Utc;

/// The configuration of each collection, by name. A collection without an entry was not queried.
pub type CollectionDescriptions = BTreeMap<CollectionName, Observed<CollectionDescription>>;

/// For each shard, the peer that uploaded it for an earlier backup, and the size of that snapshot in bytes.
pub type PreviousShardUploaders = BTreeMap<ShardRef, (PeerId, u64)>;

/// The peer that uploaded each shard of a backed-up collection. A peer whose upload timed out is included with size 0,
/// because the next backup can reuse what it has already uploaded.
pub fn shard_uploaders(entry: &ManifestCollection) -> PreviousShardUploaders {
    let stored = entry
        .files
        .iter()
        .map(|file| (file.shard, (file.source_peer, file.bytes)));
    let cut_off = entry
        .missing_data
        .iter()
        .filter_map(|missing| match missing.why {
            MissingReason::NoUploadResult { peer } => Some((missing.shard?, (peer, 0))),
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
pub fn copy_replica_sizes(view: &mut ClusterView, measured: &ClusterView) {
    let Observed::Known(all) = &mut view.collections else {
        return;
    };
    for (name, earlier) in measured.readable_collections() {
        let Some(Observed::Known(collection)) = all.get_mut(name) else {
            continue;
        };
        for (id, shard) in &mut collection.shards {
            for (peer, replica) in &mut shard.replicas {
                let earlier = || earlier.shards.get(id)?.replicas.get(peer)?.disk_bytes;
                replica.disk_bytes = replica.disk_bytes.or_else(earlier);
            }
        }
    }
}

/// The parameters of a backup to be planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupPlanInput {
    /// The ID of the new backup.
    pub backup: BackupId,
    pub trigger: BackupTrigger,
    /// The requester, for a manual backup.
    pub requester: Option<Requester>,
    /// Which collections to back up.
    pub scope: BackupScope,
    /// The cluster, generation and Qdrant version to record in the backup.
    pub provenance: BackupProvenance,
    pub now: Utc,
    /// Collections that a manual restore is still filling. They are not backed up.
    pub collections_being_restored: BTreeSet<CollectionName>,
    /// Replicas that could not be read for the previous backup.
    pub previously_failed_replicas: BTreeSet<(ShardRef, PeerId)>,
    /// The peer that uploaded each shard for the newest backup that lists the shard.
    pub previous_uploaders: PreviousShardUploaders,
    /// Collections known to have been deleted, see [`crate::restore::deleted_collections::deletions_to_record`].
    pub deleted_collections: BTreeMap<CollectionName, BackupId>,
    /// Qdrant's uuid of each collection.
    pub uuids: BTreeMap<CollectionName, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoPlanReason {
    /// The collections could not be listed. Holds the error message.
    CollectionsUnreadable(String),
    NoCollections,
    NoSuchCollection(CollectionName),
    /// Every collection would be incomplete.
    NoCompleteCollection(Vec<(CollectionName, MissingShardOrCollection)>),
}

impl fmt::Display for NoPlanReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CollectionsUnreadable(why) => write!(f, "cannot list the collections: {why}"),
            Self::NoCollections => f.write_str("there are no collections to back up"),
            Self::NoSuchCollection(name) => write!(f, "collection {name} does not exist"),
            Self::NoCompleteCollection(all) => {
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
) -> Result<BackupPlan, NoPlanReason> {
    let all = match &view.collections {
        Observed::Known(all) => all,
        Observed::Unknown(why) => return Err(NoPlanReason::CollectionsUnreadable(why.clone())),
    };
    let mut finished = all
        .iter()
        .filter(|(name, _)| !order.collections_being_restored.contains(*name));
    let desired: Vec<_> = match &order.scope {
        BackupScope::AllCollections => finished.collect(),
        BackupScope::OneCollection(name) => {
            let found = finished.find(|(candidate, _)| *candidate == name);
            vec![found.ok_or_else(|| NoPlanReason::NoSuchCollection(name.clone()))?]
        }
    };
    if desired.is_empty() {
        return Err(NoPlanReason::NoCollections);
    }
    let mut collections = Vec::new();
    let mut unassigned = Vec::new();
    for (index, (name, seen)) in (0_u32..).zip(&desired) {
        let (description, ready) = readable(described.get(*name), seen);
        let missing_data = match ready {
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
            Err(why) => vec![MissingShardOrCollection { shard: None, why }],
        };
        collections.push(PlannedCollection {
            directory_index: CollectionDirectoryIndex(index),
            name: (*name).clone(),
            uuid: order.uuids.get(*name).cloned(),
            description,
            shard_sources: BTreeMap::new(),
            missing_data,
        });
    }
    let mut by_name: BTreeMap<_, _> = collections
        .iter_mut()
        .map(|collection| (collection.name.clone(), collection))
        .collect();
    for (of, holder) in assign_sources(order, view, unassigned) {
        match (by_name.get_mut(&of.collection), holder) {
            (Some(collection), Some(holder)) => {
                drop(collection.shard_sources.insert(of.shard, holder))
            }
            (Some(collection), None) => collection.missing_data.push(MissingShardOrCollection {
                shard: Some(of.shard),
                why: MissingReason::NoEligibleSourceReplica,
            }),
            (None, _) => {}
        }
    }
    if collections
        .iter()
        .all(|collection| !collection.missing_data.is_empty())
    {
        let first = |collection: PlannedCollection| {
            Some((collection.name, collection.missing_data.into_iter().next()?))
        };
        return Err(NoPlanReason::NoCompleteCollection(
            collections.into_iter().filter_map(first).collect(),
        ));
    }
    Ok(BackupPlan {
        format: RESTIC_BACKUP_RECORD_FORMAT,
        backup: order.backup,
        trigger: order.trigger,
        requester: order.requester.clone(),
        scope: order.scope.clone(),
        provenance: order.provenance.clone(),
        planned_at: order.now,
        collections,
        deleted_collections: order.deleted_collections.clone(),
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
        Some(Observed::Unknown(why)) => {
            return (None, Err(MissingReason::CollectionUnreadable(why.clone())));
        }
        None => {
            return (
                None,
                Err(MissingReason::CollectionUnreadable(
                    "its configuration was not requested".to_owned(),
                )),
            );
        }
    };
    let collection = match seen {
        Observed::Known(collection) if collection.running_operation.is_some() => {
            Err(MissingReason::Resharding)
        }
        Observed::Known(collection) => {
            let listed = collection.shards.keys().copied().collect();
            match validated_shard_ids(description) == Some(listed) {
                true => Ok(collection),
                false => Err(MissingReason::UnexpectedShards),
            }
        }
        Observed::Unknown(why) => Err(MissingReason::CollectionUnreadable(why.clone())),
    };
    // Omit a collection description with inconsistent shard keys, because it would make the whole backup record
    // invalid.
    let consistent = validated_shard_ids(description).is_some();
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
        _ => order.previous_uploaders.get(of).map(|(peer, _)| *peer),
    };
    // Assign shards that keep their previous source first, so that the others are balanced around them.
    unassigned.sort_by_cached_key(|(of, shard)| {
        let stays =
            eligible_source_replicas(view, shard).any(|(peer, ..)| previous(of) == Some(peer));
        (!stays, Reverse(size(order, of, shard)), of.clone())
    });
    let mut load: BTreeMap<TaskId, (u64, u32)> = BTreeMap::new();
    let mut chosen = BTreeMap::new();
    for (of, shard) in unassigned {
        let best = eligible_source_replicas(view, shard).min_by_key(|(peer, node, task)| {
            (
                order
                    .previously_failed_replicas
                    .contains(&(of.clone(), *peer)),
                shard
                    .replicas
                    .get(peer)
                    .and_then(|replica| replica.missing_data),
                is_leaving(view, *peer, node)
                    || transfers_from(view, &of, *peer).any(|t| !t.keeps_source || !t.is_snapshot),
                previous(&of) != Some(*peer),
                transfers_from(view, &of, *peer).next().is_some(),
                view.service.is_task_outdated(&node.details) == Some(true),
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
    if order.trigger != BackupTrigger::Scheduled {
        return None;
    }
    let staying = || {
        unassigned.iter().filter_map(|(of, shard)| {
            let (from, stored) = *order.previous_uploaders.get(of)?;
            let stays = eligible_source_replicas(view, shard).any(|(peer, ..)| peer == from);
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
        let fit = eligible_source_replicas(view, shard).filter(|(peer, node, _)| {
            let incomplete = shard
                .replicas
                .get(peer)
                .is_some_and(|replica| replica.missing_data.is_some());
            !incomplete
                && !is_leaving(view, *peer, node)
                && view.service.is_task_outdated(&node.details) != Some(true)
                && !order
                    .previously_failed_replicas
                    .contains(&(of.clone(), *peer))
        });
        let to = fit.map(|(peer, ..)| peer).min_by_key(|peer| load(*peer))?;
        let (gap, size) = (load(from).checked_sub(load(to))?, size(order, of, shard));
        let relief = size.min(gap.checked_sub(size)?);
        (gap > load(to) && relief >= size.div_ceil(2)).then_some((Reverse(relief), size, of, to))
    });
    changes.min().map(|(.., of, to)| (of.clone(), to))
}

pub(super) fn eligible_source_replicas<'a>(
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
    let ordered = view.service.admission_and_drain.drain.as_ref();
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
    let measured = shard
        .replicas
        .values()
        .filter_map(|replica| replica.disk_bytes);
    let previous = order.previous_uploaders.get(of).map(|(_, bytes)| *bytes);
    measured.chain(previous).max().unwrap_or(0)
}
