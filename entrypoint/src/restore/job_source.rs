//! Points a manual restore at another cluster's store.

use anyhow::{Result, anyhow};
use planner::backup::restore::other_store::{store_to_read, with_store_url};
use planner::backup::restore::request::Refusal;
use planner::records::RestoreJob;

use super::context::{BackupLookup, RestoreContext};
use super::driver::Restore;
use super::outcome::{StepError, StepResult};
use crate::restore::serve_other_store;

impl RestoreContext {
    /// Returns a context whose `backup_store` is the store that `job` restores from.
    pub(super) fn for_job(&self, job: &RestoreJob) -> Result<Self> {
        let Some(source) = store_to_read(job) else {
            return Ok(self.clone());
        };
        let store = self.sources.open(&source.url);
        let store = store.map_err(|refusal| anyhow!(with_store_url(&source.url, refusal.why())))?;
        Ok(Self {
            backup_store: store.backups,
            other_store_job: Some(job.token.clone()),
            ..self.clone()
        })
    }

    /// The path at which tasks serve a file of `backup_store`. `file` is its [`crate::restore::serve_file::path`].
    pub(super) fn served_at(&self, file: String) -> String {
        match &self.other_store_job {
            Some(job) => serve_other_store::path(job, &file),
            None => file,
        }
    }
}

impl Restore<'_, RestoreJob> {
    /// Looks up the manifest of the job's backup, in this cluster's store or another cluster's.
    pub(super) async fn source_manifest(&self) -> StepResult<BackupLookup> {
        let backup = self.record.backup;
        let Some(source) = &self.record.source else {
            return self.context.look_up_backup(backup, &self.scope.store).await;
        };
        let manifest = match self.context.sources.open(&source.url) {
            Ok(store) => store.manifest(source, backup).await,
            Err(refusal) => Err(refusal),
        };
        match manifest {
            Ok(manifest) => Ok(BackupLookup::Usable(Box::new(manifest))),
            Err(Refusal::Unreadable(why)) => Err(StepError::Transient(why)),
            Err(refusal) => Ok(BackupLookup::Unusable(with_store_url(
                &source.url,
                refusal.why(),
            ))),
        }
    }
}
