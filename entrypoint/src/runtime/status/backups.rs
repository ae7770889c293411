//! The backups in the repository, as the page's calendar needs them.

use planner::backup::catalog::{BackupState, KnownBackup};
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupOrigin, VerificationLevel};
use serde::{Deserialize, Serialize};

/// What all shards together have cost since this process began.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupBytes {
    /// Read from Qdrant.
    pub read: u64,
    /// Added to the repository.
    pub added: u64,
}

/// One backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Its name.
    pub id: BackupId,
    /// When it began, in seconds since 1970.
    pub at: u64,
    /// Every collection is complete in it; `None` when that is not known (yet).
    pub complete: Option<bool>,
    /// The collections that are not complete in it.
    #[serde(default)]
    pub missing: Option<usize>,
    /// The bytes of all its files.
    #[serde(default)]
    pub bytes: Option<u64>,
    /// How long it took.
    #[serde(default)]
    pub seconds: Option<u64>,
    /// Why it was made.
    pub origin: Option<BackupOrigin>,
    /// The level at which every file of it was found good.
    pub verified: Option<VerificationLevel>,
    /// A file of it was found bad.
    pub bad: bool,
    /// Somebody pinned it.
    pub pinned: bool,
    /// It is being deleted.
    pub going: bool,
}

/// All of them, in order.
pub(crate) fn summary(backups: &[KnownBackup]) -> Vec<Backup> {
    let backup = |backup: &KnownBackup| {
        let contents = match &backup.state {
            BackupState::Made(contents) => Some(contents),
            _ => None,
        };
        Backup {
            id: backup.id,
            at: backup.id.time().unix(),
            complete: contents.map(|contents| contents.is_complete()),
            missing: contents.map(|contents| {
                let all = contents.collections.values();
                all.filter(|standing| !standing.is_good()).count()
            }),
            bytes: contents.map(|contents| contents.bytes),
            seconds: contents.map(|contents| contents.seconds),
            origin: contents.map(|contents| contents.origin),
            verified: contents.and_then(|contents| contents.verified()),
            bad: contents.is_some_and(|contents| contents.collections.values().any(|c| c.failed)),
            pinned: backup.pinned,
            going: backup.tombstoned,
        }
    };
    backups.iter().map(backup).collect()
}
