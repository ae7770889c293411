//! Points a manual restore at another cluster's store.

use anyhow::{Result, anyhow};
use planner::records::RestoreJob;
use planner::restore::other_store::{prefix_error_with_store_url, source_store_in_use};
use planner::restore::request::Refusal;
use planner::restore::wait_reason::WaitReason;

use super::context::{BackupLookup, RestoreContext};
use super::driver::Restore;
use super::outcome::StepResult;
use crate::restore::serve_other_store;

impl RestoreContext {
    /// Returns a context whose `backup_store` is the store that `job` restores from.
    pub(super) fn with_source_store_of_job(&self, job: &RestoreJob) -> Result<Self> {
        let Some(source) = source_store_in_use(job) else {
            return Ok(self.clone());
        };
        let store = self.source_stores.open_other_store(&source.url);
        let store = store.map_err(|refusal| {
            anyhow!(prefix_error_with_store_url(&source.url, refusal.message()))
        })?;
        Ok(Self {
            backup_store: store.backups,
            other_store_job_token: Some(job.token.clone()),
            ..self.clone()
        })
    }

    /// The path at which tasks serve a file of `backup_store`. `file` is its [`crate::restore::serve_file::url_path`].
    pub(super) fn file_url_path(&self, file: String) -> String {
        match &self.other_store_job_token {
            Some(job) => serve_other_store::url_path(job, &file),
            None => file,
        }
    }
}

impl Restore<'_, RestoreJob> {
    /// Looks up the manifest of the job's backup, in this cluster's store or another cluster's.
    pub(super) async fn source_manifest(&self) -> StepResult<BackupLookup> {
        let backup = self.record.backup;
        let Some(source) = &self.record.source_store else {
            return self
                .context
                .look_up_backup(backup, &self.store_and_generation.store)
                .await;
        };
        let manifest = match self.context.source_stores.open_other_store(&source.url) {
            Ok(store) => store.manifest(source, backup).await,
            Err(refusal) => Err(refusal),
        };
        match manifest {
            Ok(manifest) => Ok(BackupLookup::Usable(Box::new(manifest))),
            Err(Refusal::StateUnreadable(why)) => Err(WaitReason::BackupUnreadable(why).into()),
            Err(refusal) => Ok(BackupLookup::Unusable(prefix_error_with_store_url(
                &source.url,
                refusal.message(),
            ))),
        }
    }
}
