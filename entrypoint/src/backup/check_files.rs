//! Reads the files of a backup again and checks their size, hash and archive. Changes nothing.

use std::time::Duration;

use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, CollectionEntry, FileEntry, VerificationLevel};

use super::archive::Verifier;
use super::verify::throttle::ReadThrottle;
use super::{BackupStore, FileError};
use crate::log::chain;
use crate::store::Sum;

/// How long a file is waited for while others are being read.
const WAIT: Duration = Duration::from_secs(600);
const MISSING: &str = "it is not there";

/// What one check of a backup came to.
#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct Checked {
    /// Files that are good.
    pub good: usize,
    /// Their bytes.
    pub bytes: u64,
    /// What is wrong, one line each.
    pub wrong: Vec<String>,
    /// What could not be looked at, one line each: it says nothing about the backup.
    pub unread: Vec<String>,
}

/// The level that the check of a file has reached, and what is wrong with the file there.
pub(super) type Finding = (VerificationLevel, Option<String>);

/// One file that a manifest lists.
#[derive(Clone, Copy)]
pub(super) struct ListedFile<'a> {
    pub(super) backup: BackupId,
    pub(super) collection: &'a CollectionEntry,
    pub(super) file: &'a FileEntry,
}

/// Checks all files that the manifest lists.
pub(crate) async fn check(backup_store: &BackupStore, manifest: &BackupManifest) -> Checked {
    let mut checked = Checked::default();
    for collection in &manifest.collections {
        for file in &collection.files {
            let listed = ListedFile {
                backup: manifest.backup,
                collection,
                file,
            };
            match listed.check(backup_store, &mut ReadThrottle::open()).await {
                Ok((_, None)) => {
                    checked.good += 1;
                    checked.bytes = checked.bytes.saturating_add(file.bytes);
                }
                Ok((_, Some(why))) => checked.wrong.push(listed.about(&why)),
                Err(error) => checked.unread.push(listed.about(&chain(&error))),
            }
        }
    }
    checked
}

impl ListedFile<'_> {
    /// A line that names the file.
    pub(super) fn about(&self, what: &str) -> String {
        let Self {
            collection, file, ..
        } = self;
        format!(
            "{} ({} shard {}): {what}",
            file.path, collection.name, file.shard
        )
    }

    /// Reads all of it, as fast as `throttle` allows. An error says nothing about the file.
    pub(super) async fn check(
        &self,
        backup_store: &BackupStore,
        throttle: &mut ReadThrottle,
    ) -> Result<Finding, FileError> {
        damage_is_a_finding(self.read(backup_store, throttle).await)
    }

    /// The same, but in the repository it skips the chunks that this task has verified `within` so long
    /// and that are not doubted since.
    pub(super) async fn check_new_chunks(
        &self,
        backup_store: &BackupStore,
        within: Duration,
        throttle: &mut ReadThrottle,
    ) -> Result<Finding, FileError> {
        match self.file.tree {
            None => self.check(backup_store, throttle).await,
            Some(_) => damage_is_a_finding(self.read_chunks(backup_store, within, throttle).await),
        }
    }

    async fn read(
        &self,
        backup_store: &BackupStore,
        throttle: &mut ReadThrottle,
    ) -> Result<Finding, FileError> {
        let file = self.file;
        let wrong = |why: String| Ok((VerificationLevel::L0, Some(why)));
        let opened = backup_store.open(self.backup, self.collection.index, file, WAIT);
        let Some(mut reader) = opened.await? else {
            return wrong(MISSING.to_owned());
        };
        let (mut verifier, mut sum) = (Verifier::new(), Sum::default());
        let mut archive = Ok(());
        while let Some(bytes) = reader.piece().await? {
            throttle.pass(bytes.len()).await;
            sum.add(&bytes);
            // Read to its end all the same: a wrong hash says more than where the archive is broken.
            archive = archive.and_then(|()| verifier.push(&bytes));
        }
        let is = sum.done();
        if is.size != file.bytes {
            return wrong(format!(
                "it has {} bytes, the manifest says {}",
                is.size, file.bytes
            ));
        }
        if !file.matches(is.size, is.sha256) {
            let listed = file.sha256.unwrap_or(is.sha256);
            return wrong(format!(
                "it hashes to {}, the manifest says {listed}",
                is.sha256
            ));
        }
        let refusal = archive.and_then(|()| verifier.finish()).err();
        let why =
            refusal.map(|refusal| format!("it is no complete shard snapshot: {}", chain(&refusal)));
        Ok((VerificationLevel::L1, why))
    }

    /// That the chunks are an archive was checked when they were written.
    async fn read_chunks(
        &self,
        backup_store: &BackupStore,
        within: Duration,
        throttle: &mut ReadThrottle,
    ) -> Result<Finding, FileError> {
        let opened = backup_store.open_unverified(
            self.backup,
            self.collection.index,
            self.file,
            WAIT,
            Some(within),
        );
        let Some(mut reader) = opened.await? else {
            return Ok((VerificationLevel::L0, Some(MISSING.to_owned())));
        };
        while let Some(bytes) = reader.piece().await? {
            throttle.pass(bytes.len()).await;
        }
        Ok((VerificationLevel::L1, None))
    }
}

fn damage_is_a_finding(read: Result<Finding, FileError>) -> Result<Finding, FileError> {
    match read {
        // It ends before the size that the store tells, or something of it is gone.
        Err(FileError::Store(error)) if error.is_damage() => {
            Ok((VerificationLevel::L0, Some(chain(&error))))
        }
        read => read,
    }
}
