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
use crate::log::chain;

/// For callers that treat an invalid record like an unreadable one.
pub(crate) fn required<R>(read: RecordRead<R>) -> anyhow::Result<Option<R>> {
    match read {
        RecordRead::Good(record) => Ok(Some(record)),
        RecordRead::Absent => Ok(None),
        RecordRead::Refused(refusal) => bail!("{refusal}"),
        RecordRead::Unread(why) => bail!(why),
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

    /// The manifest of a backup that had one. Its absence proves nothing: a store that is being mounted looks empty.
    pub(crate) async fn expected_manifest(
        &self,
        backup: BackupId,
    ) -> anyhow::Result<BackupManifest> {
        required(self.manifest(backup).await)?
            .with_context(|| format!("backup {backup} has no manifest now"))
    }

    /// Why the backup is being deleted, if it is. An invalid tombstone is a later version's, and counts.
    pub(crate) async fn deletion(&self, backup: BackupId) -> anyhow::Result<Option<String>> {
        match self.tombstone(backup).await {
            RecordRead::Refused(refusal) => Ok(Some(refusal.to_string())),
            read => Ok(required(read)?.map(|tombstone| tombstone.why)),
        }
    }

    /// Reads everything that a backup says of itself. What could not be read is marked so, each by
    /// itself. No record says whether it is under way, being restored, or how old it is; the catalog adds that.
    pub async fn folder(&self, backup: BackupId) -> BackupFolder {
        let mut records = BackupFolder {
            under_way: false,
            restoring: false,
            age: Duration::ZERO,
            id: backup,
            manifest: self.manifest(backup).await,
            plan: self.plan(backup).await,
            pinned: self.is_pinned(backup).await,
            verifications: self.all_verifications(backup).await,
            empty: Observed::Known(false),
            // Last, because it outweighs the others: one that came while they were read counts.
            tombstone: self.tombstone(backup).await,
        };
        let absent = (&records.manifest, &records.plan, &records.tombstone);
        if let (RecordRead::Absent, RecordRead::Absent, RecordRead::Absent) = absent {
            records.empty = self.is_empty(backup).await;
        }
        records
    }

    async fn is_empty(&self, backup: BackupId) -> Observed<bool> {
        match self.some(backup, 1).await {
            Ok(there) => Observed::Known(there.ours.is_empty() && there.foreign.is_empty()),
            Err(error) => Observed::Unknown(chain(&error)),
        }
    }

    pub(super) async fn is_pinned(&self, backup: BackupId) -> bool {
        // That it could not be read must not cost the backup.
        !matches!(self.pin(backup).await, RecordRead::Absent)
    }

    async fn all_verifications(&self, backup: BackupId) -> Observed<Vec<VerificationRecord>> {
        let entries = match self.verifications(backup).await {
            Ok(entries) => entries,
            Err(error) => return Observed::Unknown(chain(&error)),
        };
        let mut verifications = Vec::new();
        for entry in entries {
            match self.read(backup, entry).await {
                RecordRead::Good(verification) => verifications.push(verification),
                // A verification of a newer version must not make an older version's restore
                // impossible.
                RecordRead::Refused(refusal) => tracing::debug!("verification left out: {refusal}"),
                // It goes with its backup.
                RecordRead::Absent => {}
                RecordRead::Unread(why) => return Observed::Unknown(why),
            }
        }
        Observed::Known(verifications)
    }

    /// Reads what became of each planned file that is not in `parts` yet, and adds it: records never
    /// change. One that is there and is not believed is a file that failed. Gives for people what could
    /// not be read; a part that is not there yet is in neither.
    pub async fn parts(&self, plan: &BackupPlan, parts: &mut Vec<PartRecord>) -> Vec<String> {
        // Collected: an iterator that is held across an await makes a future that no task can run.
        let mut planned = Vec::new();
        for collection in &plan.collections {
            for (shard, holder) in &collection.shards {
                let is_it =
                    |part: &PartRecord| part.index == collection.index && part.shard == *shard;
                if !parts.iter().any(is_it) {
                    planned.push((collection, *shard, holder));
                }
            }
        }
        let mut unread = Vec::new();
        for (collection, shard, holder) in planned {
            let entry = BackupEntry::Part(collection.index, shard, holder.peer);
            match self.read(plan.backup, entry).await {
                RecordRead::Good(part) => parts.push(part),
                RecordRead::Absent => {}
                RecordRead::Refused(refusal) => parts.push(PartRecord {
                    format: plan.format,
                    backup: plan.backup,
                    generation: plan.source.generation.clone(),
                    index: collection.index,
                    collection: collection.name.clone(),
                    shard,
                    holder: holder.clone(),
                    outcome: PartOutcome::Failed(refusal.to_string()),
                }),
                RecordRead::Unread(why) => unread.push(why),
            }
            if self.hangs() {
                unread.push("the store hangs, so the other parts were not asked for".to_owned());
                break;
            }
        }
        unread
    }
}
