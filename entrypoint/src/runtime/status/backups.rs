//! Backup summaries for the calendar on the status page.

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupTrigger, VerificationLevel};
use serde::{Deserialize, Serialize};

/// Byte totals over all shards that this process has backed up.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupBytes {
    pub read_from_qdrant: u64,
    pub added_to_repository: u64,
}

/// The summary of one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Backup {
    #[schema(value_type = String)]
    pub id: BackupId,
    #[serde(rename = "at")]
    pub started_at_unix_secs: u64,
    /// Whether every collection was backed up completely; `None` if that is unknown.
    pub complete: Option<bool>,
    #[serde(default)]
    #[serde(rename = "missing")]
    pub incomplete_collections: Option<usize>,
    /// The total size of the backup's files.
    #[serde(default)]
    pub bytes: Option<u64>,
    #[serde(default)]
    #[serde(rename = "seconds")]
    pub duration_seconds: Option<u64>,
    /// What triggered the backup.
    #[schema(value_type = Option<String>)]
    pub origin: Option<BackupTrigger>,
    /// The verification level that all of the backup's files have passed.
    #[serde(rename = "verified")]
    #[schema(value_type = Option<String>)]
    pub verified_level: Option<VerificationLevel>,
    /// At least one file failed verification.
    #[serde(rename = "bad")]
    pub is_corrupt: bool,
    /// The backup is pinned, which exempts it from retention.
    pub pinned: bool,
    #[serde(rename = "going")]
    pub is_being_deleted: bool,
    /// Set for an undo backup, an upload, and a fold of the write log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
}

/// Summarizes `backups`, keeping their order.
pub(crate) fn summary(backups: &[CatalogedBackup]) -> Vec<Backup> {
    let backup = |backup: &CatalogedBackup| {
        let contents = match &backup.state {
            BackupState::Finished(contents) => Some(contents),
            _ => None,
        };
        Backup {
            id: backup.id,
            started_at_unix_secs: backup.id.time().unix_seconds(),
            complete: contents.map(|contents| contents.is_complete()),
            incomplete_collections: contents.map(|contents| {
                let all = contents.collections.values();
                all.filter(|standing| !standing.is_restorable()).count()
            }),
            bytes: contents.map(|contents| contents.bytes),
            duration_seconds: contents.map(|contents| contents.duration().as_secs()),
            origin: contents.map(|contents| contents.trigger),
            verified_level: contents.and_then(|contents| contents.verified_level()),
            is_corrupt: contents.is_some_and(|contents| {
                contents.collections.values().any(|c| c.failed_verification)
            }),
            pinned: backup.pinned,
            is_being_deleted: backup.tombstoned,
            label: contents.and_then(|it| it.kind.label()).map(str::to_owned),
        }
    };
    backups.iter().map(backup).collect()
}
