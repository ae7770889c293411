//! The step that closes the names which a restore keeps, after all that can be done while they are open.

use planner::records::RestoreJob;
use planner::restore::{preparation, protection};

use super::context::BackupLookup;
use super::download_ahead::DownloadsAhead;
use super::driver::Restore;
use super::outcome::StepResult;
use super::undo_backup::HURRIED_POLL;
use crate::clock::now_utc;

impl Restore<'_, RestoreJob> {
    /// Closes the collections that give up their names. They are deleted before their replacements are loaded, so those
    /// files are read first. While that lasts, the step ends every few seconds, and counts as progress.
    pub(super) async fn close_replaced(&self) -> StepResult<()> {
        if let Some(why) = self.unresponsive_peer().await? {
            return self.abort(why).await;
        }
        let manifest = match self.source_manifest().await? {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => return self.abort(why).await,
        };
        match self.download_ahead(&manifest).await? {
            DownloadsAhead::Running => return Ok(()),
            DownloadsAhead::Failed(why) => return self.abort(why).await,
            DownloadsAhead::Done => {}
        }
        if self.record.undo_backup.is_some() {
            if let Err(why) = self.back_up_ahead().await? {
                return self.abort(why).await;
            }
            self.wait_for_the_scheduler().await?;
        }
        // That may have taken long, so a peer that has stopped responding gets its full time in the next step.
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        if protection::check_peers_respond(&view).is_err() {
            return Ok(());
        }
        let closed =
            protection::with_replaced_names_closed(&self.record, &self.context.aliases().await?);
        self.write_record(&closed).await
    }

    /// Waits until the undo backup would begin at once. Each backup has its own deadline.
    async fn wait_for_the_scheduler(&self) -> StepResult<()> {
        let context = self.context;
        loop {
            let backups = context.shared_state.borrow().signals.backup;
            let schedule = context.backup_interval.zip(now_utc());
            if backups.is_running {
                context.publish_activity(
                    "Waiting for a backup, while the live collections still serve",
                );
                context.wait_for_next_reconcile().await?;
            } else {
                context.hurry_backups();
                let is_near = schedule
                    .is_some_and(|(every, now)| preparation::is_scheduled_backup_near(every, now));
                if backups.is_idle && !is_near {
                    return Ok(());
                }
                tokio::time::sleep(HURRIED_POLL).await;
            }
            self.ensure_may_go_on().await?;
        }
    }
}
