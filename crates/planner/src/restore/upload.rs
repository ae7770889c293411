//! Decides what a client's snapshot restores. The snapshot becomes a backup of one collection, which an ordinary job
//! restores under the collection's own name. The shards that it lacks come from that job's undo backup.
//!
//! The collection can change while the upload waits, so [`super::upload_turn`] plans it again once the name is closed.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::fold::point_in_time_id;
use super::names::own_name;
use super::request::{Refusal, RestoreRequest};
use crate::backup::catalog::CatalogedBackup;
use crate::backup::schedule::Interval;
use crate::names::{CollectionName, ShardId};
use crate::obstacle::Obstacle;
use crate::records::backup::check_manifest::validated_shard_ids;
use crate::records::backup::ids::BackupId;
use crate::records::backup::missing::{MissingReason, MissingShardOrCollection};
use crate::records::backup::{BackupManifest, CollectionDescription, ShardKey, Sharding};
use crate::records::{
    ExistingCollection, Interruption, JobCollection, Priority, QueuedUpload, RestoreJob,
    RestoreKind, RestorePhase,
};
use crate::time::Utc;

#[derive(Clone, Debug, PartialEq)]
pub struct UploadPlan {
    /// The collection after the restore.
    pub description: CollectionDescription,
    /// The shards to load, each with its id in the file.
    pub sources: BTreeMap<ShardId, ShardId>,
    /// The other shards.
    pub missing: Vec<MissingShardOrCollection>,
    /// Whether the file has all that its kind can have.
    pub is_whole: bool,
}

impl UploadPlan {
    /// What must hold for the stored plan to be right. `exists` says whether it was planned for a live collection.
    pub fn existing_collection(
        &self,
        priority: Option<Priority>,
        exists: bool,
    ) -> ExistingCollection {
        match (exists, priority) {
            (_, Some(Priority::Replica)) => ExistingCollection::Forbidden,
            (true, _) if !self.missing.is_empty() => ExistingCollection::Required,
            _ => ExistingCollection::Optional,
        }
    }

    /// Whether it adds neither a shard nor data to the collection.
    pub fn changes_nothing(&self, live: Option<&CollectionDescription>) -> bool {
        self.sources.is_empty()
            && live.is_some_and(|live| live.shard_keys == self.description.shard_keys)
    }
}

/// The name that the collection which `name` means has after an upload. One that a restore has left behind an alias gets
/// that name back, and later uploads must still find it.
pub fn target_name(
    name: &CollectionName,
    aliases: &BTreeMap<CollectionName, CollectionName>,
) -> CollectionName {
    let collection = aliases.get(name).unwrap_or(name);
    own_name(collection, |alias| aliases.get(alias) == Some(collection))
}

pub fn restore_request(upload: &QueuedUpload, has_backups: bool) -> RestoreRequest {
    RestoreRequest {
        requested_by: upload.requested_by.clone(),
        backup: Some(upload.backup),
        collection: Some(upload.collection.clone()),
        replace_existing: true,
        keep_name: Some(true),
        no_backup: !has_backups,
        ..RestoreRequest::default()
    }
}

fn shards(description: &CollectionDescription) -> Result<BTreeSet<ShardId>, Refusal> {
    validated_shard_ids(description)
        .ok_or_else(|| Refusal::Invalid("the snapshot lists invalid shards".to_owned()))
}

fn plan(
    mut description: CollectionDescription,
    sources: BTreeMap<ShardId, ShardId>,
    is_whole: bool,
) -> Result<UploadPlan, Refusal> {
    description.aliases.clear();
    let lacks = |shard| MissingShardOrCollection {
        shard: Some(shard),
        why: MissingReason::CollectionUnreadable("it is not in the uploaded file".to_owned()),
    };
    let missing = shards(&description)?
        .into_iter()
        .filter(|it| !sources.contains_key(it));
    Ok(UploadPlan {
        missing: missing.map(lacks).collect(),
        description,
        sources,
        is_whole,
    })
}

/// Plans the snapshot of one shard.
///
/// # Errors
/// The collection has no such shard.
pub fn plan_shard(live: &CollectionDescription, shard: ShardId) -> Result<UploadPlan, Refusal> {
    match shards(live)?.contains(&shard) {
        true => plan(live.clone(), [(shard, shard)].into(), true),
        false => Err(Refusal::NotFound(format!(
            "the collection has no shard {shard}"
        ))),
    }
}

/// Plans a collection snapshot with the data of the shards `held`. An existing collection keeps its settings. With a
/// priority it also keeps the shards that the file lacks, as Qdrant's procedure with one file for each node needs.
///
/// # Errors
/// The file lacks shards and has no priority, or the collection cannot hold it.
pub fn plan_collection(
    file: &CollectionDescription,
    held: &BTreeSet<ShardId>,
    priority: Option<Priority>,
    live: Option<&CollectionDescription>,
) -> Result<UploadPlan, Refusal> {
    let all = shards(file)?;
    let lacking: Vec<_> = all
        .difference(held)
        .map(|it| format!("shard {it}"))
        .collect();
    if !lacking.is_empty() && priority.is_none() {
        return Err(Refusal::Invalid(format!(
            "the snapshot lacks {}. If it is one file of several, one for each node, upload each with priority=snapshot",
            lacking.join(", ")
        )));
    }
    let mut targets: BTreeMap<_, _> = all.iter().map(|it| (*it, *it)).collect();
    let mut description = live.unwrap_or(file).clone();
    if let Some(live) = live {
        check_holds(live, file).map_err(mismatch)?;
        description.payload_indexes = file.payload_indexes.clone();
        description
            .payload_indexes
            .extend(live.payload_indexes.clone());
        if file.sharding == Sharding::Custom {
            match priority {
                None => description.shard_keys = file.shard_keys.clone(),
                Some(_) => targets = add_keys(&mut description.shard_keys, &file.shard_keys)?,
            }
            description.shard_count = description.shard_keys.len().try_into().unwrap_or(u32::MAX);
        }
    }
    targets.retain(|_, source| held.contains(source));
    let is_whole = targets.len() == description.shard_count as usize;
    if let (Some(Priority::Replica), Some(live)) = (priority, live) {
        let existing = shards(live)?;
        targets.retain(|target, _| !existing.contains(target));
    }
    plan(description, targets, is_whole)
}

pub(super) fn mismatch(why: impl core::fmt::Display) -> Refusal {
    Refusal::Invalid(format!(
        "the snapshot is not compatible with the existing collection: {why}; recover it under a new name"
    ))
}

/// Checks that a collection with the settings `holder` can hold the shards of one with the settings `source`.
pub(super) fn check_holds(
    holder: &CollectionDescription,
    source: &CollectionDescription,
) -> Result<(), Obstacle> {
    let param = |of: &CollectionDescription, name| {
        let value = of.config.get("params").and_then(|params| params.get(name));
        value.cloned().unwrap_or(Value::Null)
    };
    for name in ["vectors", "shard_number"] {
        let (own, other) = (param(holder, name), param(source, name));
        if own != other {
            return Err(format!("it has {name} {other} instead of {own}").into());
        }
    }
    if holder.sharding != source.sharding {
        return Err("its sharding method is another".into());
    }
    let (own, other) = (
        param(holder, "sparse_vectors"),
        param(source, "sparse_vectors"),
    );
    let mut names = other.as_object().into_iter().flat_map(|it| it.keys());
    match names.find(|name| own.get(name).is_none()) {
        Some(name) => Err(format!("it has the further sparse vector {name}").into()),
        None => Ok(()),
    }
}

/// Adds the file's shard keys to `keys`, and maps each of their shards to its id in the file. A point's shard depends on
/// the ids of all shards of its key, so only a key with one shard can have another id.
fn add_keys(
    keys: &mut BTreeMap<ShardId, ShardKey>,
    file: &BTreeMap<ShardId, ShardKey>,
) -> Result<BTreeMap<ShardId, ShardId>, Refusal> {
    let ids = |all: &BTreeMap<ShardId, ShardKey>, key: &ShardKey| -> Vec<ShardId> {
        all.iter()
            .filter(|(_, it)| *it == key)
            .map(|(id, _)| *id)
            .collect()
    };
    let mut sources = BTreeMap::new();
    for key in file.values().collect::<BTreeSet<_>>() {
        let (existing, in_file) = (ids(keys, key), ids(file, key));
        let targets = match (existing.len(), in_file.len()) {
            (0, _) if in_file.iter().all(|id| !keys.contains_key(id)) => in_file.clone(),
            (0, 1) => {
                let highest = keys.keys().chain(file.keys()).map(|id| id.0).max();
                vec![ShardId(highest.unwrap_or(0).saturating_add(1))]
            }
            (1, 1) => existing,
            _ if existing == in_file => existing,
            _ => {
                return Err(mismatch(format!(
                    "the shards of the key {} cannot keep their ids",
                    serde_json::json!(key)
                )));
            }
        };
        keys.extend(targets.iter().map(|id| (*id, key.clone())));
        sources.extend(targets.into_iter().zip(in_file));
    }
    Ok(sources)
}

/// A free id that no leader is about to choose: it is older than a backup that exists, or else an hour old.
pub fn backup_id(
    backups: &[CatalogedBackup],
    interval: Option<Interval>,
    now: Utc,
) -> Option<BackupId> {
    let times = backups.iter().map(|it| it.id.time());
    let latest = times.fold(now.minus(Duration::from_secs(3600)), Utc::max);
    point_in_time_id(backups, interval, latest.min(now))
}

/// The collection of a running `job` that has closed `name`. The cluster may lack it, or have only a part of it.
pub fn closed_target<'a>(
    job: &'a RestoreJob,
    name: &CollectionName,
) -> Option<(&'a CollectionName, &'a JobCollection)> {
    let mut targets = job.collections.iter().filter(|_| job.closed.contains(name));
    targets
        .find(|(own, it)| *own == name || it.aliases.contains(name) || it.existing_name() == name)
}

/// Why this job has failed, if that needs an alarm because it is an upload's and no operator has asked for it.
pub fn unwanted_failure(job: &RestoreJob) -> Option<&str> {
    match (job.kind(), job.phase()) {
        (RestoreKind::Upload, RestorePhase::Failed(Interruption::Error(why))) => Some(why),
        _ => None,
    }
}

/// Adds to the job's `upload` the files of the shards that it lacks and the replaced collection has. This comes before
/// that collection is deleted.
///
/// # Errors
/// A shard of the replaced collection would be lost.
pub fn add_kept_shards(
    job: &RestoreJob,
    upload: &mut BackupManifest,
    undo: Option<&BackupManifest>,
) -> Result<(), Obstacle> {
    for target in job.collections.values().filter(|it| it.replaces()) {
        let mut entries = upload.collections.iter_mut();
        let Some(entry) = entries.find(|it| it.name == target.name_in_backup && !it.has_all_shards)
        else {
            continue;
        };
        let name = target.existing_name();
        let mut entries = undo.iter().flat_map(|it| &it.collections);
        let former = entries.find(|it| it.name == *name && it.has_all_shards).ok_or_else(|| {
            format!("the snapshot lacks shards, and those of {name} cannot be backed up; upload the whole collection, or load a lost shard with priority=no_sync")
        })?;
        let fits = (entry.description.as_ref().zip(former.description.as_ref())).is_some_and(
            |(new, old)| {
                let keeps = |(shard, key)| new.shard_keys.get(shard) == Some(key);
                check_holds(new, old).is_ok() && old.shard_keys.iter().all(keeps)
            },
        );
        if !fits {
            return Err(format!(
                "the vectors or shard keys of {name} have changed since the upload began; repeat it"
            )
            .into());
        }
        for file in &former.files {
            if entry
                .missing_data
                .extract_if(.., |it| it.shard == Some(file.shard))
                .count()
                > 0
            {
                entry.files.push(file.clone());
            }
        }
    }
    Ok(())
}
