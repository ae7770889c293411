//! Backs up the collections that a manual restore replaces, through an ordinary request to the backup scheduler.

use std::time::Duration;

use anyhow::Context;
use planner::backup::create::resume::MAX_BACKUP_STALL;
use planner::backup::folder::RecordRead;
use planner::names::CollectionName;
use planner::operations::Work;
use planner::records::backup::Requester;
use planner::records::backup::ids::BackupId;
use planner::records::{Operation, OperationPhase, RestoreJob, RestoreKind, UndoBackup};
use planner::restore::wait_reason::WaitReason;
use planner::restore::{preparation, undo};
use tokio::time::Instant;

use super::STALL_TIMEOUT;
use super::context::HURRY;
use super::driver::Restore;
use super::outcome::{StepResult, transient};
use super::upload::UNDO_BACKUP_KEEP;
use crate::backup::request;
use crate::clock::now_utc;
use crate::config::RepairMode;
use crate::events;
use crate::runtime::{operation_records, operations};

pub(super) const HURRIED_POLL: Duration = Duration::from_millis(200);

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
            let ended = self.back_up(&names, Requester::of_undo_backup(&self.record, attempt));
            match self.attempt(&ended.await?, &names).await? {
                Ok(backup) => return self.record_undo_backup(Some(backup), &names).await,
                Err(why) => failure = why,
            }
        }
        self.abort(self.without_backup(&failure)).await
    }

    /// Backs the collections up while they are open, until that leaves little for the undo backup. Returns the reason if it
    /// keeps failing, as the undo backup then would.
    pub(super) async fn back_up_ahead(&self) -> StepResult<Result<(), String>> {
        let mut result = Ok(());
        for attempt in 1..=undo::MAX_ATTEMPTS {
            let view = self.context.read_cluster(&self.store_and_generation);
            let names = undo::collections_to_back_up(view.await?, &self.record)?;
            if names.is_empty() {
                return Ok(Ok(()));
            }
            let requester = Requester::ahead_of_undo_backup(&self.record, attempt);
            let ended = self.back_up(&names, requester).await?;
            result = self.attempt(&ended, &names).await?.map(drop);
            let now = now_utc().context("system time is out of range")?;
            if result.is_ok() && preparation::leaves_a_short_increment(&ended, now) {
                break;
            }
        }
        Ok(result.map_err(|why| self.without_backup(&why)))
    }

    fn without_backup(&self, why: &str) -> String {
        let advice = match self.record.kind() {
            RestoreKind::Upload => "upload it again, or under another name",
            _ => "repeat the request, or add --no-backup",
        };
        format!("cannot back up what the restore would delete: {why}; {advice}")
    }

    /// Ends a long wait once the job is cancelled or paused.
    pub(super) async fn ensure_may_go_on(&self) -> StepResult<()> {
        self.ensure_same_term_and_record().await?;
        let admitted = operations::admit(
            &self.context.client,
            Work::Restore,
            Some(RepairMode::Execute),
        );
        admitted.await.map_err(|error| transient(&error))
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
        if let Some(backup) = backup.filter(|_| self.record.kind() == RestoreKind::Upload) {
            let (store, expiry) = (
                self.context.source_stores.own_store(),
                backup.time().plus(UNDO_BACKUP_KEEP),
            );
            store.write_expiry(backup, Some(expiry)).await?;
        }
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

    /// Requests a backup unless this attempt already has its record, and returns that once it has ended.
    async fn back_up(
        &self,
        names: &[CollectionName],
        requester: Requester,
    ) -> StepResult<Operation> {
        let (context, began) = (self.context, Instant::now());
        let now = now_utc().context("system time is out of range")?;
        let requested = Operation::from(undo::backup_request(&self.record, names, requester, now));
        let failed = |outcome| Operation {
            phase: OperationPhase::Failed,
            outcome,
            ..requested.clone()
        };
        let is_closed =
            self.record.keeps_names && names.iter().any(|it| self.record.closed.contains(it));
        context.hurry_backups();
        let mut last_progress = began;
        // The scheduler may have to abort another backup first.
        while last_progress.elapsed() < 2 * MAX_BACKUP_STALL {
            if context.shared_state.borrow().signals.backup.is_advancing {
                last_progress = Instant::now();
            }
            self.ensure_may_go_on().await?;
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
                Some(record) if record.has_ended() => return Ok(record),
                // Clients cannot write meanwhile, so do not queue behind a long backup.
                Some(Operation { backup: None, .. })
                    if is_closed && began.elapsed() > STALL_TIMEOUT =>
                {
                    let why = format!("the backup did not start in time ({waits})");
                    self.withdraw_undo_backup(&why).await?;
                    return Ok(failed(why));
                }
                Some(_) => {}
            }
            let activity = format!("Backing up the collections to replace; {waits}");
            context.publish_activity(activity.trim_end_matches("; "));
            match began.elapsed() < HURRY {
                true => tokio::time::sleep(HURRIED_POLL).await,
                false => context.wait_for_next_reconcile().await?,
            }
        }
        Ok(failed("the backup has stalled".to_owned()))
    }

    /// A backup that has failed for another collection is good enough.
    async fn attempt(&self, ended: &Operation, names: &[CollectionName]) -> StepResult<Attempt> {
        let store = self.context.source_stores.own_store();
        let Some(backup) = ended.backup else {
            return Ok(Err(ended.outcome.clone()));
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
