//! Reloads the catalog between backups, and deletes what has expired.

use anyhow::Result;
use planner::backup::prune::repository::should_postpone_for_backup;
use planner::time::Utc;

use super::{BackupScheduler, ClusterContext, SchedulerState};
use crate::backup::catalog::CatalogReadContext;
use crate::backup::{expiry, recovery_losses, restore_records};
use crate::events;
use crate::log::error_chain;

impl BackupScheduler {
    /// Reloads the catalog and, unless the controller is `paused`, deletes expired backups.
    pub(super) async fn reload_and_prune(
        &mut self,
        state: &mut SchedulerState,
        cluster: &ClusterContext,
        now: Utc,
        paused: bool,
        requested: bool,
    ) -> Result<()> {
        let (store_id, qdrant_version, catalog) =
            (&cluster.store, cluster.qdrant.as_str(), &mut state.catalog);
        // Read the list of checked packs before the reload, so that the reloaded catalog includes their verification
        // results.
        let checked = self
            .shared_state
            .borrow()
            .signals
            .verification
            .assessed_damaged_packs
            .clone();
        catalog
            .reload(CatalogReadContext {
                backup_store: &self.backup_store,
                store_id,
                qdrant_version,
            })
            .await?;
        if let Some(ended) = catalog.latest_end() {
            self.backup_progress
                .record_earlier_progress(now.since(ended));
        }
        let reading = restore_records::backups_in_use(&self.client, catalog.backups()).await;
        for backup in reading.iter().flatten() {
            catalog.mark_used_by_restore(*backup);
        }
        // If the restore record is unreadable, for example because a newer version wrote it, any backup may be in use.
        if let Err(why) = &reading {
            let why = format!(
                "cannot tell which backup a restore is using: {}",
                error_chain(why)
            );
            self.retention_progress.set_stall_reason(&why);
            self.repository_pruning.progress.set_stall_reason(why);
        } else if !paused {
            // A failed deletion must not block the next backup.
            let mut problems = self
                .pruner
                .prune(catalog, store_id, qdrant_version, &checked, now)
                .await;
            match problems.first() {
                Some(why) => self.retention_progress.set_stall_reason(why),
                None => self.retention_progress.record_progress(),
            }
            let (store, backups) = (&self.backup_store, catalog.backups());
            let expired =
                expiry::delete_expired(store, &self.client, store_id, self.pruner.task(), backups);
            problems.extend(expired.await.err().map(|why| format!("{why:#}")));
            let every = self.settings.retention.backup_interval;
            let near = |waited| should_postpone_for_backup(every, now, requested, waited);
            let pruned = self.repository_pruning.poll(catalog.backups(), near).await;
            if let Err(error) = pruned {
                let why = format!("{error:#}");
                self.repository_pruning.progress.set_stall_reason(&why);
                problems.push(why);
            }
            for why in problems {
                tracing::warn!(event = events::BACKUP_KEPT, "{why}");
            }
        }
        self.loss =
            recovery_losses::pinned_loss(&self.backup_store, catalog.backups(), self.loss.clone())
                .await;
        self.has_read_pins = true;
        catalog.mark_fresh();
        Ok(())
    }
}
