//! Backup summaries for the calendar on the status page.

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupOrigin, VerificationLevel};
use serde::{Deserialize, Serialize};

/// Byte totals over all shards that this process has backed up.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupBytes {
    /// The bytes read from Qdrant.
    pub read: u64,
    /// The bytes added to the restic repository.
    pub added: u64,
}

/// The summary of one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub id: BackupId,
    /// The start time as a Unix timestamp in seconds.
    pub at: u64,
    /// Whether every collection was backed up completely; `None` if that is unknown.
    pub complete: Option<bool>,
    /// The number of incomplete collections.
    #[serde(default)]
    pub missing: Option<usize>,
    /// The total size of the backup's files.
    #[serde(default)]
    pub bytes: Option<u64>,
    /// How long the backup took.
    #[serde(default)]
    pub seconds: Option<u64>,
    /// What triggered the backup.
    pub origin: Option<BackupOrigin>,
    /// The verification level that all of the backup's files have passed.
    pub verified: Option<VerificationLevel>,
    /// At least one file failed verification.
    #[serde(rename = "bad")]
    pub is_corrupt: bool,
    /// The backup is pinned, which exempts it from retention.
    pub pinned: bool,
    #[serde(rename = "going")]
    pub is_being_deleted: bool,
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
            at: backup.id.time().unix(),
            complete: contents.map(|contents| contents.is_complete()),
            missing: contents.map(|contents| {
                let all = contents.collections.values();
                all.filter(|standing| !standing.is_restorable()).count()
            }),
            bytes: contents.map(|contents| contents.bytes),
            seconds: contents.map(|contents| contents.duration_seconds),
            origin: contents.map(|contents| contents.origin),
            verified: contents.and_then(|contents| contents.verified_level()),
            is_corrupt: contents.is_some_and(|contents| {
                contents.collections.values().any(|c| c.failed_verification)
            }),
            pinned: backup.pinned,
            is_being_deleted: backup.tombstoned,
        }
    };
    backups.iter().map(backup).collect()
}
