//! Applies `--accept-loss` during disaster recovery, unless it would lose more than the operator was shown, or the
//! cluster would start empty beside an intact backup.
//!
//! The task that received the request may not have checked this: it could not read the store, or it runs an earlier
//! release. The store or the progress may also have changed since.

use std::time::Duration;

use planner::obstacle::Obstacle;
use planner::records::RestoreProgress;
use planner::restore::decision::{self, OperatorRestoreDecision};
use tokio::time::Instant;

use super::PAUSE;
use super::driver::Restore;
use super::outcome::{StepError, StepResult, transient};
use crate::backup::catalog::BackupCatalog;
use crate::backup::wait_log::WaitReasonLog;
use crate::events;
use crate::qdrant::metadata;
use crate::restore::foreign_data;

/// Backups that stay unreadable for this long count as lost. A lost store is the main reason to accept the loss, so it
/// must not block the request forever.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(60);

impl Restore<'_, RestoreProgress> {
    /// Applies or discards the request, and returns whether it was applied.
    pub(super) async fn accept_loss(&self, request: &OperatorRestoreDecision) -> StepResult<bool> {
        if let Some(why) = self.refusal(request).await? {
            self.discard(request, &why).await?;
            return Ok(false);
        }
        self.ensure_still_requested(request).await?;
        let accepted = decision::with_loss_accepted(&self.record, &request.decided_by);
        self.write_record(&accepted).await?;
        tracing::warn!(
            event = events::RESTORE_ACCEPTED,
            "Loss of the unrestored collections accepted by {}",
            request.decided_by
        );
        Ok(true)
    }

    /// Why the loss is unconfirmed or needless, if it is.
    async fn refusal(&self, request: &OperatorRestoreDecision) -> StepResult<Option<Obstacle>> {
        if let Err(why) = decision::check_no_unreported_loss(&self.record, request) {
            return Ok(Some(why));
        }
        if decision::has_restore_begun(&self.record) {
            return Ok(None);
        }
        let Some(why) = self.refusal_by_backups(request).await? else {
            return Ok(None);
        };
        let data =
            foreign_data::find_data_outside_restore(&self.context.client, &self.record).await;
        let data = data.map_err(|error| transient(&error))?;
        Ok(data.is_none().then_some(why))
    }

    /// Why the cluster may not start empty, if a backup is intact. Retries read errors for [`UNREADABLE_TIMEOUT`].
    async fn refusal_by_backups(
        &self,
        request: &OperatorRestoreDecision,
    ) -> StepResult<Option<Obstacle>> {
        let (context, by) = (self.context, &request.decided_by);
        let running = context.oldest_qdrant_version();
        let (mut first_failure, mut wait_log) = (None, WaitReasonLog::default());
        loop {
            let read = BackupCatalog::read(
                &context.backup_store,
                &self.store_and_generation.store,
                &running,
            );
            let why = match read.await {
                Ok(catalog) => {
                    let checked = decision::may_start_empty(&self.record, catalog.backups());
                    match (checked, catalog.first_read_error()) {
                        (Ok(()), Some(why)) => why,
                        (checked, _) => return Ok(checked.err()),
                    }
                }
                Err(error) => format!("{error:#}"),
            };
            let seconds = UNREADABLE_TIMEOUT.as_secs();
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= UNREADABLE_TIMEOUT {
                tracing::warn!(
                    event = events::RESTORE_WAITS,
                    "Treating backups that were unreadable for {seconds} s as lost, as {by} requested: {why}"
                );
                return Ok(None);
            }
            let what = format!(
                "--accept-loss from {by} waits up to {seconds} s for backups that cannot be read: {why}"
            );
            context.publish_activity(&what);
            if wait_log.should_log(what.clone()) {
                tracing::warn!(event = events::RESTORE_WAITS, "{what}");
            }
            tokio::time::sleep(PAUSE).await;
            self.ensure_still_requested(request).await?;
        }
    }

    /// Deletes a refused request. If it stayed, it would block the automatic choice and could take effect much later.
    async fn discard(&self, request: &OperatorRestoreDecision, why: &Obstacle) -> StepResult<()> {
        let (context, by) = (self.context, &request.decided_by);
        self.ensure_same_term_and_record().await?;
        self.ensure_still_requested(request).await?;
        // Report first, because a deletion that times out may still take effect.
        let notice = format!("the restore request from {by} is discarded: {why}");
        tracing::warn!(event = events::RESTORE_ASKED, "{notice}");
        context.set_activity_prefix(Some(notice));
        context.publish_activity("disaster recovery continues");
        let deleted = metadata::OPERATOR_RESTORE_DECISION
            .delete(&context.client)
            .await;
        deleted.map_err(|error| transient(&error))
    }

    /// Checks that no other request has replaced this one. The cluster metadata has no compare-and-set, so call this
    /// immediately before acting on the request.
    async fn ensure_still_requested(&self, request: &OperatorRestoreDecision) -> StepResult<()> {
        let stored = metadata::OPERATOR_RESTORE_DECISION
            .read(&self.context.client)
            .await;
        match stored.map_err(|error| transient(&error))?.as_ref() == Some(request) {
            true => Ok(()),
            false => Err(StepError::StateChangedConcurrently(format!(
                "the restore request from {} was replaced",
                request.decided_by
            ))),
        }
    }
}
