//! The state of each backup in the store. Retention and restore decisions are based on it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::deletions::{self, Deletions};
use crate::backup::findings::FileVerificationHistory;
use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::records::BackupKind;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{
    BackupManifest, BackupScope, BackupTrigger, ManifestCollection, RESTIC_BACKUP_RECORD_FORMAT,
    VerificationLevel, VerificationRecord,
};
use crate::release::is_older_version;
use crate::time::Utc;

/// A directory in `sets/` whose name is a valid backup ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogedBackup {
    /// The backup ID, which is also the directory name.
    pub id: BackupId,
    /// The state derived from the records in the backup's directory.
    pub state: BackupState,
    /// Whether a pin protects the backup from deletion.
    pub pinned: bool,
    /// Whether the backup has a valid tombstone, which marks it as being deleted.
    pub tombstoned: bool,
    pub is_being_restored: bool,
}

/// The state of a backup, derived from the records in its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupState {
    /// The backup is finished: it has a manifest.
    Finished(BackupContents),
    /// The backup has a plan or a tombstone written by this cluster, but no manifest.
    Unfinished {
        /// How long the backup has been unfinished, as observed on this task's clock.
        age: Duration,
    },
    EmptyDirectory,
    /// The directory belongs to another cluster, has no backup plan, or has an invalid record. Holds the reason.
    ForeignOrInvalid(String),
    /// The backup's directory could not be read. Holds the error message.
    Unreadable(String),
}

/// A summary of a finished backup's manifest and verification results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupContents {
    pub trigger: BackupTrigger,
    pub kind: BackupKind,
    /// Whether the backup covers all collections rather than a single one.
    pub covers_all_collections: bool,
    /// The cluster generation in which the backup was taken.
    pub generation: GenerationId,
    /// The Qdrant version that created the backup, if it may be newer than the version that would restore it.
    pub newer_qdrant_version: Option<String>,
    /// The status of each collection in the manifest.
    pub collections: BTreeMap<CollectionName, BackedUpCollection>,
    /// Collections known to have been deleted, each with the first backup taken after its deletion.
    pub deleted_collections: Deletions,
    /// The total size of the backup's files.
    pub bytes: u64,
    /// Whether the files are in the restic repository rather than in separate archives.
    pub is_in_restic_repository: bool,
    /// This need not be the time in its id: a requested backup can wait for minutes, and an upload begins earlier.
    pub started: Utc,
    pub ended: Utc,
}

/// The status of one collection within a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackedUpCollection {
    pub has_all_shards: bool,
    /// Whether one of the collection's files failed verification.
    pub failed_verification: bool,
    /// Whether one of the collection's files failed a test restore, with any Qdrant version. This is only displayed;
    /// decisions use `failed`.
    pub failed_any_test_restore: bool,
    /// The highest verification level that all files of the collection passed, with any Qdrant version.
    pub verified_level: Option<VerificationLevel>,
    /// Whether all files of the collection passed a test restore with the Qdrant version that would restore them.
    pub passed_test_restore: bool,
}

impl BackedUpCollection {
    /// Whether the collection is complete and has not failed verification.
    pub fn is_restorable(&self) -> bool {
        self.has_all_shards && !self.failed_verification
    }
}

impl BackupContents {
    /// How long it took.
    pub fn duration(&self) -> Duration {
        self.ended.since(self.started)
    }

    /// Summarizes a manifest and its verification records. `running` is the Qdrant version that a restore would use.
    pub fn from_manifest(
        manifest: &BackupManifest,
        verifications: &[VerificationRecord],
        running: &str,
    ) -> Self {
        let verifications: Vec<_> = verifications
            .iter()
            .filter(|p| p.backup == manifest.backup)
            .collect();
        let is_in_restic_repository = manifest.format == RESTIC_BACKUP_RECORD_FORMAT;
        let collection_status = |entry: &ManifestCollection| {
            let (mut failed_verification, mut failed_any_test_restore) = (false, false);
            for file in &entry.files {
                let findings = FileVerificationHistory::for_file(
                    verifications.iter().copied(),
                    entry.directory_index,
                    file.shard,
                );
                failed_verification |=
                    findings.is_unrestorable_by(is_in_restic_repository, running);
                failed_any_test_restore |= findings.has_failed_test_restore();
            }
            BackedUpCollection {
                has_all_shards: entry.has_all_shards,
                failed_verification,
                failed_any_test_restore,
                verified_level: verified_level(entry, &verifications),
                passed_test_restore: restored(entry, &verifications, running),
            }
        };
        let made_by = &manifest.provenance.qdrant_version;
        let entries = manifest.collections.iter();
        Self {
            trigger: manifest.trigger,
            kind: manifest.kind(),
            covers_all_collections: manifest.scope == BackupScope::AllCollections,
            generation: manifest.provenance.generation.clone(),
            newer_qdrant_version: match is_older_version(Some(running), Some(made_by)) {
                Some(false) => None,
                Some(true) | None => Some(made_by.clone()),
            },
            collections: entries
                .clone()
                .map(|e| (e.name.clone(), collection_status(e)))
                .collect(),
            deleted_collections: deletions::from_record(&manifest.deleted_collections),
            bytes: entries.flat_map(|e| &e.files).map(|f| f.bytes).sum(),
            is_in_restic_repository,
            started: manifest.started,
            ended: manifest.ended,
        }
    }

    /// Whether at least one collection in the backup has all its shards.
    pub fn has_complete_collection(&self) -> bool {
        self.collections
            .values()
            .any(|collection| collection.has_all_shards)
    }

    /// Whether the backup covers all collections, and each is complete and has not failed verification.
    pub fn is_complete(&self) -> bool {
        self.covers_all_collections
            && self
                .collections
                .values()
                .all(BackedUpCollection::is_restorable)
    }

    /// The highest verification level that the whole backup passed.
    pub fn verified_level(&self) -> Option<VerificationLevel> {
        let least = self
            .collections
            .values()
            .map(|collection| collection.verified_level)
            .min()?;
        least.filter(|_| self.is_complete())
    }

    /// Whether this is a scheduled or final backup. Retention never deletes manual backups.
    pub(crate) fn is_automatic(&self) -> bool {
        self.trigger != BackupTrigger::Manual
    }
}

fn verified_level(
    entry: &ManifestCollection,
    verifications: &[&VerificationRecord],
) -> Option<VerificationLevel> {
    let levels = VerificationLevel::ALL.into_iter().rev();
    let mut passed = levels.filter(|level| {
        entry.files.iter().all(|file| {
            verifications
                .iter()
                .filter(|p| p.level >= *level)
                .any(|verification| {
                    let mut checked = verification.checked_files.iter();
                    checked.any(|c| {
                        c.collection_index == entry.directory_index
                            && c.shard == file.shard
                            && c.corruption.is_none()
                    })
                })
        })
    });
    // A collection without files passes every level trivially, so also require it to be complete.
    passed.next().filter(|_| entry.has_all_shards)
}

fn restored(
    entry: &ManifestCollection,
    verifications: &[&VerificationRecord],
    running: &str,
) -> bool {
    let tests = || {
        let tests = verifications.iter();
        tests.filter(|verification| {
            verification.level == VerificationLevel::L2 && verification.qdrant_version == running
        })
    };
    entry.files.iter().all(|file| {
        let mut checked = tests().flat_map(|verification| &verification.checked_files);
        checked.any(|c| {
            c.collection_index == entry.directory_index
                && c.shard == file.shard
                && c.corruption.is_none()
        })
    })
}

impl CatalogedBackup {
    /// The second in which it ended, if it has contents.
    pub fn ended(&self) -> Option<Utc> {
        Some(self.contents()?.ended)
    }

    /// The contents of the backup, if it belongs to this cluster and has a manifest and no tombstone.
    pub fn contents(&self) -> Option<&BackupContents> {
        match &self.state {
            BackupState::Finished(contents) if !self.tombstoned => Some(contents),
            _ => None,
        }
    }
}

/// The newest finished backup that covers all collections.
pub fn newest_full_backup(backups: &[CatalogedBackup]) -> Option<(BackupId, &BackupContents)> {
    let made = backups
        .iter()
        .filter_map(|backup| Some((backup.id, backup.contents()?)));
    made.filter(|(_, contents)| contents.covers_all_collections)
        .max_by_key(|(id, _)| *id)
}

/// The collections that are in earlier backups but missing from the newest full backup, with no recorded deletion. No
/// newer backup is chosen automatically until an operator restores them or accepts their loss.
pub fn unexpectedly_missing_collections(backups: &[CatalogedBackup]) -> BTreeSet<CollectionName> {
    let newest = newest_full_backup(backups);
    newest.map_or_else(BTreeSet::new, |(id, contents)| {
        unexplained_missing(backups, id, contents)
    })
}

/// The collections that are in earlier backups but missing from backup `id`, with no recorded deletion.
pub(crate) fn unexplained_missing(
    backups: &[CatalogedBackup],
    id: BackupId,
    contents: &BackupContents,
) -> BTreeSet<CollectionName> {
    let earlier = backups.iter().filter(|backup| backup.id < id);
    let earlier = earlier
        .filter_map(CatalogedBackup::contents)
        .filter(|listed| listed.covers_all_collections);
    let had = earlier.flat_map(|listed| listed.collections.keys());
    had.filter(|name| !contents.collections.contains_key(*name))
        .filter(|name| !contents.deleted_collections.contains_key(*name))
        .cloned()
        .collect()
}
