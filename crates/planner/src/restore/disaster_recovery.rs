//! Plans disaster recovery, the restore of all collections into a new cluster: the next step, what it may delete, and
//! when a collection is complete.
//!
//! All state is in [`RestoreProgress`], which Raft commits, so a new controller continues with the collections that are
//! not done. A pending collection is resumed if [`super::replicas`] allows it, and otherwise deleted and restored
//! again. Every replica of a shard loads the same file, so differing point counts mean that the restore failed.
//!
//! No task becomes ready until the restore has finished, because clients would create the missing collections.

use core::fmt;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;

use crate::cluster::view::{ClusterView, Collection};
use crate::ids::{GenerationId, PeerId};
use crate::names::{CollectionName, ShardId};
use crate::observed::Observed;
use crate::obstacle::Obstacle;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use crate::records::{CollectionProgress, FORMAT, RestoreProgress};

/// How many times a backup may be found corrupt before the restore falls back to an older one.
pub const MAX_CORRUPT_BACKUP_ATTEMPTS: u32 = 2;

/// The next step of disaster recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// The restore is finished and the cluster may serve.
    AlreadyFinished,
    ChooseBackup,
    /// Delete these collections, which are abandoned or not in the chosen backup.
    DeleteLeftoverCollections(Vec<CollectionName>),
    /// Create this collection, load its replicas and compare them.
    RestoreCollection(BackupId, CollectionName),
    /// Restore the aliases and mark the restore as finished. The backup is `None` if an operator accepted the loss
    /// before one was chosen, or if all collections were deleted.
    RestoreAliasesAndFinish(Option<BackupId>),
}

/// Derives the next step of disaster recovery from its recorded progress.
pub fn next_restore_step(record: &RestoreProgress) -> RestoreStep {
    if record.finished {
        return RestoreStep::AlreadyFinished;
    }
    let all = record.collections.iter();
    let failed = all.filter(|(_, at)| matches!(at, CollectionProgress::Failed(_)));
    let failed: Vec<_> = failed.map(|(name, _)| name.clone()).collect();
    if !failed.is_empty() {
        return RestoreStep::DeleteLeftoverCollections(failed);
    }
    match (
        record.backup,
        pending_collections(record).into_iter().next(),
    ) {
        (_, Some((backup, name))) => RestoreStep::RestoreCollection(backup, name),
        (Some(backup), None) => RestoreStep::RestoreAliasesAndFinish(Some(backup)),
        (None, None)
            if record.loss_accepted_by.is_some() || !record.deleted_collections.is_empty() =>
        {
            RestoreStep::RestoreAliasesAndFinish(None)
        }
        (None, None) => RestoreStep::ChooseBackup,
    }
}

/// The collections left to restore, in order, each with its source backup. Those that fall back to an older backup come
/// first, so that little work is wasted if they fail again.
pub fn pending_collections(record: &RestoreProgress) -> Vec<(BackupId, CollectionName)> {
    let Some(chosen) = record.backup else {
        return Vec::new();
    };
    let all = record.collections.iter();
    let mut pending: Vec<_> = all
        .filter(|(_, at)| **at == CollectionProgress::Pending)
        .map(|(name, _)| {
            (
                *record.fallback_backups.get(name).unwrap_or(&chosen),
                name.clone(),
            )
        })
        .collect();
    pending.sort_by_key(|(_, name)| !record.fallback_backups.contains_key(name));
    pending
}

/// Returns the restore progress after Qdrant has rejected all pending collections: they are left out so that the others
/// can be served. Returns `None` if nothing is restored yet, because the cause is then unlikely to be one collection,
/// and an empty cluster is of no use.
pub fn without_rejected_collections(record: &RestoreProgress) -> Option<RestoreProgress> {
    let mut record = record.clone();
    let mut restored = false;
    for at in record.collections.values_mut() {
        match at {
            CollectionProgress::Done { .. } => restored = true,
            _ => *at = CollectionProgress::Failed("Qdrant rejected the collection".to_owned()),
        }
    }
    restored.then_some(record)
}

/// The initial restore progress, before a backup is chosen.
pub fn initial_progress(generation: GenerationId) -> RestoreProgress {
    RestoreProgress {
        format: FORMAT,
        generation,
        backup: None,
        fallback_backups: BTreeMap::new(),
        collections: BTreeMap::new(),
        times_found_corrupt: 0,
        abandoned_backups: BTreeSet::new(),
        corrupt_collections: BTreeSet::new(),
        deleted_collections: BTreeSet::new(),
        closed: BTreeSet::new(),
        finished: false,
        loss_accepted_by: None,
    }
}

/// Returns the restore progress for this generation: the stored record, or a new one. A record of an earlier generation
/// is adopted, because quorum recovery preserves the cluster metadata.
///
/// # Errors
/// The stored record belongs to another generation that is not older than this one.
pub fn progress_of_generation(
    record: Option<RestoreProgress>,
    generation: &GenerationId,
) -> Result<RestoreProgress, Obstacle> {
    match record {
        None => Ok(initial_progress(generation.clone())),
        Some(record) if record.generation == *generation => Ok(record),
        Some(record) if record.generation.number < generation.number => Ok(RestoreProgress {
            generation: generation.clone(),
            ..record
        }),
        Some(record) => Err(format!(
            "the restore record belongs to generation {}, but this cluster is generation {generation}",
            record.generation
        )
        .into()),
    }
}

/// Returns the restore progress after choosing this backup: its intact collections are pending, and any other
/// collections from a previously chosen backup are marked for deletion.
pub fn with_chosen_backup(record: &RestoreProgress, manifest: &BackupManifest) -> RestoreProgress {
    let good = |there: &&ManifestCollection| {
        there.has_all_shards
            && !record
                .corrupt_collections
                .contains(&(manifest.backup, there.name.clone()))
    };
    let mut collections: BTreeMap<_, _> = manifest
        .collections
        .iter()
        .filter(good)
        .map(|there| (there.name.clone(), CollectionProgress::Pending))
        .collect();
    for name in record.collections.keys() {
        collections.entry(name.clone()).or_insert_with(|| {
            CollectionProgress::Failed(format!(
                "the collection is not in backup {}",
                manifest.backup
            ))
        });
    }
    RestoreProgress {
        backup: Some(manifest.backup),
        fallback_backups: BTreeMap::new(),
        collections,
        times_found_corrupt: 0,
        ..record.clone()
    }
}

/// Returns the restore progress after choosing this backup, like [`with_chosen_backup`], but takes the collections in `others` from
/// other backups. A collection that is already restored from the right backup stays restored.
pub fn with_backup_and_fallbacks(
    record: &RestoreProgress,
    manifest: &BackupManifest,
    others: BTreeMap<CollectionName, BackupId>,
) -> RestoreProgress {
    let mut after = with_chosen_backup(record, manifest);
    after.collections.extend(
        others
            .keys()
            .map(|name| (name.clone(), CollectionProgress::Pending)),
    );
    after.fallback_backups = others;
    for (name, from) in restored_collections(record) {
        if after.collections.get(name) == Some(&CollectionProgress::Pending)
            && source_backup(&after, name) == Some(from)
            && let Some(done) = record.collections.get(name)
        {
            after.collections.insert(name.clone(), done.clone());
        }
    }
    after
}

pub fn source_backup(record: &RestoreProgress, name: &CollectionName) -> Option<BackupId> {
    record.fallback_backups.get(name).copied().or(record.backup)
}

/// The collections that are restored, each with its backup.
pub fn restored_collections(
    record: &RestoreProgress,
) -> impl Iterator<Item = (&CollectionName, BackupId)> {
    let done = record
        .collections
        .iter()
        .filter(|(_, at)| matches!(at, CollectionProgress::Done { .. }));
    done.filter_map(|(name, _)| Some((name, source_backup(record, name)?)))
}

/// Returns the restore progress with collection `name` marked as restored. `uuid` is Qdrant's uuid for it.
pub fn with_collection_restored(
    record: &RestoreProgress,
    name: &CollectionName,
    uuid: &str,
) -> RestoreProgress {
    let mut record = record.clone();
    if let Some(at) = record.collections.get_mut(name) {
        *at = CollectionProgress::Done {
            uuid: uuid.to_owned(),
        };
    }
    record
}

/// Returns the restore progress without these collections, which have been deleted.
pub fn without_collections(record: &RestoreProgress, names: &[CollectionName]) -> RestoreProgress {
    let mut record = record.clone();
    record.collections.retain(|name, _| !names.contains(name));
    record
}

/// Returns the restore progress marked as finished.
pub fn marked_finished(record: &RestoreProgress) -> RestoreProgress {
    RestoreProgress {
        closed: BTreeSet::new(),
        finished: true,
        ..record.clone()
    }
}

/// Returns the restore progress after `backup` was found corrupt, and whether the backup is now abandoned. A backup
/// that was not chosen yet is abandoned immediately. Collections restored from an abandoned backup are restored again.
pub fn with_backup_corrupt(record: &RestoreProgress, backup: BackupId) -> (RestoreProgress, bool) {
    let mut record = record.clone();
    record.times_found_corrupt = record.times_found_corrupt.saturating_add(1);
    let chosen = record.backup == Some(backup)
        || record
            .fallback_backups
            .values()
            .any(|older| *older == backup);
    if chosen && record.times_found_corrupt < MAX_CORRUPT_BACKUP_ATTEMPTS {
        return (record, false);
    }
    record.abandoned_backups.insert(backup);
    record.times_found_corrupt = 0;
    if chosen {
        record.backup = None;
        record.fallback_backups.clear();
        for at in record.collections.values_mut() {
            *at = CollectionProgress::Pending;
        }
    }
    (record, true)
}

/// Records that a collection is corrupt in `backup`. Unlike [`with_backup_corrupt`], this abandons only that collection if the
/// restore has several. Backups in the restic repository share chunks, so one corrupt chunk would otherwise roll every
/// collection back to before that chunk was written.
pub fn with_collection_corrupt(
    record: &RestoreProgress,
    backup: BackupId,
    name: &CollectionName,
) -> (RestoreProgress, bool) {
    match record.collections.len() > 1 {
        true => with_collections_corrupt(record, [(backup, name.clone())].into()),
        false => with_backup_corrupt(record, backup),
    }
}

/// Returns the restore progress after the collections in `bad` were found corrupt, and whether their retries are
/// exhausted. If so, a backup is chosen again, and `older` records which backup each restored collection came from.
pub fn with_collections_corrupt(
    record: &RestoreProgress,
    bad: BTreeSet<(BackupId, CollectionName)>,
) -> (RestoreProgress, bool) {
    let mut after = record.clone();
    after.times_found_corrupt = after.times_found_corrupt.saturating_add(1);
    if after.times_found_corrupt < MAX_CORRUPT_BACKUP_ATTEMPTS {
        return (after, false);
    }
    (with_collections_abandoned(record, bad), true)
}

/// Returns the restore progress in which a backup is chosen again, without the collections in `bad`.
pub fn with_collections_abandoned(
    record: &RestoreProgress,
    bad: BTreeSet<(BackupId, CollectionName)>,
) -> RestoreProgress {
    let mut after = record.clone();
    after.fallback_backups = restored_collections(record)
        .map(|(name, from)| (name.clone(), from))
        .collect();
    (after.backup, after.times_found_corrupt) = (None, 0);
    after.corrupt_collections.extend(bad);
    after
}

/// Returns the restore progress with these collections pending again, because they are missing or incomplete.
pub fn with_collections_pending(
    record: &RestoreProgress,
    names: &[CollectionName],
) -> RestoreProgress {
    let mut record = record.clone();
    for name in names {
        if let Some(at) = record.collections.get_mut(name) {
            *at = CollectionProgress::Pending;
        }
    }
    record
}

/// Qdrant's uuid of each existing collection.
pub type CollectionUuids = BTreeMap<CollectionName, String>;

/// The restored collections that have since disappeared, been recreated, or lost every live Active replica of a shard.
/// Restoring them again is safe, because no client has been served.
///
/// # Errors
/// The state of a collection is unknown.
pub fn collections_lost_since_restore(
    view: &ClusterView,
    there: &CollectionUuids,
    record: &RestoreProgress,
) -> Result<Vec<CollectionName>, Obstacle> {
    let made = record.collections.iter().map(|(name, at)| match at {
        CollectionProgress::Done { uuid } => (name, Some(uuid)),
        _ => (name, None),
    });
    lost_collections_among(view, there, made)
}

/// The collections in `made` that are missing, have a different uuid, or have a shard without a live Active replica.
pub(super) fn lost_collections_among<'a>(
    view: &ClusterView,
    there: &CollectionUuids,
    made: impl Iterator<Item = (&'a CollectionName, Option<&'a String>)>,
) -> Result<Vec<CollectionName>, Obstacle> {
    let Observed::Known(all) = &view.collections else {
        return Err("the collections could not be read".into());
    };
    let mut lost = Vec::new();
    for (name, uuid) in made {
        let other = uuid.is_some() && there.get(name) != uuid;
        if other || !is_complete(view, all.get(name), name)? {
            lost.push(name.clone());
        }
    }
    Ok(lost)
}

/// Whether every shard of the collection has a live Active replica.
fn is_complete(
    view: &ClusterView,
    there: Option<&Observed<Collection>>,
    name: &CollectionName,
) -> Result<bool, Obstacle> {
    match there {
        None => Ok(false),
        Some(Observed::Unknown(why)) => Err(format!("{name}: {why}").into()),
        Some(Observed::Known(there)) => Ok(there.shards.values().all(|shard| {
            let mut replicas = shard.replicas.iter();
            replicas.any(|(peer, replica)| replica.is_active() && view.is_alive(*peer))
        })),
    }
}

/// Why a restore may not delete a collection.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum DeletionRefusal {
    /// The record belongs to another generation.
    #[display("the restore belongs to another generation")]
    OtherGeneration,
    /// The restore is finished, so clients may be using the collection.
    #[display("the restore is finished")]
    RestoreFinished,
    /// The collection is not in the record.
    #[display("the restore did not create it")]
    NotPartOfRestore,
    #[display("it is already restored")]
    CollectionRestored,
    #[display("its name is not that of an alias in the backup")]
    NameNotNeeded,
    #[display("it has {_0} points")]
    HasPoints(u64),
}

/// Checks that the restore may delete this collection. It may delete only its own unfinished collections, and only in a
/// generation that has never served.
///
/// # Errors
/// [`DeletionRefusal`].
pub fn may_delete_collection(
    record: &RestoreProgress,
    own_generation: &GenerationId,
    name: &CollectionName,
) -> Result<(), DeletionRefusal> {
    if record.generation != *own_generation {
        return Err(DeletionRefusal::OtherGeneration);
    }
    if record.finished {
        return Err(DeletionRefusal::RestoreFinished);
    }
    match record.collections.get(name) {
        None => Err(DeletionRefusal::NotPartOfRestore),
        Some(CollectionProgress::Done { .. }) => Err(DeletionRefusal::CollectionRestored),
        Some(CollectionProgress::Pending | CollectionProgress::Failed(_)) => Ok(()),
    }
}

/// Checks that the restore may delete a collection that a client has created with the name of one of the backup's
/// aliases. `points` is its exact count, freshly read.
///
/// # Errors
/// [`DeletionRefusal`].
pub fn may_delete_for_alias(
    record: &RestoreProgress,
    own_generation: &GenerationId,
    name: &CollectionName,
    points: u64,
) -> Result<(), DeletionRefusal> {
    match may_delete_collection(record, own_generation, name) {
        Err(DeletionRefusal::NotPartOfRestore) if !record.closed.contains(name) => {
            Err(DeletionRefusal::NameNotNeeded)
        }
        Err(DeletionRefusal::NotPartOfRestore) if points > 0 => {
            Err(DeletionRefusal::HasPoints(points))
        }
        Err(DeletionRefusal::NotPartOfRestore) => Ok(()),
        own => own,
    }
}

/// Checks that the desired number of tasks has joined before a restore. If `late` is set, any number is enough.
///
/// # Errors
/// Cluster formation is incomplete, or tasks are missing.
pub fn check_enough_tasks_joined(view: &ClusterView, late: bool) -> Result<(), Obstacle> {
    if !view.service.reached_initial_size {
        return Err("initial cluster formation is not complete".into());
    }
    let here = here(view);
    match view.desired_tasks {
        Some(desired) if here < desired && !late => {
            Err(format!("{here} of {desired} tasks have joined").into())
        }
        _ => Ok(()),
    }
}

/// Whether the cluster is below its initial size but already has the ECS desired count of tasks. This happens when the
/// service was scaled in before the total loss, so no more peers will join.
pub fn has_all_desired_tasks(view: &ClusterView) -> bool {
    let enough = |desired| desired > 0 && here(view) >= desired;
    let service = &view.service;
    !service.reached_initial_size
        && service.is_desired_count_from_ecs
        && view.desired_tasks.is_some_and(enough)
}

fn here(view: &ClusterView) -> usize {
    view.peers
        .values()
        .filter(|peer| peer.is_eligible_for_replicas())
        .count()
}

/// The peers that hold each shard.
pub type ReplicaHolders = BTreeMap<ShardId, BTreeSet<PeerId>>;

/// The peers that hold each shard of a newly created collection, once all replicas are in their final place. A replica
/// must not move while its snapshot is being loaded. If none has moved for a while, a majority of them is enough: repair
/// waits minutes for the replacement of a lost task, and the collection's name may be closed meanwhile.
///
/// # Errors
/// The reason why placement is not finished.
pub fn replica_holders_once_placed(
    view: &ClusterView,
    name: &CollectionName,
    desired: &ManifestCollection,
    since_last_move: Duration,
) -> Result<ReplicaHolders, Obstacle> {
    const STALL_TIMEOUT: Duration = Duration::from_secs(10);
    let factor = view
        .collection(name)
        .map(|it| it.replication_factor as usize);
    let majority = factor
        .filter(|_| since_last_move > STALL_TIMEOUT)
        .map(|it| it / 2 + 1);
    holders_with_up_to(
        here(view).min(majority.unwrap_or(usize::MAX)),
        view,
        name,
        desired,
    )
}

/// The peers that hold each shard of a restored collection. The collection may still be under-replicated: a peer that
/// joined during the restore only gets its replicas from a later repair.
///
/// # Errors
/// The reason why the replicas cannot be compared yet.
pub fn restored_replica_holders(
    view: &ClusterView,
    name: &CollectionName,
    desired: &ManifestCollection,
) -> Result<ReplicaHolders, Obstacle> {
    holders_with_up_to(1, view, name, desired)
}

/// The peers that hold each shard. Fails if a shard has fewer replicas than the replication factor, capped at `peers`.
fn holders_with_up_to(
    peers: usize,
    view: &ClusterView,
    name: &CollectionName,
    desired: &ManifestCollection,
) -> Result<ReplicaHolders, Obstacle> {
    let there = match &view.collections {
        Observed::Unknown(why) => return Err(why.clone().into()),
        Observed::Known(all) => all.get(name).ok_or("the collection does not exist")?,
    };
    let there = match there {
        Observed::Unknown(why) => return Err(why.clone().into()),
        Observed::Known(there) => there,
    };
    if !there.transfers.is_empty() {
        return Err("shard transfers are in progress".into());
    }
    let listed: BTreeSet<ShardId> = there.shards.keys().copied().collect();
    // The shards that an upload lacks stay empty.
    let empty = desired.missing_data.iter().filter_map(|it| it.shard);
    let files: BTreeSet<ShardId> = desired
        .files
        .iter()
        .map(|file| file.shard)
        .chain(empty)
        .collect();
    if listed != files {
        return Err(format!(
            "the collection has shards {}, but the backup has {}",
            list(&listed),
            list(&files)
        )
        .into());
    }
    let replicas = usize::try_from(there.replication_factor).unwrap_or(usize::MAX);
    holders(view, there, replicas.min(peers).max(1))
}

fn holders(
    view: &ClusterView,
    there: &Collection,
    replicas: usize,
) -> Result<ReplicaHolders, Obstacle> {
    let mut holders = ReplicaHolders::new();
    for (id, shard) in &there.shards {
        if let Some((peer, replica)) = shard
            .replicas
            .iter()
            .find(|(_, replica)| !replica.is_active())
        {
            return Err(format!(
                "the replica of shard {id} on peer {peer} is {:?}",
                replica.state
            )
            .into());
        }
        if let Some((peer, _)) = shard
            .replicas
            .iter()
            .find(|(peer, _)| !view.is_alive(**peer))
        {
            return Err(format!("peer {peer}, which holds shard {id}, is unreachable").into());
        }
        if shard.replicas.len() < replicas {
            let has = shard.replicas.len();
            return Err(format!("shard {id} has {has} of {replicas} replicas").into());
        }
        holders.insert(*id, shard.replicas.keys().copied().collect());
    }
    Ok(holders)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaPointCountsDiffer(BTreeMap<PeerId, u64>);

/// How the restored point count compares with the counts recorded during the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointCountCheck {
    /// The count is within the range of the counts before and after the snapshot.
    WithinRecordedRange,
    /// The count is outside that range. The file matches the manifest's hash, so the cause is concurrent deletes or an
    /// estimated count. This is logged, but is no reason to prefer an older backup. Even zero is plausible: the last
    /// point may have been deleted before the snapshot, and another written after it.
    OutsideRecordedRange {
        /// The number of restored points.
        restored: u64,
    },
}

/// Compares the point counts of a shard's replicas with each other and with the backup.
///
/// # Errors
/// [`ReplicaPointCountsDiffer`] if the counts disagree or there is no replica.
pub fn compare_point_counts(
    file: &ManifestSnapshotEntry,
    counts: &BTreeMap<PeerId, u64>,
) -> Result<PointCountCheck, ReplicaPointCountsDiffer> {
    let restored = match (counts.values().min(), counts.values().max()) {
        (Some(least), Some(most)) if least == most => *least,
        // Tolerate estimated counts that differ during optimization. A replica that was never restored would be empty.
        (Some(least), Some(most)) if file.is_point_count_estimated() && *least > most / 2 => *least,
        _ => return Err(ReplicaPointCountsDiffer(counts.clone())),
    };
    let (before, after) = (
        file.points_before_snapshot.points,
        file.points_after_snapshot.points,
    );
    let between = (before.min(after)..=before.max(after)).contains(&restored);
    // A folded file has no counts of its own.
    Ok(match between || file.is_folded() {
        true => PointCountCheck::WithinRecordedRange,
        false => PointCountCheck::OutsideRecordedRange { restored },
    })
}

fn list(shards: &BTreeSet<ShardId>) -> String {
    let shards: Vec<_> = shards.iter().map(ToString::to_string).collect();
    shards.join(", ")
}

impl fmt::Display for ReplicaPointCountsDiffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> = self
            .0
            .iter()
            .map(|(peer, points)| format!("peer {peer} has {points} points"))
            .collect();
        match counts.is_empty() {
            true => f.write_str("the shard has no replica"),
            false => f.write_str(&counts.join(", ")),
        }
    }
}
