//! Reads the records of one backup.

use std::time::Duration;

use anyhow::{Context, bail};
use planner::backup::folder::{BackupFolder, RecordRead};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::{
    BackupManifest, BackupPlan, Pin, ShardUploadOutcome, Tombstone, UploadResultRecord,
    VerificationRecord,
};

use super::BackupStore;
use crate::log::error_chain;

/// Converts a [`RecordRead`] into a `Result`. Invalid and unreadable records both become errors.
pub(crate) fn valid_record_or_absent<R>(read: RecordRead<R>) -> anyhow::Result<Option<R>> {
    match read {
        RecordRead::Valid(record) => Ok(Some(record)),
        RecordRead::Absent => Ok(None),
        RecordRead::Invalid(refusal) => bail!("{refusal}"),
        RecordRead::Unreadable(why) => bail!(why),
    }
}

impl BackupStore {
    pub(crate) async fn read_plan(&self, backup: BackupId) -> RecordRead<BackupPlan> {
        self.read_record(backup, BackupFolderEntry::Plan).await
    }

    pub(crate) async fn read_manifest(&self, backup: BackupId) -> RecordRead<BackupManifest> {
        self.read_record(backup, BackupFolderEntry::Manifest).await
    }

    pub(crate) async fn read_tombstone(&self, backup: BackupId) -> RecordRead<Tombstone> {
        self.read_record(backup, BackupFolderEntry::Tombstone).await
    }

    pub(crate) async fn read_pin(&self, backup: BackupId) -> RecordRead<Pin> {
        self.read_record(backup, BackupFolderEntry::Pin).await
    }

    /// Reads the manifest of a backup that is known to have finished. A missing manifest is reported as an error, not
    /// as a deletion, because a store that is being mounted appears empty.
    pub(crate) async fn require_manifest(
        &self,
        backup: BackupId,
    ) -> anyhow::Result<BackupManifest> {
        valid_record_or_absent(self.read_manifest(backup).await)?
            .with_context(|| format!("the manifest of backup {backup} was not found"))
    }

    /// Why the backup is being deleted, if it is. An invalid tombstone counts too, because a later version may have
    /// written it.
    pub(crate) async fn deletion_reason(&self, backup: BackupId) -> anyhow::Result<Option<String>> {
        match self.read_tombstone(backup).await {
            RecordRead::Invalid(refusal) => Ok(Some(refusal.to_string())),
            read => Ok(valid_record_or_absent(read)?.map(|tombstone| tombstone.why)),
        }
    }

    /// Reads all records of a backup, and reports read errors per record. The store does not record the backup's age or
    /// whether it is running or being restored; the catalog fills those in.
    pub async fn read_all_records(&self, backup: BackupId) -> BackupFolder {
        let mut records = BackupFolder {
            is_being_restored: false,
            state_unchanged_for: Duration::ZERO,
            id: backup,
            manifest: self.read_manifest(backup).await,
            plan: self.read_plan(backup).await,
            pinned: self.is_pinned(backup).await,
            verifications: self.all_verifications(backup).await,
            empty: Observed::Known(false),
            // Read the tombstone last: it overrides the other records, even if it was written while they were read.
            tombstone: self.read_tombstone(backup).await,
        };
        let absent = (&records.manifest, &records.plan, &records.tombstone);
        if let (RecordRead::Absent, RecordRead::Absent, RecordRead::Absent) = absent {
            records.empty = self.is_empty(backup).await;
        }
        records
    }

    async fn is_empty(&self, backup: BackupId) -> Observed<bool> {
        match self.list_backup_files_up_to(backup, 1).await {
            Ok(listing) => Observed::Known(
                listing.own_files.is_empty() && listing.unrecognized_paths.is_empty(),
            ),
            Err(error) => Observed::Unknown(error_chain(&error)),
        }
    }

    pub(super) async fn is_pinned(&self, backup: BackupId) -> bool {
        // Treat an unreadable pin as a pin, so that a read error never leads to a deletion.
        !matches!(self.read_pin(backup).await, RecordRead::Absent)
    }

    async fn all_verifications(&self, backup: BackupId) -> Observed<Vec<VerificationRecord>> {
        let entries = match self.verifications(backup).await {
            Ok(entries) => entries,
            Err(error) => return Observed::Unknown(error_chain(&error)),
        };
        let mut verifications = Vec::new();
        for entry in entries {
            match self.read_record(backup, entry).await {
                RecordRead::Valid(verification) => verifications.push(verification),
                // A record written by a newer version must not prevent an older version from restoring the backup.
                RecordRead::Invalid(refusal) => {
                    tracing::debug!("Ignoring an invalid verification record: {refusal}")
                }
                // The record was deleted after the listing, together with its backup.
                RecordRead::Absent => {}
                RecordRead::Unreadable(why) => return Observed::Unknown(why),
            }
        }
        Observed::Known(verifications)
    }

    /// Reads the part records that are not in `parts` yet and appends them; records never change. An invalid record
    /// counts as a failed upload. Returns the read errors. A record that does not exist yet is not an error.
    pub async fn read_new_upload_results(
        &self,
        plan: &BackupPlan,
        parts: &mut Vec<UploadResultRecord>,
    ) -> Vec<String> {
        // Collect first: holding this iterator across an await would make the future not `Send`.
        let mut planned = Vec::new();
        for collection in &plan.collections {
            for (shard, holder) in &collection.shard_sources {
                let is_same_shard = |part: &UploadResultRecord| {
                    part.collection_index == collection.directory_index && part.shard == *shard
                };
                if !parts.iter().any(is_same_shard) {
                    planned.push((collection, *shard, holder));
                }
            }
        }
        let mut unreadable = Vec::new();
        for (collection, shard, holder) in planned {
            let entry =
                BackupFolderEntry::UploadResult(collection.directory_index, shard, holder.peer);
            match self.read_record(plan.backup, entry).await {
                RecordRead::Valid(part) => parts.push(part),
                RecordRead::Absent => {}
                RecordRead::Invalid(refusal) => parts.push(UploadResultRecord {
                    format: plan.format,
                    backup: plan.backup,
                    generation: plan.provenance.generation.clone(),
                    collection_index: collection.directory_index,
                    collection: collection.name.clone(),
                    shard,
                    source_node: holder.clone(),
                    outcome: ShardUploadOutcome::Failed(refusal.to_string()),
                }),
                RecordRead::Unreadable(why) => unreadable.push(why),
            }
            if self.has_hung_call() {
                unreadable.push(
                    "the store is not responding, so the remaining shard upload records were not read"
                        .to_owned(),
                );
                break;
            }
        }
        unreadable
    }
}
