//! Reads the records of one backup.

use std::time::Duration;

use anyhow::{Context, bail};
use planner::backup::folder::{BackupFolder, RecordRead};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{
    BackupManifest, BackupPlan, PartOutcome, PartRecord, Pin, Tombstone, VerificationRecord,
};

use super::BackupStore;
use crate::log::error_chain;

/// Converts a [`RecordRead`] into a `Result`. Invalid and unreadable records both become errors.
pub(crate) fn required<R>(read: RecordRead<R>) -> anyhow::Result<Option<R>> {
    match read {
        RecordRead::Valid(record) => Ok(Some(record)),
        RecordRead::Absent => Ok(None),
        RecordRead::Invalid(refusal) => bail!("{refusal}"),
        RecordRead::Unreadable(why) => bail!(why),
    }
}

impl BackupStore {
    pub(crate) async fn plan(&self, backup: BackupId) -> RecordRead<BackupPlan> {
        self.read(backup, BackupEntry::Plan).await
    }

    pub(crate) async fn manifest(&self, backup: BackupId) -> RecordRead<BackupManifest> {
        self.read(backup, BackupEntry::Manifest).await
    }

    pub(crate) async fn tombstone(&self, backup: BackupId) -> RecordRead<Tombstone> {
        self.read(backup, BackupEntry::Tombstone).await
    }

    pub(crate) async fn pin(&self, backup: BackupId) -> RecordRead<Pin> {
        self.read(backup, BackupEntry::Pin).await
    }

    /// Reads the manifest of a backup that is known to have finished. A missing manifest is reported as an error, not
    /// as a deletion, because a store that is being mounted appears empty.
    pub(crate) async fn expected_manifest(
        &self,
        backup: BackupId,
    ) -> anyhow::Result<BackupManifest> {
        required(self.manifest(backup).await)?
            .with_context(|| format!("the manifest of backup {backup} was not found"))
    }

    /// Why the backup is being deleted, if it is. An invalid tombstone counts too, because a later version may have
    /// written it.
    pub(crate) async fn deletion(&self, backup: BackupId) -> anyhow::Result<Option<String>> {
        match self.tombstone(backup).await {
            RecordRead::Invalid(refusal) => Ok(Some(refusal.to_string())),
            read => Ok(required(read)?.map(|tombstone| tombstone.why)),
        }
    }

    /// Reads all records of a backup, and reports read errors per record. The store does not record the backup's age or
    /// whether it is running or being restored; the catalog fills those in.
    pub async fn folder(&self, backup: BackupId) -> BackupFolder {
        let mut records = BackupFolder {
            restoring: false,
            age: Duration::ZERO,
            id: backup,
            manifest: self.manifest(backup).await,
            plan: self.plan(backup).await,
            pinned: self.is_pinned(backup).await,
            verifications: self.all_verifications(backup).await,
            empty: Observed::Known(false),
            // Read the tombstone last: it overrides the other records, even if it was written while they were read.
            tombstone: self.tombstone(backup).await,
        };
        let absent = (&records.manifest, &records.plan, &records.tombstone);
        if let (RecordRead::Absent, RecordRead::Absent, RecordRead::Absent) = absent {
            records.empty = self.is_empty(backup).await;
        }
        records
    }

    async fn is_empty(&self, backup: BackupId) -> Observed<bool> {
        match self.entries_up_to(backup, 1).await {
            Ok(listing) => {
                Observed::Known(listing.own_files.is_empty() && listing.foreign.is_empty())
            }
            Err(error) => Observed::Unknown(error_chain(&error)),
        }
    }

    pub(super) async fn is_pinned(&self, backup: BackupId) -> bool {
        // Treat an unreadable pin as a pin, so that a read error never leads to a deletion.
        !matches!(self.pin(backup).await, RecordRead::Absent)
    }

    async fn all_verifications(&self, backup: BackupId) -> Observed<Vec<VerificationRecord>> {
        let entries = match self.verifications(backup).await {
            Ok(entries) => entries,
            Err(error) => return Observed::Unknown(error_chain(&error)),
        };
        let mut verifications = Vec::new();
        for entry in entries {
            match self.read(backup, entry).await {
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
    pub async fn parts(&self, plan: &BackupPlan, parts: &mut Vec<PartRecord>) -> Vec<String> {
        // Collect first: holding this iterator across an await would make the future not `Send`.
        let mut planned = Vec::new();
        for collection in &plan.collections {
            for (shard, holder) in &collection.shards {
                let is_same_shard =
                    |part: &PartRecord| part.index == collection.index && part.shard == *shard;
                if !parts.iter().any(is_same_shard) {
                    planned.push((collection, *shard, holder));
                }
            }
        }
        let mut unreadable = Vec::new();
        for (collection, shard, holder) in planned {
            let entry = BackupEntry::UploadResult(collection.index, shard, holder.peer);
            match self.read(plan.backup, entry).await {
                RecordRead::Valid(part) => parts.push(part),
                RecordRead::Absent => {}
                RecordRead::Invalid(refusal) => parts.push(PartRecord {
                    format: plan.format,
                    backup: plan.backup,
                    generation: plan.source.generation.clone(),
                    index: collection.index,
                    collection: collection.name.clone(),
                    shard,
                    holder: holder.clone(),
                    outcome: PartOutcome::Failed(refusal.to_string()),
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
