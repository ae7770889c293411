//! Decisions of a restore from another cluster's store.
//!
//! Backup ids are timestamps, so two clusters often have the same ones. The id in a job with a
//! [`SourceStore`] therefore never refers to this cluster's backup.

use super::request::Refusal;
use crate::backup::folder::RecordRead;
use crate::ids::{StoreId, TaskId, Token};
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, Tombstone};
use crate::records::{RestoreJob, RestoreJobState, SourceStore};

/// Every task serves files to its own Qdrant and may become the leader, so all must support `--from`.
///
/// # Errors
/// One of the members is `outdated`.
pub fn ensure_supported(outdated: Option<&TaskId>) -> Result<(), Refusal> {
    outdated.map_or(Ok(()), |task| {
        Err(Refusal::Conflict(format!(
            "task {task} runs a version without --from; retry when the rolling update has finished"
        )))
    })
}

/// The source at `url`, whose `identity.json` names `cluster`. That may be this cluster's id, because a cluster
/// can start from a copy of another one's store.
///
/// # Errors
/// There is no store, or it is the one at `own_url`: retention would not know that a restore reads it.
pub fn source_store(
    url: &str,
    cluster: Option<StoreId>,
    own_url: &str,
) -> Result<SourceStore, Refusal> {
    if url == own_url {
        let why = "it is this cluster's own store; omit --from";
        return Err(Refusal::Invalid(why.to_owned()));
    }
    let why = "it is not a store (no identity.json); give the other cluster's ENTRYPOINT_STORE, and mount a \
               directory on every task";
    Ok(SourceStore {
        url: url.to_owned(),
        cluster: cluster.ok_or_else(|| Refusal::NotFound(why.to_owned()))?,
    })
}

/// The manifest of a backup in `source`, if that backup can still be restored.
///
/// # Errors
/// [`Refusal::Unread`] is worth a retry. Any other ends the job: nothing keeps the other cluster from pruning.
pub fn restorable_manifest(
    source: &SourceStore,
    backup: BackupId,
    manifest: RecordRead<BackupManifest>,
    tombstone: RecordRead<Tombstone>,
) -> Result<BackupManifest, Refusal> {
    match (manifest, tombstone) {
        (RecordRead::Absent, _) | (_, RecordRead::Good(_) | RecordRead::Refused(_)) => {
            Err(Refusal::NotFound(format!(
                "backup {backup} was deleted there; restore a newer one, or pin it in the other cluster first"
            )))
        }
        (RecordRead::Unread(why), _) | (_, RecordRead::Unread(why)) => Err(Refusal::Unread(why)),
        (RecordRead::Refused(why), _) => Err(Refusal::Conflict(format!(
            "{why}; choose another backup with --backup"
        ))),
        (RecordRead::Good(manifest), _) if manifest.source.cluster == source.cluster => {
            Ok(manifest)
        }
        (RecordRead::Good(manifest), _) => Err(Refusal::Conflict(format!(
            "backup {backup} belongs to cluster {}, not to {}; mount the same store on every task",
            manifest.source.cluster, source.cluster
        ))),
    }
}

/// The other store, while the job reads it. Naming and undoing must finish without it.
pub fn store_to_read(job: &RestoreJob) -> Option<&SourceStore> {
    let is_running = job.state == RestoreJobState::Running;
    job.source.as_ref().filter(|_| is_running)
}

/// The store from which a task may serve files of `backup` for the job `token`: only the one on record.
pub fn store_to_serve<'a>(
    job: &'a RestoreJob,
    token: &Token,
    backup: BackupId,
) -> Option<&'a SourceStore> {
    store_to_read(job).filter(|_| job.token == *token && job.backup == backup)
}

/// The backup of this cluster that retention must keep for the job.
pub fn own_backup_in_use(job: &RestoreJob) -> Option<BackupId> {
    (!job.is_over() && job.source.is_none()).then_some(job.backup)
}

/// Adds the store to the reason of a refusal.
pub fn located(url: &str, why: &str) -> String {
    format!("Cannot restore from {url}: {why}")
}
