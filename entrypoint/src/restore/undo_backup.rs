//! Backs up the collections that a manual restore replaces, through an ordinary request to the backup scheduler.

use anyhow::Context;
use planner::backup::create::resume::MAX_BACKUP_DURATION;
use planner::backup::folder::RecordRead;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::{Operation, RestoreJob, UndoBackup};
use planner::restore::undo;
use planner::restore::wait_reason::WaitReason;
use tokio::time::Instant;

use super::STALL_TIMEOUT;
use super::driver::Restore;
use super::outcome::{StepResult, transient};
use crate::backup::request;
use crate::clock::now_utc;
use crate::events;
use crate::runtime::operation_records;

/// The result of one attempt: a backup that has all collections, or the reason why there is none.
type Attempt = Result<BackupId, String>;

impl Restore<'_, RestoreJob> {
    /// Records the undo backup, or rolls the job back if none can be made.
    pub(super) async fn back_up_replaced(&self) -> StepResult<()> {
        let mut failure = String::new();
        for attempt in 1..=undo::MAX_ATTEMPTS {
            let view = self.context.read_cluster(&self.store_and_generation);
            let names = undo::collections_to_back_up(view.await?, &self.record)?;
            if names.is_empty() {
                return self.record_undo_backup(None, &names).await;
            }
            match self.back_up(&names, attempt).await? {
                Ok(backup) => return self.record_undo_backup(Some(backup), &names).await,
                Err(why) => failure = why,
            }
        }
        self.abort(format!(
            "cannot back up what the restore would delete: {failure}; repeat the request, or add --no-backup"
        ))
        .await
    }

    /// Withdraws the request for an undo backup that has not started.
    pub(super) async fn withdraw_undo_backup(&self, why: &str) -> StepResult<()> {
        let job = &self.record;
        if job.undo_backup != Some(UndoBackup::Pending) {
            return Ok(());
        }
        let client = &self.context.client;
        let withdrawn = request::withdraw(client, |it| undo::is_request_of(job, it), why);
        withdrawn.await.map_err(|error| transient(&error))
    }

    async fn record_undo_backup(
        &self,
        backup: Option<BackupId>,
        names: &[CollectionName],
    ) -> StepResult<()> {
        let after = RestoreJob {
            undo_backup: backup.map(UndoBackup::Made),
            ..self.record.clone()
        };
        self.write_record(&after).await?;
        for name in self.record.replaced_collections() {
            if !names.contains(name) {
                tracing::info!(
                    event = events::RESTORE_SKIPPED,
                    "Collection {name} is replaced without a backup, because it is missing or has lost a shard"
                );
            }
        }
        Ok(())
    }

    /// Requests a backup unless this attempt already has its record, and waits until that ends.
    async fn back_up(&self, names: &[CollectionName], attempt: u32) -> StepResult<Attempt> {
        let (context, began) = (self.context, Instant::now());
        let now = now_utc().context("system time is out of range")?;
        let requested = Operation::from(undo::backup_request(&self.record, names, attempt, now));
        // The scheduler may have to finish another backup first.
        while began.elapsed() < 2 * MAX_BACKUP_DURATION {
            self.ensure_same_term_and_record().await?;
            let waits = context
                .shared_state
                .borrow()
                .status
                .backups
                .wait_reason
                .clone();
            let record = operation_records::read(&context.client, &requested.id).await;
            match record.map_err(|error| transient(&error))? {
                None => {
                    let queued = operation_records::write(&context.client, requested.clone()).await;
                    queued.map_err(|error| transient(&error))?;
                }
                Some(record) if record.has_ended() => return self.attempt(record, names).await,
                // Clients cannot write meanwhile, so do not queue behind a long backup.
                Some(Operation { backup: None, .. })
                    if self.record.keeps_names && began.elapsed() > STALL_TIMEOUT =>
                {
                    let why = format!("the backup did not start in time ({waits})");
                    self.withdraw_undo_backup(&why).await?;
                    return Ok(Err(why));
                }
                Some(_) => {}
            }
            let activity = format!("Backing up the collections to replace; {waits}");
            context.publish_activity(activity.trim_end_matches("; "));
            context.wait_for_next_reconcile().await?;
        }
        Ok(Err("the backup did not finish in time".to_owned()))
    }

    /// A backup that has failed for another collection is good enough.
    async fn attempt(&self, ended: Operation, names: &[CollectionName]) -> StepResult<Attempt> {
        let store = self.context.source_stores.own_store();
        let Some(backup) = ended.backup else {
            return Ok(Err(ended.outcome));
        };
        if let Some(why) = store.deletion_reason(backup).await? {
            return Ok(Err(format!("backup {backup} was abandoned: {why}")));
        }
        match store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => {
                let checked = undo::check_backup(&manifest, names);
                Ok(checked.map(|()| backup).map_err(String::from))
            }
            RecordRead::Invalid(why) => Ok(Err(why.to_string())),
            RecordRead::Unreadable(why) => Err(WaitReason::BackupUnreadable(why).into()),
            RecordRead::Absent => Ok(Err(format!("backup {backup} has no manifest"))),
        }
    }
}
