//! Verification levels `l0` and `l1`: reads every file of a backup once, and checks its hash, its archive structure and
//! its collection's configuration.
//!
//! A file is reported as corrupt only if a second read agrees and the backup still exists. A store that is being
//! mounted briefly appears empty, and a backup that is being deleted loses its files.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use planner::records::backup::{
    BackupManifest, FileVerificationResult, ManifestCollection, VerificationLevel,
    VerificationRecord,
};
use planner::time::Utc;
use planner::verify::plan::VerifiableBackup;
use qdrant_api::{PayloadIndex, Recreation};

use crate::backup::check_files::{FileCheckOutcome, ManifestShardFile};
use crate::backup::throttle::ReadThrottle;
use crate::backup::{BackupStore, FileError};
use crate::clock::now_utc;

/// A safety margin for the timestamp of a failed verification, which comes from another task's clock and has a
/// resolution of one second.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// The result of reading all files of a backup.
#[derive(Debug, Default)]
pub(crate) struct BackupReadOutcome {
    /// The files that were checked, each with the level that its check reached.
    pub checked_files: Vec<(VerificationLevel, FileVerificationResult)>,
    /// One message for each file or collection that could not be checked.
    pub unreadable: Vec<String>,
}

/// Reads all files of a backup. Skips repository chunks that this task verified less than `within` ago.
pub(crate) async fn read_backup_files(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    known: &VerifiableBackup,
    within: Duration,
    throttle: &mut ReadThrottle,
) -> BackupReadOutcome {
    let mut reading = BackupReadOutcome::default();
    for collection in &manifest.collections {
        let config = collection_creation_request(collection);
        for file in &collection.files {
            let listed = ManifestShardFile {
                backup: manifest.backup,
                collection,
                file,
            };
            let failed = known.last_failed_read(collection.directory_index, file.shard);
            match read_file(backup_store, listed, failed, within, throttle).await {
                Err(why) => reading
                    .unreadable
                    .push(listed.prefix_message(&format!("{why:#}"))),
                Ok((level, corruption)) => {
                    // If this version cannot parse the collection's configuration, the file passes only level `l0`.
                    // That is not a failure.
                    let level = match (&config, &corruption) {
                        (Err(_), None) => VerificationLevel::L0,
                        _ => level,
                    };
                    let checked = FileVerificationResult {
                        collection_index: collection.directory_index,
                        shard: file.shard,
                        corruption,
                    };
                    reading.checked_files.push((level, checked));
                }
            }
        }
        if let Err(why) = config {
            reading
                .unreadable
                .push(format!("{}: {why:#}", collection.name));
        }
    }
    reading
}

/// Verifies one shard file. `failed` is when the file last failed verification, or `None` if it has passed since.
async fn read_file(
    backup_store: &BackupStore,
    listed: ManifestShardFile<'_>,
    failed: Option<Utc>,
    within: Duration,
    throttle: &mut ReadThrottle,
) -> Result<FileCheckOutcome> {
    let finding = check_and_confirm_failure(backup_store, listed, Some(within), throttle).await?;
    let Some(failed) = failed.filter(|_| finding.1.is_none()) else {
        return Ok(finding);
    };
    // The file failed verification earlier, and the read above may have skipped the corrupt chunk: this task may have
    // verified it before the failure, and its pack may no longer be marked as suspect. Only chunks read after the
    // failure prove that the file was repaired.
    let since = now_utc().map_or(Duration::ZERO, |now| now.since(failed));
    let since = since.saturating_sub(CLOCK_SKEW).min(within);
    check_and_confirm_failure(backup_store, listed, Some(since), throttle).await
}

/// Checks one file, and confirms a failure with a second read. If `within` is set, skips the chunks that this task has
/// verified within that period. An error does not mean that the file is corrupt.
pub(super) async fn check_and_confirm_failure(
    backup_store: &BackupStore,
    listed: ManifestShardFile<'_>,
    within: Option<Duration>,
    throttle: &mut ReadThrottle,
) -> Result<FileCheckOutcome> {
    let first = check(backup_store, listed, within, throttle).await?;
    if first.1.is_none() {
        return Ok(first);
    }
    let second = check(backup_store, listed, within, throttle).await?;
    ensure!(
        second == first,
        "two reads of the file gave different results"
    );
    // A missing file is a failure only if the backup still exists and is not being deleted.
    backup_store.require_manifest(listed.backup).await?;
    ensure!(
        backup_store.deletion_reason(listed.backup).await?.is_none(),
        "the backup is being deleted"
    );
    Ok(second)
}

async fn check(
    backup_store: &BackupStore,
    listed: ManifestShardFile<'_>,
    within: Option<Duration>,
    throttle: &mut ReadThrottle,
) -> Result<FileCheckOutcome, FileError> {
    match within {
        Some(within) => {
            listed
                .check_unverified_chunks(backup_store, within, throttle)
                .await
        }
        None => listed.check(backup_store, throttle).await,
    }
}

/// Derives the request that recreates a collection from its description in the backup.
///
/// # Errors
/// Fails if the description is missing or this version cannot parse it.
pub(crate) fn collection_creation_request(collection: &ManifestCollection) -> Result<Recreation> {
    let description = collection.description.as_ref();
    let description = description.context("the backup has no configuration for this collection")?;
    for (field, index) in &description.payload_indexes {
        let index: Result<PayloadIndex, _> = serde_json::from_value(index.clone());
        index.map_err(|why| anyhow!("index {field}: {why:#}"))?;
    }
    Ok(Recreation::of(&description.config)?)
}

/// Groups the results into one record per verification level. `of` builds a record from a level and its results.
pub(crate) fn records_per_level(
    checked: Vec<(VerificationLevel, FileVerificationResult)>,
    of: impl Fn(VerificationLevel, Vec<FileVerificationResult>) -> VerificationRecord,
) -> Vec<VerificationRecord> {
    let mut records = Vec::new();
    for level in VerificationLevel::ALL {
        let own = checked.iter().filter(|(at, _)| *at == level);
        let own: Vec<_> = own.map(|(_, checked)| checked.clone()).collect();
        if !own.is_empty() {
            records.push(of(level, own));
        }
    }
    records
}
