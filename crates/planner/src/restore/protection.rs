//! Decides how a manual restore protects clients: which names are closed, and when a collection may give up its name.
//!
//! Qdrant answers 503 for a closed name, so no write to it is acknowledged and lost, and no client creates an empty
//! collection in its place. Each new name is closed from the request until the job ends. A replaced collection is
//! closed just before its deletion, or before its undo backup if it gives up its name.

use std::collections::BTreeMap;

use super::job::CollectionDeletionRefusal;
use super::request::{Refusal, RestoreRequest};
use crate::cluster::liveness::Liveness;
use crate::cluster::view::ClusterView;
use crate::ids::TaskId;
use crate::names::CollectionName;
use crate::obstacle::Obstacle;
use crate::records::{JobCollectionState, NameTakeover, RestoreJob, RestoreJobState, UndoBackup};
use crate::release::NeedsPatches;

/// Checks that every member can close the names that the request needs closed.
///
/// # Errors
/// There is an `unpatched` member, through which clients could write to a collection that is still being restored.
pub fn check_names_can_close(
    request: &RestoreRequest,
    unpatched: Option<&TaskId>,
) -> Result<(), Refusal> {
    match unpatched {
        Some(task) if !request.put_back => Err(Refusal::Conflict(format!(
            "restoring a collection {}",
            NeedsPatches(task.clone())
        ))),
        _ => Ok(()),
    }
}

/// Returns a new job with its undo backup and its closed names.
///
/// # Errors
/// The request would delete a collection first, which cannot be backed up.
pub fn with_protections(
    mut job: RestoreJob,
    request: &RestoreRequest,
    are_backups_enabled: bool,
) -> Result<RestoreJob, Refusal> {
    let replaces = job.replaced_collections().next().is_some();
    job.undo_backup =
        (replaces && are_backups_enabled && !request.no_backup).then_some(UndoBackup::Pending);
    job.keeps_names = replaces && request.keeps_names();
    if job.keeps_names && !are_backups_enabled && !request.no_backup {
        let why = "--replace deletes the collection first, and it cannot be backed up because ENTRYPOINT_BACKUP_INTERVAL is off: add --alias or --no-backup";
        return Err(Refusal::Conflict(why.to_owned()));
    }
    // No client knows the name of a temporary collection, and the restore itself has to read it.
    if job.put_back.is_none() {
        for (name, target) in &job.collections {
            if !(job.keeps_names && target.replaces()) {
                job.closed.insert(name.clone());
                job.closed.extend(target.aliases.iter().cloned());
            }
        }
    }
    Ok(job)
}

/// Whether a collection that is to give up its name is still open to clients.
pub(super) fn has_names_to_close(job: &RestoreJob) -> bool {
    let mut replaced = job.replaced_collections();
    job.keeps_names && replaced.any(|old| !job.closed.contains(old))
}

/// Returns the job with the names and aliases of the replaced collections closed. It records those aliases, because
/// Qdrant deletes them with their collection. `aliases` maps each existing alias to its collection.
pub fn with_replaced_names_closed(
    job: &RestoreJob,
    aliases: &BTreeMap<CollectionName, CollectionName>,
) -> RestoreJob {
    let mut job = job.clone();
    for (name, target) in job.collections.iter_mut().filter(|(_, it)| it.replaces()) {
        let old = target.existing_name().clone();
        let of_old = aliases.iter().filter(|(it, to)| **to == old && *it != name);
        target.aliases = of_old.map(|(alias, _)| alias.clone()).collect();
        job.closed.extend(target.aliases.iter().cloned());
        job.closed.extend([name.clone(), old]);
    }
    job
}

/// Checks that a collection which gives up its name could be created again. Qdrant would place replicas on a peer that
/// does not respond, and the controller replaces only those of a dead one soon.
///
/// # Errors
/// The peer that is neither alive nor dead.
pub fn check_peers_respond(view: &ClusterView) -> Result<(), Obstacle> {
    let mut peers = view.peers.iter();
    match peers.find(|(_, it)| it.liveness != Liveness::Alive && !it.liveness.is_dead()) {
        Some((id, peer)) => Err(format!(
            "keeping the name needs every node to respond, and {} is {}",
            (peer.task.as_ref()).map_or(format!("peer {id}"), |task| format!("node {task}")),
            peer.liveness
        )
        .into()),
        None => Ok(()),
    }
}

/// Checks that a rollback may reopen a collection which an earlier leader was about to delete for its name. If that one
/// is frozen, its request still takes effect when it thaws, unless it is removed from Raft first.
///
/// # Errors
/// The peer that may still delete it.
pub fn may_reopen(view: &ClusterView, name: &CollectionName) -> Result<(), Obstacle> {
    match view.peers.iter().find(|(_, it)| it.liveness != Liveness::Alive) {
        Some((id, peer)) => Err(format!(
            "{name} stays closed until peer {id} responds or is removed, because it may still delete it; it is {}",
            peer.liveness
        )
        .into()),
        None => Ok(()),
    }
}

/// Checks that the job may delete the collection whose name the restored collection `name` gets, before that is
/// restored. `uuid` is that of the existing collection, freshly read.
///
/// # Errors
/// [`CollectionDeletionRefusal`].
pub fn may_delete_for_its_name(
    job: &RestoreJob,
    name: &CollectionName,
    uuid: &str,
) -> Result<(), CollectionDeletionRefusal> {
    let target = job.collections.get(name);
    let target = target.filter(|target| target.state == JobCollectionState::Restoring);
    let Some(target) = target.filter(|_| job.state == RestoreJobState::Running) else {
        return Err(CollectionDeletionRefusal::NotStartedByJob);
    };
    let NameTakeover::ReplaceExisting { uuid: requested } = &target.name_takeover else {
        return Err(CollectionDeletionRefusal::ReplaceNotRequested);
    };
    if !job.keeps_names || requested.is_empty() {
        return Err(CollectionDeletionRefusal::ReplaceNotRequested);
    }
    if has_names_to_close(job) {
        return Err(CollectionDeletionRefusal::OpenToClients);
    }
    if job.undo_backup == Some(UndoBackup::Pending) {
        return Err(CollectionDeletionRefusal::NotBackedUp);
    }
    match requested == uuid {
        true => Ok(()),
        false => Err(CollectionDeletionRefusal::UuidChanged),
    }
}
