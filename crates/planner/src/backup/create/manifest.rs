//! Creates the manifest of a backup from its plan and the shard files that were uploaded.
//!
//! A shard is included only if its file passed the read-back check and its replica was Active throughout. The source
//! node checks the replica state just before and after the upload, and the controller checks it again at the end. A
//! replica that has moved in the meantime is excluded even though its file may be valid, because its state can no
//! longer be confirmed. A problem with one shard affects only its own collection.

use core::fmt;
use std::collections::BTreeMap;

use crate::backup::create::plan::{CollectionDescriptions, is_source_lost};
use crate::cluster::view::{ClusterView, ReplicaState};
use crate::names::{CollectionName, ShardId, ShardRef};
use crate::observed::Observed;
use crate::records::backup::ids::CollectionDirectoryIndex;
use crate::records::backup::layout;
use crate::records::backup::missing::{
    MissingReason, MissingShardOrCollection, ReplicaStateCheckTime,
};
use crate::records::backup::{
    BackupManifest, BackupPlan, BackupProvenance, CollectionDescription, ManifestCollection,
    ManifestSnapshotEntry, PlannedCollection, ShardUploadOutcome, SourceNode, StoredShardSnapshot,
    UploadResultRecord,
};
use crate::time::Utc;

const ACTIVE: &str = "Active";

/// The cluster state that the controller observes when it finishes a backup.
#[derive(Clone, Copy, Debug)]
pub struct ClusterAtBackupEnd<'a> {
    /// The current peers and replicas.
    pub view: &'a ClusterView,
    /// The current configuration of each collection.
    pub descriptions: &'a CollectionDescriptions,
    /// The current uuid of each collection.
    pub uuids: &'a BTreeMap<CollectionName, String>,
    /// The task that finishes the backup, and its generation.
    pub provenance: &'a BackupProvenance,
    pub now: Utc,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoManifestReason {
    /// The plan is from another generation, and a backup must not mix data from two generations.
    PlannedInOtherGeneration,
    /// The collections could not be listed. Holds the error message.
    CollectionsUnreadable(String),
    AllCollectionsDeleted,
    /// No collection is complete, so nothing could be restored from the backup.
    NoCompleteCollection(Vec<(CollectionName, MissingShardOrCollection)>),
}

impl fmt::Display for NoManifestReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PlannedInOtherGeneration => {
                f.write_str("the backup was planned in another generation")
            }
            Self::CollectionsUnreadable(why) => write!(f, "cannot list the collections: {why}"),
            Self::AllCollectionsDeleted => {
                f.write_str("all collections in the backup have been deleted")
            }
            Self::NoCompleteCollection(all) => {
                f.write_str("no collection is complete")?;
                all.iter()
                    .try_for_each(|(name, missing)| write!(f, "; {name}: {missing}"))
            }
        }
    }
}

/// The planned shards that have no part record (the record of an upload's result) yet.
pub fn shards_without_upload_result<'a>(
    plan: &'a BackupPlan,
    parts: &[UploadResultRecord],
) -> Vec<(CollectionDirectoryIndex, ShardId, &'a SourceNode)> {
    let planned = plan.collections.iter().flat_map(|collection| {
        let shards = collection.shard_sources.iter();
        shards.map(|(shard, holder)| (collection.directory_index, *shard, holder))
    });
    planned
        .filter(|(index, shard, holder)| upload_result(parts, *index, *shard, holder).is_none())
        .collect()
}

/// The shards without an upload result that the backup still waits for. Shards whose source replica is certainly lost
/// are excluded, so that they do not delay the rest of the backup.
pub fn shards_awaiting_upload<'a>(
    plan: &'a BackupPlan,
    parts: &[UploadResultRecord],
    view: &ClusterView,
) -> Vec<(ShardRef, &'a SourceNode)> {
    let awaited = |(index, shard, holder): (CollectionDirectoryIndex, ShardId, &'a SourceNode)| {
        let mut planned = plan.collections.iter();
        let collection = planned.find(|it| it.directory_index == index)?.name.clone();
        let shard = ShardRef { collection, shard };
        (!is_source_lost(view, &shard, holder)).then_some((shard, holder))
    };
    shards_without_upload_result(plan, parts)
        .into_iter()
        .filter_map(awaited)
        .collect()
}

/// Creates a backup's manifest once every shard's upload has a result or is no longer expected.
///
/// # Errors
/// Fails if nothing could be restored from the backup, or if the collections cannot be listed.
pub fn create_manifest(
    plan: &BackupPlan,
    parts: &[UploadResultRecord],
    end: ClusterAtBackupEnd<'_>,
) -> Result<BackupManifest, NoManifestReason> {
    if plan.provenance.generation != end.provenance.generation {
        return Err(NoManifestReason::PlannedInOtherGeneration);
    }
    let now = match &end.view.collections {
        Observed::Known(now) => now,
        Observed::Unknown(why) => return Err(NoManifestReason::CollectionsUnreadable(why.clone())),
    };
    let mut deleted_collections = plan.deleted_collections.clone();
    let (present, gone): (Vec<_>, Vec<_>) = plan
        .collections
        .iter()
        .partition(|planned| now.contains_key(&planned.name));
    let mut collections: Vec<_> = present
        .into_iter()
        .map(|planned| entry(plan, planned, parts, end))
        .collect();
    for planned in gone {
        if move_aliases(planned, &mut collections, end.descriptions) {
            // The deletion is certain, because it was observed in the generation that planned the backup.
            deleted_collections.insert(planned.name.clone(), plan.backup);
        } else {
            // List the collection as incomplete, so that a restore takes it and its aliases from an earlier backup.
            collections.push(ManifestCollection {
                directory_index: planned.directory_index,
                name: planned.name.clone(),
                has_all_shards: false,
                missing_data: vec![MissingShardOrCollection {
                    shard: None,
                    why: MissingReason::ConfigChangedDuringBackup,
                }],
                description: planned.description.clone(),
                files: Vec::new(),
            });
        }
    }
    collections.sort_by_key(|entry| entry.directory_index);
    if collections.is_empty() {
        return Err(NoManifestReason::AllCollectionsDeleted);
    }
    if collections.iter().all(|entry| !entry.has_all_shards) {
        let first =
            |entry: ManifestCollection| Some((entry.name, entry.missing_data.into_iter().next()?));
        return Err(NoManifestReason::NoCompleteCollection(
            collections.into_iter().filter_map(first).collect(),
        ));
    }
    Ok(BackupManifest {
        format: plan.format,
        backup: plan.backup,
        trigger: plan.trigger,
        requester: plan.requester.clone(),
        scope: plan.scope.clone(),
        provenance: end.provenance.clone(),
        started: plan.planned_at,
        ended: end.now,
        collections,
        deleted_collections,
    })
}

/// Reassigns the aliases of a collection that was deleted during the backup to their current target collections.
/// Returns `false` and changes nothing if a target is incomplete in this backup, because its alias would be lost.
fn move_aliases(
    gone: &PlannedCollection,
    entries: &mut [ManifestCollection],
    now: &CollectionDescriptions,
) -> bool {
    let mut moves = Vec::new();
    // The collection's own name may have become an alias, for example after `restore --replace`.
    let aliases = gone.description.iter().flat_map(|it| &it.aliases);
    for alias in aliases.chain([&gone.name.0]) {
        let target = now
            .iter()
            .filter(|(name, _)| **name != gone.name)
            .find(|(_, it)| it.known().is_some_and(|it| it.aliases.contains(alias)));
        match target {
            Some((name, _))
                if entries
                    .iter()
                    .any(|entry| entry.name == *name && entry.has_all_shards) =>
            {
                moves.push((alias, name))
            }
            // The alias was deleted together with its collection.
            None if now.values().all(|it| it.known().is_some()) => {}
            Some(_) | None => return false,
        }
    }
    for (alias, name) in moves {
        let target = entries.iter_mut().filter(|entry| entry.name == *name);
        for description in target.filter_map(|entry| entry.description.as_mut()) {
            description.aliases.insert(alias.clone());
        }
    }
    true
}

fn entry(
    plan: &BackupPlan,
    planned: &PlannedCollection,
    parts: &[UploadResultRecord],
    end: ClusterAtBackupEnd<'_>,
) -> ManifestCollection {
    let mut missing_data = planned.missing_data.clone();
    let mut files = Vec::new();
    if let Err(why) = unchanged(planned, end) {
        missing_data.push(MissingShardOrCollection { shard: None, why });
    }
    // If the collection as a whole no longer matches the plan, none of its files is usable.
    if missing_data.iter().all(|entry| entry.shard.is_some()) {
        for (shard, holder) in &planned.shard_sources {
            match file(plan, planned, *shard, holder, parts, end.view) {
                Ok(file) => files.push(file),
                Err(why) => missing_data.push(MissingShardOrCollection {
                    shard: Some(*shard),
                    why,
                }),
            }
        }
    }
    missing_data.sort();
    ManifestCollection {
        directory_index: planned.directory_index,
        name: planned.name.clone(),
        has_all_shards: missing_data.is_empty(),
        missing_data,
        description: planned.description.clone(),
        files,
    }
}

/// Checks that the name still belongs to the planned collection, and that its sharding and vectors have not changed.
/// Aliases, indexes and other settings may change; the manifest keeps the values from the plan.
fn unchanged(
    planned: &PlannedCollection,
    end: ClusterAtBackupEnd<'_>,
) -> Result<(), MissingReason> {
    let Some(before) = &planned.description else {
        return Ok(()); // The plan already records why there is no description.
    };
    let after = match end.descriptions.get(&planned.name) {
        Some(Observed::Known(after)) => after,
        Some(Observed::Unknown(why)) => {
            return Err(MissingReason::CollectionUnreadable(why.clone()));
        }
        None => {
            return Err(MissingReason::CollectionUnreadable(
                "its configuration was not requested".to_owned(),
            ));
        }
    };
    if let Some(collection) = end.view.collection(&planned.name)
        && collection.running_operation.is_some()
    {
        return Err(MissingReason::Resharding);
    }
    if planned.uuid.is_some() && planned.uuid.as_ref() != end.uuids.get(&planned.name) {
        return Err(MissingReason::ConfigChangedDuringBackup);
    }
    let sharding_of = |d: &CollectionDescription| (d.sharding, d.shard_count, d.shard_keys.clone());
    let same = sharding_of(before) == sharding_of(after) && before.vectors() == after.vectors();
    same.ok_or(MissingReason::ConfigChangedDuringBackup)
}

fn file(
    plan: &BackupPlan,
    planned: &PlannedCollection,
    shard: ShardId,
    holder: &SourceNode,
    parts: &[UploadResultRecord],
    view: &ClusterView,
) -> Result<ManifestSnapshotEntry, MissingReason> {
    let peer = holder.peer;
    let part = upload_result(parts, planned.directory_index, shard, holder)
        .ok_or(MissingReason::NoUploadResult { peer })?;
    let stray = |why: &str| MissingReason::ResultContradictsPlan {
        peer,
        why: why.to_owned(),
    };
    if part.format != plan.format {
        return Err(stray("its storage format differs from the plan's"));
    }
    if part.backup != plan.backup {
        return Err(stray("it belongs to another backup"));
    }
    if part.generation != plan.provenance.generation {
        return Err(stray("it was written by another generation of the cluster"));
    }
    if part.collection != planned.name {
        return Err(stray("it belongs to another collection"));
    }
    let taken = match &part.outcome {
        ShardUploadOutcome::Stored(taken) => taken,
        ShardUploadOutcome::Failed(why) => {
            let why = why.clone();
            return Err(MissingReason::SnapshotFailed { peer, why });
        }
    };
    let of = ShardRef {
        collection: planned.name.clone(),
        shard,
    };
    active_throughout(taken, view, &of, holder)?;
    Ok(ManifestSnapshotEntry {
        path: layout::shard_file_path(planned.directory_index, shard, peer),
        bytes: taken.bytes,
        sha256: taken.sha256,
        restic_tree_id: taken.restic_tree_id,
        shard,
        source_peer: peer,
        source_task: holder.task.clone(),
        started: taken.started,
        ended: taken.ended,
        points_before_snapshot: taken.points_before_snapshot,
        points_after_snapshot: taken.points_after_snapshot,
    })
}

fn active_throughout(
    taken: &StoredShardSnapshot,
    view: &ClusterView,
    of: &ShardRef,
    holder: &SourceNode,
) -> Result<(), MissingReason> {
    let peer = holder.peer;
    let own = [
        (
            ReplicaStateCheckTime::BeforeSnapshot,
            &taken.replica_state_before,
        ),
        (
            ReplicaStateCheckTime::AfterSnapshot,
            &taken.replica_state_after,
        ),
    ];
    let not_active = |when, state| MissingReason::SourceReplicaNotActive { peer, when, state };
    for (when, state) in own {
        if state != ACTIVE {
            return Err(not_active(when, Some(state.clone())));
        }
    }
    let replica = view.shard(of).and_then(|shard| shard.replicas.get(&peer));
    match replica.map(|replica| &replica.state) {
        Some(ReplicaState::Active) => Ok(()),
        Some(state) => Err(not_active(
            ReplicaStateCheckTime::AtBackupEnd,
            Some(state.to_string()),
        )),
        None => Err(not_active(ReplicaStateCheckTime::AtBackupEnd, None)),
    }
}

/// Finds the record of the upload result for one planned shard.
pub(super) fn upload_result<'a>(
    parts: &'a [UploadResultRecord],
    index: CollectionDirectoryIndex,
    shard: ShardId,
    holder: &SourceNode,
) -> Option<&'a UploadResultRecord> {
    let mut parts = parts.iter();
    parts.find(|part| {
        part.collection_index == index && part.shard == shard && part.source_node == *holder
    })
}
