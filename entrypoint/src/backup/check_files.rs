//! Reads the files of a backup and checks their size, hash and archive structure. Read-only.

use std::time::Duration;

use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, ManifestCollection, ManifestSnapshotEntry, VerificationLevel,
};

use super::throttle::ReadThrottle;
use super::{BackupStore, FileError};
use crate::log::error_chain;
use crate::store::StreamDigest;
use archive::Verifier;

/// How long to wait for a free reader thread while other backup files are being read.
const WAIT: Duration = Duration::from_secs(600);
const MISSING: &str = "the file is missing";

/// The result of checking all files of a backup.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct FileCheckSummary {
    #[serde(rename = "good")]
    pub intact_count: usize,
    #[serde(rename = "bytes")]
    pub intact_bytes: u64,
    /// One message for each corrupt or missing file.
    #[serde(rename = "wrong")]
    pub corrupt: Vec<String>,
    /// One message for each file that could not be checked. This does not mean that the file is corrupt.
    #[serde(rename = "unread")]
    pub unreadable: Vec<String>,
}

/// The verification level that a file check reached, and the defect found at that level, if any.
pub(crate) type FileCheckOutcome = (VerificationLevel, Option<String>);

/// One shard file that a backup's manifest lists.
#[derive(Clone, Copy)]
pub(crate) struct ManifestShardFile<'a> {
    pub(crate) backup: BackupId,
    pub(crate) collection: &'a ManifestCollection,
    pub(crate) file: &'a ManifestSnapshotEntry,
}

/// Checks all files that the manifest lists.
pub(crate) async fn check(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
) -> FileCheckSummary {
    check_throttled(backup_store, manifest, &mut ReadThrottle::unlimited()).await
}

/// Like [`check`], but passes every read through `throttle`.
pub(crate) async fn check_throttled(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    throttle: &mut ReadThrottle,
) -> FileCheckSummary {
    let mut checked = FileCheckSummary::default();
    for collection in &manifest.collections {
        for file in &collection.files {
            let listed = ManifestShardFile {
                backup: manifest.backup,
                collection,
                file,
            };
            match listed.check(backup_store, throttle).await {
                Ok((_, None)) => {
                    checked.intact_count += 1;
                    checked.intact_bytes = checked.intact_bytes.saturating_add(file.bytes);
                }
                Ok((_, Some(why))) => checked.corrupt.push(listed.prefix_message(&why)),
                Err(error) => checked
                    .unreadable
                    .push(listed.prefix_message(&error_chain(&error))),
            }
        }
    }
    checked
}

impl ManifestShardFile<'_> {
    /// Prefixes a message with the file's path, collection and shard.
    pub(crate) fn prefix_message(&self, what: &str) -> String {
        let Self {
            collection, file, ..
        } = self;
        format!(
            "{} ({} shard {}): {what}",
            file.path, collection.name, file.shard
        )
    }

    /// Reads and checks the whole file, as fast as `throttle` allows. An error does not mean that the file is corrupt.
    pub(crate) async fn check(
        &self,
        backup_store: &BackupStore,
        throttle: &mut ReadThrottle,
    ) -> Result<FileCheckOutcome, FileError> {
        damage_is_a_finding(self.read(backup_store, throttle).await)
    }

    /// Like [`Self::check`], but skips repository chunks that this task verified no more than `within` ago, unless
    /// their pack has since been reported as missing or corrupt.
    pub(crate) async fn check_unverified_chunks(
        &self,
        backup_store: &BackupStore,
        within: Duration,
        throttle: &mut ReadThrottle,
    ) -> Result<FileCheckOutcome, FileError> {
        match self.file.restic_tree_id {
            None => self.check(backup_store, throttle).await,
            Some(_) => damage_is_a_finding(self.read_chunks(backup_store, within, throttle).await),
        }
    }

    async fn read(
        &self,
        backup_store: &BackupStore,
        throttle: &mut ReadThrottle,
    ) -> Result<FileCheckOutcome, FileError> {
        let file = self.file;
        let wrong = |why: String| Ok((VerificationLevel::L0, Some(why)));
        let opened =
            backup_store.open_shard_file(self.backup, self.collection.directory_index, file, WAIT);
        let Some(mut reader) = opened.await? else {
            return wrong(MISSING.to_owned());
        };
        // A file in the repository has no hash of its own, because each of its chunks has one.
        let mut sum = file.sha256.map(|listed| (listed, StreamDigest::default()));
        let (mut verifier, mut archive, mut size) = (Verifier::new(), Ok(()), 0);
        while let Some(bytes) = reader.next_bytes().await? {
            throttle.acquire(bytes.len()).await;
            size += bytes.len() as u64;
            sum.iter_mut().for_each(|(_, sum)| sum.add(&bytes));
            // Keep reading after an archive error: a hash mismatch is the more informative result.
            archive = archive.and_then(|()| verifier.push(&bytes));
        }
        if size != file.bytes {
            return wrong(format!(
                "size mismatch: the file has {size} bytes, but the manifest lists {}",
                file.bytes
            ));
        }
        if let Some((listed, actual)) = sum.map(|(listed, sum)| (listed, sum.finish().sha256))
            && actual != listed
        {
            return wrong(format!(
                "SHA-256 mismatch: the file has {actual}, but the manifest lists {listed}"
            ));
        }
        let refusal = archive.and_then(|()| verifier.finish()).err();
        let why = refusal
            .map(|refusal| format!("not a complete shard snapshot: {}", error_chain(&refusal)));
        Ok((VerificationLevel::L1, why))
    }

    /// Checks only the chunk hashes. The archive structure was validated when the chunks were written.
    async fn read_chunks(
        &self,
        backup_store: &BackupStore,
        within: Duration,
        throttle: &mut ReadThrottle,
    ) -> Result<FileCheckOutcome, FileError> {
        let opened = backup_store.open_skipping_verified_chunks(
            self.backup,
            self.collection.directory_index,
            self.file,
            WAIT,
            Some(within),
        );
        let Some(mut reader) = opened.await? else {
            return Ok((VerificationLevel::L0, Some(MISSING.to_owned())));
        };
        while let Some(bytes) = reader.next_bytes().await? {
            throttle.acquire(bytes.len()).await;
        }
        Ok((VerificationLevel::L1, None))
    }
}

fn damage_is_a_finding(
    read: Result<FileCheckOutcome, FileError>,
) -> Result<FileCheckOutcome, FileError> {
    match read {
        // The file is shorter than the store reports, or part of its data is missing or corrupt.
        Err(FileError::Store(error)) if error.is_corruption() => {
            Ok((VerificationLevel::L0, Some(error_chain(&error))))
        }
        read => read,
    }
}
