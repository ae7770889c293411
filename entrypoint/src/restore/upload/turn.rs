//! The steps that plan an upload again once its name is closed. `planner::restore::upload_turn` gives the reasons.

use std::time::Duration;

use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection};
use planner::records::{RestoreJob, RestoreJobState, UndoBackup};
use planner::restore::job::with_job_state;
use planner::restore::request::ExistingCollections;
use planner::restore::rollback::with_job_aborted;
use planner::restore::upload::restore_request;
use planner::restore::upload_turn::{collection_after, job_for_closed_name};

use crate::backup::describe_collection::describe_one;
use crate::backup::import::publish;
use crate::restore::context::BackupLookup;
use crate::restore::driver::Restore;
use crate::restore::fold::KEEP;
use crate::restore::outcome::StepResult;

/// How long the name may stay closed while the collection's settings are unreadable.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(60);

/// What an upload's job does in place of deleting its collection, or else the backup that it then restores.
pub(in crate::restore) enum Turn {
    Restores(BackupId),
    Becomes(Box<RestoreJob>),
}

impl Restore<'_, RestoreJob> {
    /// The job of an upload whose name means another collection, or has other aliases, than when it was planned.
    pub(in crate::restore) async fn job_for_closed_name(&self) -> StepResult<Option<RestoreJob>> {
        let job = &self.record;
        if job.closed.is_empty() || matches!(job.undo_backup, Some(UndoBackup::Made(_))) {
            return Ok(None);
        }
        let Some(upload) = self.context.upload_queue().upload_of(job).await? else {
            return Ok(None);
        };
        let manifest = match self.source_manifest().await? {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => return Ok(Some(with_job_aborted(job, &why))),
        };
        let identities = self.context.collection_identities().await?.into_iter();
        let uuids = identities.map(|(name, identity)| (CollectionName(name), identity.uuid));
        let existing = ExistingCollections {
            uuids: uuids.collect(),
            aliases: self.context.aliases().await?,
        };
        let request = restore_request(&upload, self.context.backup_interval.is_some());
        let planned = job_for_closed_name(job, &request, &manifest, &existing);
        Ok(planned.unwrap_or_else(|refusal| Some(with_job_aborted(job, refusal.message()))))
    }

    /// Plans an upload for its collection as that is now, just before it is deleted.
    pub(in crate::restore) async fn plan_turn(&self) -> StepResult<Turn> {
        let job = &self.record;
        let Some(upload) = self.context.upload_queue().upload_of(job).await? else {
            return Ok(Turn::Restores(job.backup));
        };
        let abort = |why: &str| Ok(Turn::Becomes(Box::new(with_job_aborted(job, why))));
        let accepted = match self.source_manifest().await? {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => return abort(&why),
        };
        let [stored] = accepted.collections.as_slice() else {
            return abort(&format!("backup {} is not an upload", job.backup));
        };
        let mut live = None;
        if let Some(name) = job.replaced_collections().next()
            && self.identity(name).await?.is_some()
        {
            live = match describe_one(&self.context.client, name, &[]).await {
                Ok(description) => Some(description),
                // A shard may have been lost, and its restore waits for this one.
                Err(why) if self.stalled_for > DESCRIBE_TIMEOUT => {
                    return abort(&format!("cannot read the settings of {name}: {why:#}"));
                }
                Err(why) => return Err(why.into()),
            };
        }
        match collection_after(&upload, stored, live.as_ref()) {
            Ok(Some(planned)) if planned == *stored => Ok(Turn::Restores(job.backup)),
            Ok(Some(planned)) => Ok(Turn::Restores(self.store_plan(&accepted, &planned).await?)),
            Ok(None) => Ok(Turn::Becomes(Box::new(with_job_state(
                job,
                RestoreJobState::Finished,
            )))),
            Err(refusal) => abort(refusal.message()),
        }
    }

    async fn store_plan(
        &self,
        accepted: &BackupManifest,
        planned: &ManifestCollection,
    ) -> StepResult<BackupId> {
        let manifest = |backup, ended| BackupManifest {
            backup,
            ended,
            collections: vec![planned.clone()],
            ..accepted.clone()
        };
        let store = self.context.source_stores.own_store();
        let store_id = &self.store_and_generation.store;
        let manifest = publish(store, store_id, self.context.backup_interval, manifest).await?;
        let expiry = manifest.ended.plus(KEEP);
        store.write_expiry(manifest.backup, Some(expiry)).await?;
        Ok(manifest.backup)
    }

    /// The backup whose files the holders have downloaded ahead, if the job has gone on to another.
    pub(in crate::restore) async fn accepted_manifest(&self) -> StepResult<Option<BackupManifest>> {
        let upload = self.context.upload_queue().upload_of(&self.record).await?;
        let Some(upload) = upload.filter(|upload| upload.backup != self.record.backup) else {
            return Ok(None);
        };
        let store_id = &self.store_and_generation.store;
        Ok(
            match self.context.look_up_backup(upload.backup, store_id).await? {
                BackupLookup::Usable(manifest) => Some(*manifest),
                BackupLookup::Unusable(_) => None,
            },
        )
    }
}
