//! The steps that fold the write log into the backup that a restore then loads.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::write_log::fold::{Fold, discard};
use planner::backup::write_log::upkeep::newest_full_backup_by;
use planner::ids::GenerationId;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, Requester};
use planner::records::write_log::second;
use planner::records::{RestoreJob, RestoreProgress};
use planner::release::is_older_version;
use planner::restore::fold::{FoldOrder, fold_order, has_failed, point_in_time_id, recovery_id};
use planner::restore::wait_reason::{DecisionReason, WaitReason};
use planner::time::Utc;

use super::aliases_and_quotas::restore_quotas;
use super::announced_reach::Announcement;
use super::driver::Restore;
use super::outcome::{StepError, StepResult, transient};
use crate::backup::BackupStoreError;
use crate::backup::catalog::BackupCatalog;
use crate::backup::folder::valid_record_or_absent;
use crate::backup::recovery_losses::pin_backup_with_loss;
use crate::backup::write_log::fold::{FoldBuilder, FoldRequest, StaleCatalog};
use crate::clock::now_utc;
use crate::events;
use crate::qdrant::metadata;
use crate::store::StoreError;

/// After this many errors that may be about the log's content, disaster recovery goes on without the log.
const MAX_ERRORS: u32 = 3;
/// How long an upload, or the fold of a manual restore, is kept. It is the base of the restored collections until their
/// first backup.
pub(super) const KEEP: Duration = Duration::from_secs(24 * 3600);

/// What has come of the write log in a disaster recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogOutcome {
    /// The store or the record has changed, so the next step chooses again.
    Folded,
    AddsNothing,
    /// It is not folded again, or cannot be, whatever it has.
    Unused,
}

/// The error of the store behind `error`, unless it says that stored data is corrupt.
fn store_failure(error: &anyhow::Error) -> Option<&StoreError> {
    let cause = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(BackupStoreError::Store(cause)) => Some(cause),
        _ => cause.downcast_ref::<StoreError>(),
    });
    cause.filter(|cause| !cause.is_corruption())
}

impl Restore<'_, RestoreProgress> {
    /// Folds the log into a new backup if it adds anything.
    pub(super) async fn fold_log(&self, backups: &[CatalogedBackup]) -> StepResult<LogOutcome> {
        let context = self.context;
        if !context.has_write_log {
            return Ok(LogOutcome::AddsNothing);
        }
        if context.fold_errors.load(Ordering::Relaxed) >= MAX_ERRORS {
            return Ok(LogOutcome::Unused);
        }
        let formed = metadata::CLUSTER_IDENTITY.read(&context.client).await;
        let previous = formed.map_err(|error| transient(&error))?;
        let previous = previous.and_then(|it| it.previous_generation);
        let Some(order) = fold_order(backups, &self.record, previous.as_ref()) else {
            return Ok(LogOutcome::Unused);
        };
        // The operator's choices stay on the page while attempts keep failing.
        if self.stalled_for.is_zero() {
            context.publish_needs_decision(None);
        }
        context.publish_activity("Folding the write log into a backup");
        let error = match self.fold(backups, order, previous.as_ref()).await {
            Ok(true) => return Ok(LogOutcome::Folded),
            Ok(false) => return Ok(LogOutcome::AddsNothing),
            Err(error) => error,
        };
        let failure = store_failure(&error);
        if let Some(full) = failure.filter(|failure| failure.is_full()) {
            return Err(DecisionReason::StoreFull(full.to_string()).into());
        }
        let why = format!("cannot fold the write log: {error:#}");
        if failure.is_some()
            || error.is::<StaleCatalog>()
            || context.fold_errors.fetch_add(1, Ordering::Relaxed) + 1 < MAX_ERRORS
        {
            return Err(WaitReason::AttemptFailed(why).into());
        }
        tracing::error!(
            event = events::RESTORE_SKIPPED,
            "Restoring the backup alone: {why}; the log is kept for `entrypoint restore --until`"
        );
        Ok(LogOutcome::Unused)
    }

    async fn fold(
        &self,
        backups: &[CatalogedBackup],
        order: FoldOrder,
        previous: Option<&GenerationId>,
    ) -> Result<bool> {
        let builder = FoldBuilder::read(&self.context.backup_store, backups, order.reference, None);
        let Some(mut builder) = builder.await? else {
            return Ok(false);
        };
        if !order.is_needed(&builder.history) {
            return Ok(false);
        }
        builder.sources.failures.clone_from(&order.failures);
        let running = self.context.oldest_qdrant_version();
        for manifest in &mut builder.sources.backups {
            // A reference from a newer Qdrant has passed a test restore, which its fold cannot wait for.
            let version = &mut manifest.provenance.qdrant_version;
            if is_older_version(Some(&running), Some(version)) == Some(true) {
                version.clone_from(&running);
            }
            for entry in &mut manifest.collections {
                if has_failed(&self.record, manifest.backup, &entry.name) {
                    discard(entry, "its backup cannot be restored");
                }
            }
        }
        let Some(fold) = builder.plan() else {
            if let Some(reference) = order
                .reference
                .filter(|_| order.is_false_end(&builder.history, previous))
            {
                let loss = format!("writes since {} may be missing", reference.time());
                pin_backup_with_loss(&self.context.backup_store, reference, loss).await?;
            }
            return Ok(false);
        };
        if let Some(reference) = builder
            .sources
            .reference()
            .filter(|_| fold.is_empty() && self.record.collections.is_empty())
        {
            // A later generation may have served, and been lost before it logged anything.
            let logged = builder.history.listing().map(|(it, _)| &it.generation);
            let is_complete = fold.is_final && logged == previous;
            return self
                .start_empty(reference, &fold, is_complete)
                .await
                .map(|()| true);
        }
        for name in &fold.lost {
            tracing::error!(
                event = events::RESTORE_SKIPPED,
                "Collection {name} is lost: the last backup has none of its shards, and the write log does not cover it"
            );
        }
        let (now, interval) = (
            now_utc().context("system time is out of range")?,
            self.context.backup_interval,
        );
        let order = FoldRequest {
            store_id: &self.store_and_generation.store,
            id: &|reached| recovery_id(backups, interval, reached.min(now)),
            requester: None,
            selection: None,
            deleted: None,
        };
        Ok(builder.write(&order).await?.is_some())
    }

    /// Records that all collections were deleted, which no backup can say.
    async fn start_empty(
        &self,
        reference: &BackupManifest,
        fold: &Fold<'_>,
        is_complete: bool,
    ) -> Result<()> {
        restore_quotas(self.context, reference).await?;
        if !is_complete {
            let loss = format!(
                "writes since {} may be missing, when all collections had been deleted",
                second(fold.reached)
            );
            pin_backup_with_loss(&self.context.backup_store, reference.backup, loss).await?;
        }
        let record = RestoreProgress {
            deleted_collections: fold.deleted.iter().copied().cloned().collect(),
            ..self.record.clone()
        };
        Ok(self.write_record(&record).await?)
    }
}

impl Restore<'_, RestoreJob> {
    pub(super) fn requester(&self) -> Requester {
        Requester {
            request_token: self.record.token.clone(),
            name: self.record.requested_by.clone(),
        }
    }

    /// This backup, if an earlier step of the job has folded it.
    pub(super) async fn own_fold(&self, backup: BackupId) -> Result<Option<BackupManifest>> {
        let existing =
            valid_record_or_absent(self.context.backup_store.read_manifest(backup).await)?;
        Ok(existing.filter(|it| it.requester == Some(self.requester())))
    }

    /// Makes the job's backup, unless an earlier step has.
    pub(super) async fn fold_until(&self, until: Utc) -> StepResult<()> {
        let (store, job) = (&self.context.backup_store, &self.record);
        let announced = Announcement::of(&self.context.client, job)
            .await
            .map_err(|error| transient(&error))?;
        let fold = if let Some(own) = self.own_fold(job.backup).await? {
            own
        } else {
            let activity = format!("Folding the write log up to {until}");
            self.context.publish_activity(&activity);
            let store_id = &self.store_and_generation.store;
            let catalog = BackupCatalog::read(store, store_id, "").await?;
            let backups = catalog.backups();
            // A backup that began at that time may have appeared only after the request.
            if backups.iter().any(|it| it.id == job.backup) {
                return match point_in_time_id(backups, self.context.backup_interval, until) {
                    Some(backup) => {
                        self.write_record(&RestoreJob {
                            backup,
                            ..job.clone()
                        })
                        .await
                    }
                    None => {
                        self.abort(format!("no backup id before {until} is free"))
                            .await
                    }
                };
            }
            let is_selected = |name: &CollectionName, _: &BTreeSet<String>| {
                job.collections
                    .values()
                    .any(|it| it.name_in_backup == *name)
            };
            let request = FoldRequest {
                store_id,
                id: &|_| job.backup,
                requester: Some(self.requester()),
                deleted: announced.as_ref().and_then(|it| it.deleted.as_deref()),
                selection: Some(&is_selected),
            };
            let reference = newest_full_backup_by(backups, until);
            let manifest = match FoldBuilder::read(store, backups, reference, Some(until)).await {
                Ok(Some(mut builder)) => builder.write(&request).await,
                other => other.map(|_| None),
            };
            // The next step reads the catalog again, and chooses another id or base.
            if manifest.as_ref().is_err_and(|why| why.is::<StaleCatalog>()) {
                return Ok(());
            }
            let failed = |why| {
                StepError::BackupCorrupt(job.backup, format!("cannot fold the write log: {why:#}"))
            };
            let Some(written) = manifest.map_err(failed)? else {
                return self
                    .abort(format!("the write log no longer reaches {until}"))
                    .await;
            };
            written
        };
        let expiry = job.requested_at.plus(KEEP);
        store.write_expiry(job.backup, Some(expiry)).await?;
        if let Some(why) = announced.and_then(|it| it.shortfall(job, &fold.collections)) {
            return self.abort(why).await;
        }
        let folded = RestoreJob {
            until: None,
            times_found_corrupt: 0,
            ..job.clone()
        };
        self.write_record(&folded).await
    }
}
