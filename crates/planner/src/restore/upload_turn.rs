//! Plans an upload again once its name is closed, so that it ends as if it had been sent at that moment.
//!
//! Until then, clients and earlier uploads can change, delete or create its collection. A new plan is stored as a second
//! backup with the same data, because any leader and the write log find a shard's file by its id in a manifest.

use std::collections::BTreeSet;

use super::protection::{with_protections, with_replaced_names_closed};
use super::request::{ExistingCollections, Refusal, RestoreRequest, plan_job_collections};
use super::upload::{UploadPlan, check_holds, mismatch, plan_collection, plan_shard};
use crate::records::backup::{
    BackupManifest, CollectionDescription, ManifestCollection, ManifestSnapshotEntry, layout,
};
use crate::records::{
    ExistingCollection, Priority, QueuedUpload, RestoreJob, SnapshotFile, SnapshotScope,
};

/// Returns the job for the collection and the aliases that exist now, if it was planned for others. Its names are closed.
///
/// # Errors
/// The request would be refused now.
pub fn job_for_closed_name(
    job: &RestoreJob,
    request: &RestoreRequest,
    manifest: &BackupManifest,
    existing: &ExistingCollections,
) -> Result<Option<RestoreJob>, Refusal> {
    let collections = plan_job_collections(request, manifest, existing)?;
    let owner = (job.requested_by.clone(), job.requested_at);
    let planned = RestoreJob::new(job.token.clone(), owner, job.backup, collections);
    let planned = with_protections(planned, request, !request.no_backup)?;
    let planned = with_replaced_names_closed(&planned, &existing.aliases);
    Ok((planned.collections != job.collections).then_some(planned))
}

/// What the collection is after the upload, whose backup has `stored`. Returns `None` if it stays as it is.
///
/// # Errors
/// The `live` collection would refuse the file now.
pub fn collection_after(
    upload: &QueuedUpload,
    stored: &ManifestCollection,
    live: Option<&CollectionDescription>,
) -> Result<Option<ManifestCollection>, Refusal> {
    let invalid = || Refusal::Invalid(format!("backup {} lacks a part of it", upload.backup));
    let file = match &upload.file {
        Some(file) => file.clone(),
        None => file_of_earlier_release(upload, stored, live)?.ok_or_else(invalid)?,
    };
    let plan = plan_file(&file, live)?;
    if plan.changes_nothing(live) {
        return Ok(None);
    }
    let mut files = Vec::new();
    for (shard, in_file) in plan.sources {
        let id = file.shards.get(&in_file);
        let mut entries = stored.files.iter();
        let entry = entries.find(|entry| Some(&entry.shard) == id);
        let entry = entry.ok_or_else(invalid)?;
        files.push(ManifestSnapshotEntry {
            path: layout::shard_file_path(stored.directory_index, shard, entry.source_peer),
            shard,
            ..entry.clone()
        });
    }
    Ok(Some(ManifestCollection {
        directory_index: stored.directory_index,
        name: stored.name.clone(),
        has_all_shards: plan.missing.is_empty(),
        missing_data: plan.missing,
        description: Some(plan.description),
        files,
    }))
}

fn plan_file(
    file: &SnapshotFile,
    live: Option<&CollectionDescription>,
) -> Result<UploadPlan, Refusal> {
    match file.scope {
        SnapshotScope::Collection(priority) => {
            let held = file.shards.keys().copied().collect();
            plan_collection(&file.description, &held, priority, live)
        }
        SnapshotScope::Shard(shard) => {
            let live = live.ok_or_else(collection_is_gone)?;
            check_holds(live, &file.description).map_err(mismatch)?;
            if live.shard_keys.get(&shard) != file.description.shard_keys.get(&shard) {
                let why = format!("shard {shard} no longer belongs to the same shard key");
                return Err(Refusal::Conflict(why));
            }
            plan_shard(live, shard)
        }
    }
}

fn collection_is_gone() -> Refusal {
    let why = "it has only some of the shards, and the collection no longer exists";
    Refusal::NotFound(why.to_owned())
}

/// A record without its `file` has the priority in its `content`, and the rest in its backup.
fn file_of_earlier_release(
    upload: &QueuedUpload,
    stored: &ManifestCollection,
    live: Option<&CollectionDescription>,
) -> Result<Option<SnapshotFile>, Refusal> {
    if upload.existing == ExistingCollection::Required && live.is_none() {
        return Err(collection_is_gone());
    }
    let Some(mut description) = stored.description.clone() else {
        return Ok(None);
    };
    let words = upload.content.split_once("} ");
    let priority = match words.and_then(|(_, rest)| rest.split(' ').next()) {
        Some("Some(Replica)") => Some(Priority::Replica),
        Some("None") if stored.has_all_shards => None,
        _ => Some(Priority::Snapshot),
    };
    let shards = stored.files.iter().map(|file| file.shard);
    if priority.is_some() && !description.shard_keys.is_empty() {
        // The other keys may be those that the collection had then.
        let keys = &mut description.shard_keys;
        let own = BTreeSet::from_iter(shards.clone().filter_map(|id| keys.get(&id).cloned()));
        keys.retain(|_, key| own.contains(key));
        description.shard_count = keys.len().try_into().unwrap_or(u32::MAX);
    }
    Ok(Some(SnapshotFile {
        description,
        scope: SnapshotScope::Collection(priority),
        shards: shards.map(|shard| (shard, shard)).collect(),
    }))
}
