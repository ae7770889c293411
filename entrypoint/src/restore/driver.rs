//! Runs one step of disaster recovery or of a manual restore. The two differ in their stored record and in the planner
//! that reads it. They share the code that writes the record, deletes and restores collections, and counts failures
//! of a corrupt backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::restore::wait_reason::WaitReason;
use serde::Serialize;

use super::context::{RecordAtStepStart, RestoreContext, StoreAndGeneration};
use super::outcome::{StepError, StepResult, qdrant_error};
use crate::events;
use crate::qdrant::metadata::COMMIT_TIMEOUT;

/// The progress of a restore, stored in Qdrant's cluster metadata so that the next leader can resume it.
pub(super) trait RestoreRecord: Serialize + Sized + Send + Sync {
    /// Runs the step that the planner chooses.
    fn next(restore: &Restore<'_, Self>) -> impl Future<Output = StepResult<()>> + Send;

    /// Whether each collection has been restored, keyed by its name in the backup.
    fn restored(&self) -> BTreeMap<&CollectionName, bool>;

    /// The names that clients cannot use now.
    fn closed(&self) -> &BTreeSet<CollectionName>;

    /// The token stored in the metadata of each collection that this restore creates, until the restore ends.
    fn mark(&self) -> Option<&Token>;

    /// Returns the record updated to show that `name` has been restored as the collection with this uuid.
    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self;

    /// Returns the record updated to show that `backup` is corrupt, and whether that backup is now abandoned.
    fn after_bad_backup(&self, backup: BackupId, why: &str) -> (Self, bool);

    /// Prefixes the wait reason `why` with a description of this restore.
    fn explain(&self, why: String) -> String;
}

/// A restore, with the record that was read for the current step.
pub(super) struct Restore<'a, R> {
    pub(super) context: &'a RestoreContext,
    pub(super) store_and_generation: StoreAndGeneration,
    pub(super) record_at_step_start: RecordAtStepStart,
    pub(super) record: R,
    /// How long its steps have been failing.
    pub(super) stalled_for: Duration,
}

impl<'a, R: RestoreRecord> Restore<'a, R> {
    /// Runs one step of the restore. An error tells the operator why the restore is waiting.
    pub(super) async fn step(
        context: &'a RestoreContext,
        store_and_generation: StoreAndGeneration,
        record_at_step_start: RecordAtStepStart,
        record: R,
        stalled_for: Duration,
    ) -> Result<()> {
        let restored: Vec<_> = record.restored().into_values().collect();
        context.publish_progress(&restored, record.closed());
        let restore = Self {
            context,
            store_and_generation,
            record_at_step_start,
            record,
            stalled_for,
        };
        let result = R::next(&restore).await;
        context.publish_needs_decision(match &result {
            Err(StepError::NeedsOperatorDecision(why)) => Some(why.to_string()),
            _ => None,
        });
        match result {
            Ok(()) => Ok(()),
            Err(StepError::BackupCorrupt(backup, why)) => {
                let after = restore.record.after_bad_backup(backup, &why);
                Ok(restore
                    .record_corruption_and_fail(after, backup, why)
                    .await?)
            }
            Err(failed) => bail!(restore.record.explain(failed.into_message())),
        }
    }

    pub(super) async fn write_record(&self, after: &R) -> StepResult<()> {
        self.context
            .write_record(&self.record_at_step_start, after)
            .await
    }

    /// Checks that this task is still the leader and that the record is unchanged.
    pub(super) async fn ensure_same_term_and_record(&self) -> StepResult<()> {
        self.context
            .ensure_same_term_and_record(&self.record_at_step_start)
            .await
    }

    /// Records that a backup is corrupt. Always returns an error, because the step has failed.
    pub(super) async fn record_corruption_and_fail(
        &self,
        (after, given_up): (R, bool),
        backup: BackupId,
        why: String,
    ) -> StepResult<()> {
        self.write_record(&after).await?;
        tracing::warn!(
            event = events::RESTORE_FAILED,
            given_up,
            "Restore from backup {backup} failed: {why}"
        );
        Err(WaitReason::AttemptFailed(why).into())
    }

    /// Deletes a collection and returns whether it existed. The caller must first check that deleting it is safe.
    pub(super) async fn drop_collection(&self, name: &CollectionName) -> StepResult<bool> {
        self.ensure_same_term_and_record().await?;
        let client = self.context.client.with_timeout(COMMIT_TIMEOUT);
        let deleted = client.delete_collection(&name.0).await;
        deleted.map_err(|error| qdrant_error(name, &error))
    }
}
