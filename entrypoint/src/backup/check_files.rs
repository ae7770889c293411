//! Reads every file of a backup again and checks its size, hash and archive. Changes nothing.

use std::time::Duration;

use planner::records::backup::{BackupManifest, CollectionEntry, FileEntry};

use super::verify::throttle::ReadThrottle;
use super::{BackupStore, FileError};
use crate::backup::archive::{Refusal, Verifier};
use crate::log::chain;
use crate::store::{Stored, Sum};

/// How long a file is waited for while others are being read.
pub(super) const WAIT: Duration = Duration::from_secs(600);

/// What one check of a backup came to.
#[derive(Debug, Default, serde::Serialize)]
pub struct Checked {
    /// Files that are good.
    pub good: usize,
    /// Their bytes.
    pub bytes: u64,
    /// What is wrong, one line each.
    pub wrong: Vec<String>,
    /// What could not be looked at, one line each: it says nothing about the backup.
    pub unread: Vec<String>,
}

/// How a file is not what it should be.
#[derive(Debug, thiserror::Error)]
pub(super) enum Bad {
    /// It could not be read, or not to its end.
    #[error(transparent)]
    File(#[from] FileError),
    /// Its bytes are those of the manifest.
    #[error("it is no complete shard snapshot")]
    Refused(#[from] Refusal),
}

impl Bad {
    /// Whether the file itself is bad. Otherwise it could not be looked at.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Refused(_) => true,
            Self::File(FileError::Store(error)) => error.is_damage(),
            Self::File(_) => false,
        }
    }
}

/// Checks all files that the manifest names.
pub async fn check(backup_store: &BackupStore, manifest: &BackupManifest) -> Checked {
    let mut checked = Checked::default();
    for there in &manifest.collections {
        for file in &there.files {
            let at = format!("{} ({} shard {})", file.path, there.name, file.shard);
            match one(
                backup_store,
                manifest,
                there,
                file,
                &mut ReadThrottle::open(),
            )
            .await
            {
                Ok(Some(stored)) if !file.matches(stored.size, stored.sha256) => {
                    let Stored { size, sha256 } = stored;
                    checked.wrong.push(format!(
                        "{at} has {size} bytes ({sha256}), the manifest says {} ({})",
                        file.bytes,
                        file.sha256.unwrap_or(sha256)
                    ));
                }
                Ok(Some(stored)) => {
                    checked.good += 1;
                    checked.bytes = checked.bytes.saturating_add(stored.size);
                }
                Ok(None) => checked.wrong.push(format!("{at} is not there")),
                Err(bad) if bad.is_damage() => checked.wrong.push(format!("{at}: {}", chain(&bad))),
                Err(bad) => checked.unread.push(format!("{at}: {}", chain(&bad))),
            }
        }
    }
    checked
}

/// Reads one file, as fast as `gate` lets it. Gives its size and hash; `None` when it is not there.
pub(super) async fn one(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    there: &CollectionEntry,
    file: &FileEntry,
    gate: &mut ReadThrottle,
) -> Result<Option<Stored>, Bad> {
    let opened = backup_store.open(manifest.backup, there.index, file, WAIT);
    let Some(mut reader) = opened.await? else {
        return Ok(None);
    };
    let (mut verifier, mut sum) = (Verifier::new(), Sum::default());
    let mut refused = None;
    while let Some(bytes) = reader.piece().await? {
        gate.pass(bytes.len()).await;
        sum.add(&bytes);
        // Read to its end all the same: a wrong hash says more than where the archive is broken.
        if refused.is_none() {
            refused = verifier.push(&bytes).err();
        }
    }
    let stored = sum.done();
    let same = file.matches(stored.size, stored.sha256);
    match refused {
        Some(refusal) if same => Err(refusal.into()),
        None if same => verifier.finish().map(|_| Some(stored)).map_err(Bad::from),
        _ => Ok(Some(stored)),
    }
}
