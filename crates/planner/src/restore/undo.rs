//! Decides on the undo backup: a manual backup of the collections that a restore is about to delete.

use std::collections::BTreeMap;

use super::disaster_recovery::lost_collections_among;
use crate::backup::request::BackupRequest;
use crate::cluster::view::ClusterView;
use crate::ids::Token;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::RestoreJob;
use crate::records::backup::{BackupManifest, BackupScope, Requester};
use crate::time::Utc;

/// How many backups may fail before the restore does. One fails whenever a source task dies.
pub const MAX_ATTEMPTS: u32 = 3;

/// The replaced collections that the undo backup must have. One that has lost a shard cannot be backed up, and is the
/// very reason for its restore.
///
/// # Errors
/// The state of a collection is unknown, or a shard is only on tasks that are silent but may come back.
pub fn collections_to_back_up(
    mut view: ClusterView,
    job: &RestoreJob,
) -> Result<Vec<CollectionName>, Obstacle> {
    view.treat_unloaded_as_inactive();
    let replaced = job.replaced_collections().map(|name| (name, None));
    let broken = lost_collections_among(&view, &BTreeMap::new(), replaced)?;
    let may_come_back = |name: &&CollectionName| {
        view.collection(name).is_some_and(|collection| {
            collection.shards.values().all(|shard| {
                shard.replicas.iter().any(|(peer, replica)| {
                    replica.is_active() && view.liveness(*peer).is_some_and(|it| !it.is_dead())
                })
            })
        })
    };
    if let Some(name) = broken.iter().find(may_come_back) {
        return Err(format!(
            "{name} cannot be backed up while the nodes with one of its shards do not answer; --no-backup skips that"
        )
        .into());
    }
    let replaced = job.replaced_collections();
    let intact = replaced.filter(|name| !broken.contains(name));
    Ok(intact.cloned().collect())
}

/// Whether `token` is that of one of the job's attempts, also of those ahead.
pub fn is_request_of(job: &RestoreJob, token: &Token) -> bool {
    let requesters = (1..=MAX_ATTEMPTS).flat_map(|attempt| {
        [
            Requester::of_undo_backup(job, attempt),
            Requester::ahead_of_undo_backup(job, attempt),
        ]
    });
    requesters.map(|it| it.request_token).any(|it| it == *token)
}

/// The request for one attempt.
pub fn backup_request(
    job: &RestoreJob,
    names: &[CollectionName],
    requester: Requester,
    now: Utc,
) -> BackupRequest {
    BackupRequest {
        requester,
        scope: match names {
            [name] => BackupScope::OneCollection(name.clone()),
            _ => BackupScope::AllCollections,
        },
        // The backup is looked for among those since the job's request, whichever clock is ahead.
        requested_at: now.max(job.requested_at),
    }
}

/// Checks that all of `names` can be restored from this backup.
///
/// # Errors
/// The first collection that is missing or incomplete.
pub fn check_backup(manifest: &BackupManifest, names: &[CollectionName]) -> Result<(), Obstacle> {
    let is_complete = |name: &CollectionName| {
        let mut entries = manifest.collections.iter();
        entries.any(|entry| entry.name == *name && entry.has_all_shards)
    };
    match names.iter().find(|name| !is_complete(name)) {
        Some(name) => Err(format!("{name} is incomplete in backup {}", manifest.backup).into()),
        None => Ok(()),
    }
}
