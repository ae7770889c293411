//! Decides how to restore from another cluster's store.
//!
//! Backup ids are timestamps, so two clusters often have the same ones. The backup id in a restore job with a
//! [`SourceStore`] therefore never refers to one of this cluster's backups.

use super::request::Refusal;
use crate::backup::folder::RecordRead;
use crate::ids::{StoreId, Token};
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, Tombstone};
use crate::records::{RestoreJob, RestoreJobState, SourceStore};

/// Validates the store at `url` as a restore source. `cluster` is the id in its `identity.json`. It may equal this
/// cluster's id, because a cluster can start from a copy of another cluster's store.
///
/// # Errors
/// There is no store at `url`, or it is this cluster's own: retention would not know that a restore is reading it.
pub fn validate_source_store(
    url: &str,
    cluster: Option<StoreId>,
    own_url: &str,
) -> Result<SourceStore, Refusal> {
    if url == own_url {
        let why = "it is this cluster's own store; omit --from";
        return Err(Refusal::Invalid(why.to_owned()));
    }
    let why = "it is not a backup store (identity.json is missing); pass the other cluster's ENTRYPOINT_STORE to \
               --from, and if that is a directory, mount it on every task";
    Ok(SourceStore {
        url: url.to_owned(),
        store_id: cluster.ok_or_else(|| Refusal::NotFound(why.to_owned()))?,
    })
}

/// The manifest of a backup in `source`, if that backup can still be restored.
///
/// # Errors
/// [`Refusal::StateUnreadable`] can be retried. Any other error ends the job: the other cluster may prune its backups.
pub fn restorable_manifest(
    source: &SourceStore,
    backup: BackupId,
    manifest: RecordRead<BackupManifest>,
    tombstone: RecordRead<Tombstone>,
) -> Result<BackupManifest, Refusal> {
    match (manifest, tombstone) {
        (RecordRead::Absent, _) | (_, RecordRead::Valid(_) | RecordRead::Invalid(_)) => {
            Err(Refusal::NotFound(format!(
                "backup {backup} was deleted from that store; restore a newer one, or pin it in the other cluster first"
            )))
        }
        (RecordRead::Unreadable(why), _) | (_, RecordRead::Unreadable(why)) => {
            Err(Refusal::StateUnreadable(why))
        }
        (RecordRead::Invalid(why), _) => Err(Refusal::Conflict(format!(
            "{why}; choose another backup with --backup"
        ))),
        (RecordRead::Valid(manifest), _) if manifest.provenance.store_id == source.store_id => {
            Ok(manifest)
        }
        (RecordRead::Valid(manifest), _) => Err(Refusal::Conflict(format!(
            "backup {backup} belongs to cluster {}, not to {}; mount the same store on every task",
            manifest.provenance.store_id, source.store_id
        ))),
    }
}

/// The other cluster's store, while the restore job still reads it. Alias assignment and rollback do not need it.
pub fn source_store_in_use(job: &RestoreJob) -> Option<&SourceStore> {
    let is_running = job.state == RestoreJobState::Running;
    job.source_store.as_ref().filter(|_| is_running)
}

/// The other cluster's store from which a task may serve files, if `token` and `backup` match the recorded restore job.
pub fn store_to_serve_files_from<'a>(
    job: &'a RestoreJob,
    token: &Token,
    backup: BackupId,
) -> Option<&'a SourceStore> {
    source_store_in_use(job).filter(|_| job.token == *token && job.backup == backup)
}

/// The backup of this cluster that retention must keep for the job.
pub fn own_backup_in_use(job: &RestoreJob) -> Option<BackupId> {
    (!job.has_ended() && job.source_store.is_none()).then_some(job.backup)
}

/// Prefixes the error message `why` with the URL of the source store.
pub fn prefix_error_with_store_url(url: &str, why: &str) -> String {
    format!("Cannot restore from {url}: {why}")
}
