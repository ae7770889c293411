//! Detects missing backup data before any collection is created: a replicated store can receive a manifest before its
//! data. Also reports what disaster recovery could not restore.

use std::collections::{BTreeMap, BTreeSet};

use planner::names::CollectionName;
use planner::records::RestoreProgress;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection};
use planner::restore::decision::RestoreChoice;
use planner::restore::wait_reason::WaitReason;
use planner::restore::{disaster_recovery, fallback};

use super::driver::Restore;
use super::outcome::{StepError, StepResult, transient};
use super::retry::TRANSIENT_RETRY_PERIOD;
use crate::backup::catalog::{BackupCatalog, CatalogReadContext};
use crate::backup::{FileError, recovery_losses};
use crate::events;
use crate::qdrant::metadata;

/// The maximum number of collections named in a pin's reason, which must be short because it appears in an alarm. The
/// log lists them all.
const MAX_LISTED: usize = 20;

impl Restore<'_, RestoreProgress> {
    /// Checks that every backup file needed for `next` can be opened. If not, records the failure and returns an error.
    pub(super) async fn ensure_backup_files_exist(&self, next: &RestoreProgress) -> StepResult<()> {
        let pending: BTreeSet<_> = disaster_recovery::pending_collections(next)
            .into_iter()
            .collect();
        let sources: BTreeSet<BackupId> = pending.iter().map(|(backup, _)| *backup).collect();
        let (mut bad, mut first) = (BTreeSet::<(BackupId, CollectionName)>::new(), None);
        for backup in sources {
            let manifest = self.context.manifest(backup).await?;
            for entry in &manifest.collections {
                let of = (backup, entry.name.clone());
                if !pending.contains(&of) {
                    continue;
                }
                match self.check_openable(&manifest, entry).await {
                    Err(StepError::BackupCorrupt(_, why)) => {
                        first.get_or_insert((backup, why));
                        bad.insert(of);
                    }
                    other => other?,
                }
            }
        }
        let Some((backup, why)) = first else {
            return Ok(());
        };
        self.record_corruption_and_fail(
            disaster_recovery::with_collections_corrupt(&self.record, bad),
            backup,
            why,
        )
        .await
    }

    /// Checks that the collection's files can be opened. In the restic repository, this also looks up each chunk in the
    /// index.
    async fn check_openable(
        &self,
        manifest: &BackupManifest,
        entry: &ManifestCollection,
    ) -> StepResult<()> {
        for file in &entry.files {
            match self
                .context
                .backup_store
                .open_shard_file(
                    manifest.backup,
                    entry.directory_index,
                    file,
                    TRANSIENT_RETRY_PERIOD,
                )
                .await
            {
                Ok(Some(reader)) if reader.size() == file.bytes => continue,
                Ok(_) => {}
                Err(FileError::Store(error)) if error.is_corruption() => {}
                Err(error) => return Err(transient(&error)),
            }
            // Read the whole file before declaring it corrupt.
            self.context.verify_file(manifest, entry, file).await?;
        }
        Ok(())
    }

    /// Pins the backups that hold unrestored data, and `chosen` if later writes are lost. The scheduler raises an alarm
    /// for as long as such a pin exists.
    pub(super) async fn pin_backups_to_report_loss(
        &self,
        chosen: &BackupManifest,
    ) -> StepResult<()> {
        let mut losses = self.shortfalls(chosen.backup).await?;
        for (backup, all) in &mut losses {
            tracing::error!(
                event = events::RESTORE_SKIPPED,
                "Backup {backup} was not fully restored: {}",
                all.join("; ")
            );
            if all.len() > MAX_LISTED {
                let more = all.split_off(MAX_LISTED).len();
                all.push(format!(
                    "and {more} more, listed in the log event {}",
                    events::RESTORE_SKIPPED
                ));
            }
        }
        let formed = metadata::CLUSTER_IDENTITY.read(&self.context.client).await;
        let formed = formed.map_err(|error| transient(&error))?;
        let previous = formed.and_then(|formed| formed.previous_generation);
        if let Some(writes) = fallback::lost_writes_warning(chosen, previous.as_ref()) {
            losses.entry(chosen.backup).or_default().insert(0, writes);
        }
        for (backup, all) in losses {
            recovery_losses::pin_backup_with_loss(
                &self.context.backup_store,
                backup,
                all.join("; "),
            )
            .await?;
        }
        Ok(())
    }

    /// The collections that were left out or came from an older backup, by the backup that holds their data.
    async fn shortfalls(&self, chosen: BackupId) -> StepResult<BTreeMap<BackupId, Vec<String>>> {
        let (context, record) = (self.context, &self.record);
        let decision = metadata::OPERATOR_RESTORE_DECISION
            .read(&context.client)
            .await
            .map_err(|error| transient(&error))?;
        let decided = decision.is_some_and(|it| {
            it.generation == record.generation && it.choice == RestoreChoice::UseBackup(chosen)
        });
        let running = context.oldest_qdrant_version();
        let reader = CatalogReadContext {
            backup_store: &context.backup_store,
            store_id: &self.store_and_generation.store,
            qdrant_version: &running,
        };
        let all = context
            .backup_store
            .list_backup_ids()
            .await
            .map_err(|error| transient(&error))?;
        let mut catalog = BackupCatalog::default();
        let newer = all
            .range(chosen..)
            .copied()
            .filter(|id| !decided || *id == chosen);
        catalog
            .read_new_and_unfinished(reader, newer.collect())
            .await;
        // An unreadable backup may be the newest one. That does not matter if an operator chose the backup.
        if let Some(why) = catalog.first_read_error().filter(|_| !decided) {
            return Err(WaitReason::BackupUnreadable(why).into());
        }
        if fallback::fallback_warnings(catalog.backups(), record, decided).is_empty() {
            return Ok(BTreeMap::new());
        }
        // An older backup may hold the collections that were left out.
        catalog.read_new_and_unfinished(reader, all).await;
        Ok(fallback::fallback_warnings(
            catalog.backups(),
            record,
            decided,
        ))
    }
}
