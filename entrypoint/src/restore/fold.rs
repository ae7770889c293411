//! The steps that fold the write log into the backup that a restore then loads.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::write_log::fold::discard;
use planner::backup::write_log::recovery::{FoldOrder, fold_order, has_failed, recovery_id};
use planner::backup::write_log::upkeep::newest_full_backup_by;
use planner::names::CollectionName;
use planner::records::backup::Requester;
use planner::records::{RestoreJob, RestoreProgress};
use planner::time::Utc;

use super::driver::Restore;
use super::outcome::{StepError, StepResult, transient};
use crate::backup::catalog::BackupCatalog;
use crate::backup::folder::valid_record_or_absent;
use crate::backup::now;
use crate::backup::write_log::fold::{FoldBuilder, FoldRequest};
use crate::events;
use crate::qdrant::metadata;

/// After this many errors, disaster recovery goes on without the log.
const MAX_ERRORS: u32 = 3;
/// How long the fold of a manual restore is kept. It is the base of the restored collections until their first backup.
const KEEP: Duration = Duration::from_secs(24 * 3600);

impl Restore<'_, RestoreProgress> {
    /// Folds the log into a new backup if it adds anything, and returns whether it did.
    pub(super) async fn fold_log(&self, backups: &[CatalogedBackup]) -> StepResult<bool> {
        let context = self.context;
        if !context.has_write_log || context.fold_errors.load(Ordering::Relaxed) >= MAX_ERRORS {
            return Ok(false);
        }
        let formed = metadata::CLUSTER_IDENTITY.read(&context.client).await;
        let previous = formed.map_err(|error| transient(&error))?;
        let previous = previous.and_then(|it| it.previous_generation);
        let Some(order) = fold_order(backups, &self.record, previous.as_ref()) else {
            return Ok(false);
        };
        context.publish_needs_decision(None);
        context.publish_activity("Folding the write log into a backup");
        let why = match self.fold(backups, order).await {
            Ok(has_folded) => return Ok(has_folded),
            Err(why) => format!("cannot fold the write log: {why:#}"),
        };
        if context.fold_errors.fetch_add(1, Ordering::Relaxed) + 1 < MAX_ERRORS {
            return Err(StepError::Transient(why));
        }
        tracing::error!(
            event = events::RESTORE_SKIPPED,
            "Restoring the backup alone: {why}; the log is kept for `entrypoint restore --until`"
        );
        Ok(false)
    }

    async fn fold(&self, backups: &[CatalogedBackup], order: FoldOrder) -> Result<bool> {
        let builder = FoldBuilder::read(
            &self.context.backup_store,
            backups,
            Some(order.reference),
            None,
        );
        let Some(mut builder) = builder.await? else {
            return Ok(false);
        };
        builder.sources.failures = order.failures;
        for manifest in &mut builder.sources.backups {
            for entry in &mut manifest.collections {
                if has_failed(&self.record, manifest.backup, &entry.name) {
                    discard(entry, "its backup cannot be restored");
                }
            }
        }
        let Some(fold) = builder.plan() else {
            return Ok(false);
        };
        if Some(fold.generation) == order.complete_generation.as_ref() {
            return Ok(false);
        }
        for name in &fold.lost {
            tracing::error!(
                event = events::RESTORE_SKIPPED,
                "Collection {name} is lost: it has no backup yet, and the write log does not cover it"
            );
        }
        let (now, interval) = (
            now().context("system time is out of range")?,
            self.context.backup_interval,
        );
        let order = FoldRequest {
            store_id: &self.store_and_generation.store,
            id: &|reached| recovery_id(backups, interval, reached.min(now)),
            requester: None,
            selection: None,
        };
        Ok(builder.write(&order).await?.is_some())
    }
}

impl Restore<'_, RestoreJob> {
    /// Makes the job's backup, unless an earlier step has.
    pub(super) async fn fold_until(&self, until: Utc) -> StepResult<()> {
        let (store, job) = (&self.context.backup_store, &self.record);
        let requester = Requester {
            request_token: job.token.clone(),
            name: job.requested_by.clone(),
        };
        let manifest = match valid_record_or_absent(store.read_manifest(job.backup).await)? {
            Some(manifest) => Ok(Some(manifest)),
            None => {
                let activity = format!("Folding the write log up to {until}");
                self.context.publish_activity(&activity);
                let store_id = &self.store_and_generation.store;
                let catalog = BackupCatalog::read(store, store_id, "").await?;
                let reference = newest_full_backup_by(catalog.backups(), until);
                let is_wanted = |name: &CollectionName, _: &BTreeSet<String>| {
                    job.collections
                        .values()
                        .any(|it| it.name_in_backup == *name)
                };
                let order = FoldRequest {
                    store_id,
                    id: &|_| job.backup,
                    requester: Some(requester.clone()),
                    selection: Some(&is_wanted),
                };
                match FoldBuilder::read(store, catalog.backups(), reference, Some(until)).await {
                    Ok(Some(mut builder)) => builder.write(&order).await,
                    other => other.map(|_| None),
                }
            }
        };
        match manifest {
            Ok(Some(manifest)) if manifest.requester == Some(requester) => {}
            Ok(Some(_)) => {
                let why = format!("another backup has taken the id {}: try again", job.backup);
                return self.abort(why).await;
            }
            Ok(None) => {
                return self
                    .abort(format!("the write log no longer reaches {until}"))
                    .await;
            }
            Err(why) => {
                let why = format!("cannot fold the write log: {why:#}");
                return Err(StepError::BackupCorrupt(job.backup, why));
            }
        }
        let expiry = job.requested_at.plus(KEEP);
        store.write_expiry(job.backup, Some(expiry)).await?;
        let folded = RestoreJob {
            until: None,
            times_found_corrupt: 0,
            ..job.clone()
        };
        self.write_record(&folded).await
    }
}
