//! The steps that undo a manual restore. `planner::restore::rollback` describes them.

use std::sync::atomic::Ordering;

use planner::backup::folder::RecordRead;
use planner::names::CollectionName;
use planner::records::backup::BackupManifest;
use planner::records::{RestoreJob, RestoreJobState, UndoBackup};
use planner::restore::wait_reason::WaitReason;
use planner::restore::{job, protection, rollback, undo};

use super::driver::Restore;
use super::job::Deletion;
use super::outcome::StepResult;
use crate::events;

impl Restore<'_, RestoreJob> {
    pub(super) async fn abort(&self, why: String) -> StepResult<()> {
        self.write_record(&rollback::with_job_aborted(&self.record, &why))
            .await
    }

    /// Deletes the job's collections. Then turns to the undo backup if that has what the job has deleted, or ends the job.
    pub(super) async fn roll_back(&self, names: &[CollectionName], why: &str) -> StepResult<()> {
        self.withdraw_undo_backup(why).await?;
        let mut deleted = Vec::new();
        for name in names {
            let old = self.record.gives_up_its_name_for(name);
            match self.delete_own(name).await? {
                // The collection that was to give up its name is still there.
                Deletion::Foreign(_) if old == Some(name) => {}
                Deletion::Foreign(kept) => tracing::warn!(event = events::RESTORE_WAITS, "{kept}"),
                Deletion::Gone => {}
            }
            deleted.extend(old.map(|old| (name, old)));
        }
        for (_, old) in &deleted {
            self.wait_for_late_deletion(old).await?;
        }
        let in_use = self.context.names_in_use().await?;
        deleted.retain(|(_, old)| !in_use.contains(*old));
        let manifest = match deleted.is_empty() {
            true => None,
            false => self.undo_manifest().await?,
        };
        let (back, lost): (Vec<_>, Vec<_>) = deleted.into_iter().partition(|(_, old)| {
            (manifest.iter()).any(|it| undo::check_backup(it, std::slice::from_ref(old)).is_ok())
        });
        let why = match lost.is_empty() {
            true => why.to_owned(),
            false => format!(
                "{why}; the restore had already DELETED {}",
                list(lost.iter().map(|it| it.1))
            ),
        };
        let back: Vec<_> = back.into_iter().map(|(name, _)| name).collect();
        match manifest.filter(|_| !back.is_empty()) {
            Some(undo) => {
                let restoring =
                    rollback::with_undo_backup_to_restore(&self.record, undo.backup, &back, why);
                self.write_record(&restoring).await
            }
            None => self.end_rolled_back(why).await,
        }
    }

    /// Fails while an earlier leader may still delete `old`, which was to give up its name.
    async fn wait_for_late_deletion(&self, old: &CollectionName) -> StepResult<()> {
        let is_own =
            self.context.claimed_in_term.load(Ordering::Relaxed) == self.record_at_step_start.term;
        if is_own || self.identity(old).await?.is_none() {
            return Ok(());
        }
        let view = self.context.read_cluster(&self.store_and_generation);
        protection::may_reopen(&view.await?, old)?;
        // A peer that has just thawed is still working off its requests.
        self.context.wait_for_next_reconcile().await
    }

    /// `None` if the job has no undo backup, or that is gone.
    pub(super) async fn undo_manifest(&self) -> StepResult<Option<BackupManifest>> {
        let Some(UndoBackup::Made(backup)) = self.record.undo_backup else {
            return Ok(None);
        };
        match self
            .context
            .source_stores
            .own_store()
            .read_manifest(backup)
            .await
        {
            RecordRead::Valid(manifest) => Ok(Some(manifest)),
            RecordRead::Absent | RecordRead::Invalid(_) => Ok(None),
            RecordRead::Unreadable(why) => Err(WaitReason::BackupUnreadable(why).into()),
        }
    }

    /// Ends the job once its undo backup is restored.
    pub(super) async fn end_undone(&self, why: &str) -> StepResult<()> {
        let (names, backup) = (list(self.record.collections.keys()), self.record.backup);
        self.end_rolled_back(format!(
            "{why}; the former data of {names} is back, from undo backup {backup}"
        ))
        .await
    }

    async fn end_rolled_back(&self, why: String) -> StepResult<()> {
        let failed = job::with_job_state(&self.record, RestoreJobState::Failed(why.clone()));
        self.write_record(&failed).await?;
        self.report_failure(&failed);
        tracing::warn!(
            event = events::RESTORE_UNDONE,
            by = self.record.requested_by,
            "Rolled back the manual restore: {why}"
        );
        Ok(())
    }
}

pub(super) fn list<'a>(names: impl Iterator<Item = &'a CollectionName>) -> String {
    names.map(|it| it.0.as_str()).collect::<Vec<_>>().join(", ")
}
