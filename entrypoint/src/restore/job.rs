//! Runs a manual restore while the cluster serves its other collections.
//! `planner::restore::job` decides each step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::BackupKind;
use planner::records::backup::ids::BackupId;
use planner::records::{
    JOB_TOKEN_FIELD, JobCollectionState, RestoreJob, RestoreJobState, RestoreKind, UndoBackup,
};
use planner::restore::disaster_recovery::MAX_CORRUPT_BACKUP_ATTEMPTS;
use planner::restore::job::{self, JobStep};
use planner::restore::rollback::with_job_aborted;
use planner::restore::upload;
use qdrant_api::CollectionIdentity;

use super::batch::CollectionToRestore;
use super::context::BackupLookup;
use super::driver::{Restore, RestoreRecord};
use super::outcome::{StepError, StepResult};
use super::rollback::list;
use super::upload::{Turn, UNDO_BACKUP_KEEP};
use crate::events;

impl RestoreRecord for RestoreJob {
    async fn next(restore: &Restore<'_, Self>) -> StepResult<()> {
        let step = job::next_job_step(&restore.record);
        if let JobStep::BackUpReplacedCollections | JobStep::MarkCollectionsRestoring(_) = step
            && let Some(after) = restore.job_for_closed_name().await?
        {
            return restore.write_record(&after).await;
        }
        match step {
            JobStep::Ended => Ok(()),
            JobStep::Fold(until) => restore.fold_until(until).await,
            JobStep::RestoreLostShards => restore.restore_lost_shards().await,
            JobStep::CloseReplacedCollections => restore.close_replaced().await,
            JobStep::BackUpReplacedCollections => restore.back_up_replaced().await,
            JobStep::MarkCollectionsRestoring(names) => restore.claim(&names).await,
            JobStep::RestoreCollections(names) => restore.restore_collections(&names).await,
            JobStep::RecheckRestoredCollections => restore.check().await,
            JobStep::PutPointsBack(progress) => restore.put_points_back(progress).await,
            JobStep::EndPutBack => restore.end_put_back().await,
            JobStep::AssignAliases => restore.assign_aliases().await,
            JobStep::RollBack(names, why) => restore.roll_back(&names, &why).await,
        }
    }

    fn restored(&self) -> BTreeMap<&CollectionName, bool> {
        self.collections
            .values()
            .map(|target| {
                (
                    &target.name_in_backup,
                    // The points of a temporary collection are still to be put back.
                    matches!(target.state, JobCollectionState::Done { .. })
                        && self.put_back.is_none(),
                )
            })
            .collect()
    }

    fn closed(&self) -> &BTreeSet<CollectionName> {
        &self.closed
    }

    fn mark(&self) -> Option<&Token> {
        Some(&self.token)
    }

    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self {
        job::with_collection_state(self, name, JobCollectionState::Done { uuid })
    }

    fn after_bad_backup(&self, backup: BackupId, why: &str) -> (Self, bool) {
        let after = job::with_backup_corrupt(
            self,
            &format!(
                "backup {backup}{}: {why}",
                self.source_store_message_suffix()
            ),
        );
        let given_up = after.times_found_corrupt >= MAX_CORRUPT_BACKUP_ATTEMPTS;
        (after, given_up)
    }

    fn explain(&self, why: String) -> String {
        format!(
            "{}{} by {}: {why}",
            self.backup,
            self.source_store_message_suffix(),
            self.requested_by
        )
    }
}

impl Restore<'_, RestoreJob> {
    /// Records that this job is about to create these collections. Aborts the job if a name is already in use.
    async fn claim(&self, names: &[CollectionName]) -> StepResult<()> {
        let (in_use, mut after) = (self.context.names_in_use().await?, self.record.clone());
        match self.plan_turn().await? {
            Turn::Restores(backup) => after.backup = backup,
            Turn::Becomes(job) => return self.write_record(&job).await,
        }
        for name in names {
            if in_use.contains(name) && self.record.gives_up_its_name_for(name).is_none() {
                return self
                    .abort(format!("a collection or alias named {name} now exists"))
                    .await;
            }
            after = job::with_collection_state(&after, name, JobCollectionState::Restoring);
        }
        let term = self.record_at_step_start.term;
        self.context.claimed_in_term.store(term, Ordering::Relaxed);
        self.write_record(&after).await
    }

    async fn restore_collections(&self, names: &[CollectionName]) -> StepResult<()> {
        let backup = self.record.backup;
        let mut manifest = match self.source_manifest().await? {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => return self.abort(why).await,
        };
        let mut other_backups = Vec::new();
        if manifest.kind() == BackupKind::Upload {
            let undo = self.undo_manifest().await?;
            if let Err(why) = upload::add_kept_shards(&self.record, &mut manifest, undo.as_ref()) {
                return self.abort(why.into()).await;
            }
            other_backups.extend(undo);
            other_backups.extend(self.accepted_manifest().await?);
        }
        let mut sources = Vec::new();
        for (target_name, target) in self
            .record
            .collections
            .iter()
            .filter(|(target_name, _)| names.contains(target_name))
        {
            let from = &target.name_in_backup;
            let mut entries = manifest.collections.iter();
            let Some(manifest_entry) = entries.find(|manifest_entry| {
                manifest_entry.name == *from
                    && (manifest_entry.has_all_shards || manifest.kind() == BackupKind::Upload)
            }) else {
                return self
                    .abort(format!(
                        "collection {from} is missing or incomplete in backup {backup}"
                    ))
                    .await;
            };
            sources.push(CollectionToRestore {
                manifest: &manifest,
                manifest_entry,
                target_name,
                kept_from: &other_backups,
                holders: None,
                is_temporary: self.record.put_back.is_some(),
            });
        }
        let holders = match self.record.keeps_names {
            true => self.holders_of_downloads(&sources).await?,
            false => Vec::new(),
        };
        for (source, holders) in sources.iter_mut().zip(&holders) {
            source.holders = holders.as_ref();
        }
        for name in names {
            if let Deletion::Foreign(why) = self.delete_for_its_name(name).await? {
                return self.abort(why).await;
            }
        }
        let existing = self.find_existing_collections(&sources).await?;
        for target_name in &existing.not_resumable {
            if let Deletion::Foreign(why) = self.delete_own(target_name).await? {
                return self.abort(why).await;
            }
        }
        let outcome = self.restore_batch(&sources, &existing).await;
        let recorded = self.record_outcome(outcome, |job, backup, _, why| {
            job.after_bad_backup(backup, why)
        });
        match recorded.await {
            // Another attempt would take the room that the other collections need for their writes.
            Err(StepError::NoCapacity(why)) => self.abort(why).await,
            Err(StepError::CollectionConfigRejected(why)) => self.abort(why).await,
            other => other,
        }
    }

    /// Deletes the collection if it exists and this job created it.
    pub(super) async fn delete_own(&self, name: &CollectionName) -> StepResult<Deletion> {
        // Loads are awaited only for the job's own collection, and a client may replace that meanwhile.
        for awaits_loads in [false, true] {
            if awaits_loads {
                self.ensure_not_loading(name).await?;
            }
            let Some(identity) = self.identity(name).await? else {
                return Ok(Deletion::Gone);
            };
            if let Err(why) =
                job::may_delete_own_collection(&self.record, name, mark(&identity).as_ref())
            {
                return Ok(Deletion::Foreign(format!(
                    "refusing to delete collection {name}: {why}"
                )));
            }
        }
        self.drop_collection(name).await?;
        tracing::info!(
            event = events::RESTORE_CLEARED,
            "Deleted collection {name}, which the restore had created"
        );
        Ok(Deletion::Gone)
    }

    pub(super) async fn identity(
        &self,
        name: &CollectionName,
    ) -> StepResult<Option<CollectionIdentity>> {
        Ok(self.context.collection_identities().await?.remove(&name.0))
    }

    /// Checks the restored collections once more before aliases point clients to them.
    async fn check(&self) -> StepResult<()> {
        let naming = || job::with_job_state(&self.record, RestoreJobState::AssigningAliases);
        let after = self.after_damage().await?.unwrap_or_else(naming);
        self.write_record(&after).await
    }

    /// What becomes of the job if one of its restored collections is no longer whole.
    pub(super) async fn after_damage(&self) -> StepResult<Option<RestoreJob>> {
        let identities = self.context.collection_identities().await?;
        let foreign = self.record.collections.keys().find(|name| {
            let identity = identities.get(&name.0);
            identity.is_some_and(|identity| mark(identity).as_ref() != Some(&self.record.token))
        });
        if let Some(name) = foreign {
            let why = format!("a client has replaced collection {name}");
            return Ok(Some(with_job_aborted(&self.record, &why)));
        }
        // These collections lost their replicas or were recreated by a stale controller. Restore them again.
        let lost = self.lost().await?;
        Ok((!lost.is_empty()).then(|| {
            lost.iter().fold(self.record.clone(), |job, name| {
                job::with_collection_state(&job, name, JobCollectionState::Restoring)
            })
        }))
    }

    pub(super) async fn lost(&self) -> StepResult<Vec<CollectionName>> {
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        let uuids = self.context.collection_uuids().await?;
        Ok(job::collections_to_restore_again(
            &view,
            &uuids,
            &self.record,
        )?)
    }

    /// Raises the alarm for an upload, whose client may be long gone.
    pub(super) fn report_failure(&self, ended: &RestoreJob) {
        if let Some(why) = upload::unwanted_failure(ended) {
            let names = list(ended.collections.keys());
            let alarm = format!("the snapshot for {names} was not restored: {why}");
            self.context.uploads().raise(alarm);
        }
    }

    /// The end of a message about deleted collections, which names their undo backup.
    pub(super) fn way_back(&self) -> String {
        match self.record.undo_backup {
            Some(UndoBackup::Made(backup)) if self.record.kind() == RestoreKind::Upload => {
                let days = UNDO_BACKUP_KEEP.as_secs() / 86_400;
                format!("; backup {backup} has the former data for {days} days")
            }
            Some(UndoBackup::Made(backup)) => format!("; backup {backup} has the former data"),
            Some(UndoBackup::Pending) | None => String::new(),
        }
    }
}

pub(super) enum Deletion {
    /// The collection was deleted or did not exist.
    Gone,
    /// The collection was kept, because the job may not delete it. Holds the reason.
    Foreign(String),
}

pub(super) fn mark(collection: &CollectionIdentity) -> Option<Token> {
    let mark = collection.metadata.get(JOB_TOKEN_FIELD)?.as_str()?;
    Some(Token(mark.to_owned()))
}
