//! Levels `l0` and `l1`: reads every file of a backup once and checks its hash, archive and
//! configuration.
//!
//! What looks wrong is read a second time before it is called so, and only while the backup is
//! still there: a store that is being mounted looks empty for a moment, and a backup that is being
//! deleted loses its files.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use planner::backup::verify::plan::VerifiableBackup;
use planner::records::backup::{
    BackupManifest, CheckedFile, CollectionEntry, VerificationLevel, VerificationRecord,
};
use planner::time::Utc;
use qdrant_api::{PayloadIndex, Recreation};

use super::throttle::ReadThrottle;
use crate::backup::check_files::{Finding, ListedFile};
use crate::backup::{BackupStore, FileError, now};

/// Allows for the clock of the task that recorded a failure, and for records having whole seconds.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// What one reading of a backup came to.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// What was looked at, by the level that was reached.
    pub checked: Vec<(VerificationLevel, CheckedFile)>,
    /// What could not be looked at, for people.
    pub unread: Vec<String>,
}

/// Reads all files of a backup; in the repository without the chunks that this task has read `within` so long.
pub(crate) async fn read(
    backup_store: &BackupStore,
    manifest: &BackupManifest,
    known: &VerifiableBackup,
    within: Duration,
    gate: &mut ReadThrottle,
) -> Reading {
    let mut reading = Reading::default();
    for there in &manifest.collections {
        let config = describes(there);
        for file in &there.files {
            let listed = ListedFile {
                backup: manifest.backup,
                collection: there,
                file,
            };
            let failed = known.last_failed_read(there.index, file.shard);
            match read_file(backup_store, listed, failed, within, gate).await {
                Err(why) => reading.unread.push(listed.about(&format!("{why:#}"))),
                Ok((level, wrong)) => {
                    // What this version does not understand speaks against no file.
                    let level = match (&config, &wrong) {
                        (Err(_), None) => VerificationLevel::L0,
                        _ => level,
                    };
                    let checked = CheckedFile {
                        index: there.index,
                        shard: file.shard,
                        wrong,
                    };
                    reading.checked.push((level, checked));
                }
            }
        }
        if let Err(why) = config {
            reading.unread.push(format!("{}: {why:#}", there.name));
        }
    }
    reading
}

/// `failed` is when it last failed a read, unless a good one has followed.
async fn read_file(
    backup_store: &BackupStore,
    listed: ListedFile<'_>,
    failed: Option<Utc>,
    within: Duration,
    gate: &mut ReadThrottle,
) -> Result<Finding> {
    let finding = judged(backup_store, listed, Some(within), gate).await?;
    let Some(failed) = failed.filter(|_| finding.1.is_none()) else {
        return Ok(finding);
    };
    // The corrupt chunk may be one that this task verified before the failure, in a pack that is no
    // longer doubted. Only what was read since shows a repair.
    let since = now().map_or(Duration::ZERO, |now| now.since(failed));
    let since = since.saturating_sub(CLOCK_SKEW).min(within);
    judged(backup_store, listed, Some(since), gate).await
}

/// Checks one file, and again when it looks wrong: all of it, or the chunks that this task has not
/// verified `within` so long. An error says nothing about the file.
pub(super) async fn judged(
    backup_store: &BackupStore,
    listed: ListedFile<'_>,
    within: Option<Duration>,
    gate: &mut ReadThrottle,
) -> Result<Finding> {
    let first = check(backup_store, listed, within, gate).await?;
    if first.1.is_none() {
        return Ok(first);
    }
    let second = check(backup_store, listed, within, gate).await?;
    ensure!(second == first, "two readings of it do not agree");
    // Only what is missing from a backup that still counts is missing from a backup.
    backup_store.expected_manifest(listed.backup).await?;
    ensure!(
        backup_store.deletion(listed.backup).await?.is_none(),
        "the backup is being deleted"
    );
    Ok(second)
}

async fn check(
    backup_store: &BackupStore,
    listed: ListedFile<'_>,
    within: Option<Duration>,
    gate: &mut ReadThrottle,
) -> Result<Finding, FileError> {
    match within {
        Some(within) => listed.check_new_chunks(backup_store, within, gate).await,
        None => listed.check(backup_store, gate).await,
    }
}

/// The collection could be made again from what is described of it.
///
/// # Errors
/// What this version does not understand; for people.
pub(crate) fn describes(there: &CollectionEntry) -> Result<Recreation> {
    let description = there.description.as_ref();
    let description = description.context("it is not described")?;
    for (field, index) in &description.indexes {
        let index: Result<PayloadIndex, _> = serde_json::from_value(index.clone());
        index.map_err(|why| anyhow!("index {field}: {why:#}"))?;
    }
    Ok(Recreation::of(&description.config)?)
}

/// The records of what was found, one for each level that has anything. `of` gives an empty one.
pub(crate) fn records(
    checked: Vec<(VerificationLevel, CheckedFile)>,
    of: impl Fn(VerificationLevel, Vec<CheckedFile>) -> VerificationRecord,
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
