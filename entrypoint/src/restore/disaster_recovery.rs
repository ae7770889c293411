//! Disaster recovery: restores all collections into a new cluster before it serves clients.
//!
//! `planner::restore::disaster_recovery` decides the next step and what may be deleted. All state is in one record in
//! Qdrant's cluster metadata, so the next leader resumes where this one stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use planner::cluster::view::ClusterView;
use planner::ids::Token;
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::{
    CLUSTER_IDENTITY_KEY, ClusterIdentity, CollectionProgress, RESTORE_PROGRESS_KEY,
    RestoreProgress,
};
use planner::restore::choose::{
    ChosenBackup, SkipReason, choose_after_total_loss, has_nothing_to_recover,
};
use planner::restore::decision::{self, DecisionEffect, OperatorRestoreDecision};
use planner::restore::disaster_recovery::{self, RestoreStep};
use planner::restore::fallback;
use planner::restore::replicas::{COLLECTIONS_PER_BATCH, should_rebalance_first};
use planner::restore::wait_reason::{DecisionReason, NewerBackup, WaitReason};
use tokio::time::Instant;

use super::aliases_and_quotas::restore_quotas;
use super::batch::{BatchOutcome, CollectionToRestore};
use super::context::{BackupLookup, RecordAtStepStart, RestoreContext, StoreAndGeneration};
use super::driver::{Restore, RestoreRecord};
use super::fold::LogOutcome;
use super::foreign_data;
use super::outcome::{StepError, StepResult, transient};
use super::{PAUSE, STALL_TIMEOUT};
use crate::backup::catalog::BackupCatalog;
use crate::events;
use crate::qdrant::metadata;
use crate::qdrant::probe_commit;

/// How long to wait for the desired number of tasks before creating collections.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long Qdrant must keep rejecting a collection before the cluster serves the others without it.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads this generation's restore record. If the record has to be created first, writes it and returns `None`.
pub(super) async fn read_or_create_record(
    context: &RestoreContext,
    scope: &StoreAndGeneration,
) -> Result<Option<(RecordAtStepStart, RestoreProgress)>> {
    let baseline = RecordAtStepStart::read(&context.client, RESTORE_PROGRESS_KEY).await?;
    let stored = metadata::DISASTER_RECOVERY_PROGRESS.parse(baseline.value.clone())?;
    let record = disaster_recovery::progress_of_generation(stored.clone(), &scope.generation)?;
    if stored.as_ref() != Some(&record) {
        context.write_record(&baseline, &record).await?;
        return Ok(None);
    }
    Ok(Some((baseline, record)))
}

/// Marks the restore as finished again in a serving cluster. A controller that was frozen while the restore finished
/// can still write a stale record, which makes Qdrant reject all writes (`patches/0012-closed-for-restore`).
pub(super) async fn mark_finished_again(context: &RestoreContext) -> Result<()> {
    let baseline = RecordAtStepStart::read(&context.client, RESTORE_PROGRESS_KEY).await?;
    match metadata::DISASTER_RECOVERY_PROGRESS.parse(baseline.value.clone()) {
        Ok(Some(late)) if !late.finished => Ok(context
            .write_record(&baseline, &disaster_recovery::marked_finished(&late))
            .await?),
        // Leave an unparsable record unchanged.
        _ => Ok(()),
    }
}

impl RestoreRecord for RestoreProgress {
    async fn next(restore: &Restore<'_, Self>) -> StepResult<()> {
        if restore.apply_decision().await? {
            return Ok(());
        }
        match disaster_recovery::next_restore_step(&restore.record) {
            RestoreStep::AlreadyFinished => Ok(()),
            RestoreStep::ChooseBackup => restore.choose().await,
            RestoreStep::DeleteLeftoverCollections(names) => restore.clear(&names).await,
            RestoreStep::RestoreCollection(..) => {
                let result = restore.next_batch().await;
                result.map_err(|error| restore.escalated(error))
            }
            RestoreStep::RestoreAliasesAndFinish(backup) => restore.finish(backup).await,
        }
    }

    fn restored(&self) -> BTreeMap<&CollectionName, bool> {
        self.collections
            .iter()
            .map(|(name, at)| (name, matches!(at, CollectionProgress::Done { .. })))
            .collect()
    }

    /// Collections need no ownership token, because clients cannot write to any during disaster recovery.
    fn closed(&self) -> &BTreeSet<CollectionName> {
        &self.closed
    }

    fn mark(&self) -> Option<&Token> {
        None
    }

    fn after_restoring(&self, name: &CollectionName, uuid: String) -> Self {
        disaster_recovery::with_collection_restored(self, name, &uuid)
    }

    fn after_bad_backup(&self, backup: BackupId, _: &str) -> (Self, bool) {
        disaster_recovery::with_backup_corrupt(self, backup)
    }

    fn explain(&self, why: String) -> String {
        why
    }
}

impl Restore<'_, RestoreProgress> {
    /// Asks for an operator's decision once an error has stalled the restore for [`STALL_TIMEOUT`].
    fn escalated(&self, error: StepError) -> StepError {
        match error {
            StepError::Transient(_)
            | StepError::CollectionConfigRejected(_)
            | StepError::NoCapacity(_)
                if self.stalled_for > STALL_TIMEOUT =>
            {
                DecisionReason::Stalled(error.into_message()).into()
            }
            other => other,
        }
    }

    /// Applies a pending operator decision, and returns whether one was applied.
    async fn apply_decision(&self) -> StepResult<bool> {
        let decision = metadata::OPERATOR_RESTORE_DECISION
            .read(&self.context.client)
            .await;
        let Some(decision) = decision.map_err(|error| transient(&error))? else {
            return Ok(false);
        };
        self.context.set_activity_prefix(None);
        match decision::effect_of_decision(&self.record, &decision) {
            DecisionEffect::NoChange => Ok(false),
            DecisionEffect::CannotApply(why) => {
                let (by, why) = (decision.decided_by, why.to_string());
                Err(DecisionReason::RequestNotApplicable { by, why }.into())
            }
            DecisionEffect::AcceptLoss => {
                // Applying the decision can take a minute.
                self.context.publish_needs_decision(None);
                self.accept_loss(&decision).await
            }
            DecisionEffect::UseBackup(backup) => {
                self.use_backup(&decision, backup).await.map(|()| true)
            }
        }
    }

    /// Switches to the backup that an operator chose, overriding the automatic choice.
    async fn use_backup(
        &self,
        decision: &OperatorRestoreDecision,
        backup: BackupId,
    ) -> StepResult<()> {
        let manifest = match self
            .context
            .look_up_backup(backup, &self.store_and_generation.store)
            .await?
        {
            BackupLookup::Usable(manifest) => manifest,
            BackupLookup::Unusable(why) => {
                return Err(DecisionReason::ChosenBackupUnusable(why).into());
            }
        };
        self.ensure_no_foreign_data().await?;
        let begun = disaster_recovery::with_chosen_backup(
            &decision::without_chosen_backup(&self.record),
            &manifest,
        );
        self.begin(&begun, &manifest, Some(&decision.decided_by))
            .await
    }

    /// Chooses a backup and records its collections before any is created.
    async fn choose(&self) -> StepResult<()> {
        let (context, record) = (self.context, &self.record);
        let view = context.read_cluster(&self.store_and_generation).await?;
        self.complete_formation(&view).await?;
        // A task that joins later gets its replicas by shard transfer, which is slower.
        disaster_recovery::check_enough_tasks_joined(&view, self.stalled_for > JOIN_TIMEOUT)?;
        if self.adopt_stored_choice().await? {
            return Ok(());
        }
        let oldest = context
            .shared_state
            .borrow()
            .status
            .oldest_qdrant_version
            .clone();
        let catalog = BackupCatalog::read(
            &context.backup_store,
            &self.store_and_generation.store,
            &context.oldest_qdrant_version(),
        )
        .await
        .map_err(|error| self.escalated(error.into()))?;
        let (chosen, others) = choose_after_total_loss(catalog.backups(), record);
        let ChosenBackup {
            backup,
            verify_before_restore,
            skipped_newer_backups,
        } = chosen;
        // An unreadable backup may be the newest one, or may list collections that the others do not have.
        if let Some(why) = catalog.first_read_error() {
            return Err(self.escalated(WaitReason::BackupUnreadable(why).into()));
        }
        if let Some((backup, why)) = skipped_newer_backups
            .iter()
            .find(|(_, why)| !why.allows_automatic_fallback())
        {
            let what = NewerBackup(*backup, why.clone());
            if let (SkipReason::NewerQdrant(..), Observed::Unknown(why)) = (why, &oldest) {
                return Err(self.escalated(WaitReason::VersionsUnknown(what, why.clone()).into()));
            }
            if matches!(why, SkipReason::IncompleteCollections(_)) {
                self.ensure_no_foreign_data().await?;
                if self.fold_log(catalog.backups()).await? == LogOutcome::Folded {
                    return Ok(());
                }
            }
            return Err(DecisionReason::NewerBackupSkipped(what).into());
        }
        let Some(backup) = backup else {
            self.ensure_no_foreign_data().await?;
            match self.fold_log(catalog.backups()).await? {
                LogOutcome::Folded => return Ok(()),
                LogOutcome::AddsNothing if has_nothing_to_recover(catalog.backups(), record) => {
                    return self.finish(None).await;
                }
                LogOutcome::AddsNothing | LogOutcome::Unused => {}
            }
            let why = match skipped_newer_backups.first() {
                Some((backup, why)) => DecisionReason::NoRestorableBackup(*backup, why.clone()),
                None => DecisionReason::NoBackups,
            };
            return Err(why.into());
        };
        let manifest = context.manifest(backup).await?;
        self.ensure_no_foreign_data().await?;
        if self.fold_log(catalog.backups()).await? == LogOutcome::Folded {
            return Ok(());
        }
        for (backup, why) in &skipped_newer_backups {
            tracing::warn!(
                event = events::RESTORE_SKIPPED,
                "Skipping backup {backup}: {why}"
            );
        }
        if verify_before_restore {
            self.context.publish_needs_decision(None);
            context.verify_backup(&manifest).await?;
        }
        for (name, from) in others.iter().filter(|(_, from)| **from < backup) {
            tracing::warn!(
                event = events::RESTORE_SKIPPED,
                "Collection {name} is incomplete or corrupt in backup {backup}; restoring it from backup {from}"
            );
        }
        let mut record = record.clone();
        let chosen = catalog
            .backups()
            .iter()
            .find(|seen| seen.id == backup)
            .and_then(|seen| seen.contents());
        let bad = chosen
            .iter()
            .flat_map(|it| &it.collections)
            .filter(|(_, collection)| collection.failed_verification);
        record
            .corrupt_collections
            .extend(bad.map(|(name, _)| (backup, name.clone())));
        let begun = disaster_recovery::with_backup_and_fallbacks(&record, &manifest, others);
        self.ensure_backup_files_exist(&begun).await?;
        self.begin(&begun, &manifest, None).await
    }

    /// Restores the next batch of collections. A batch that Qdrant rejects entirely is skipped, so that it does not
    /// block the others.
    async fn next_batch(&self) -> StepResult<()> {
        let mut first_refusals = None;
        loop {
            let mut refused: BTreeMap<BackupId, (Vec<String>, String)> = BTreeMap::new();
            for pending in
                disaster_recovery::pending_collections(&self.record).chunks(COLLECTIONS_PER_BATCH)
            {
                let mut outcome = self.restore_pending(pending).await?;
                self.record_given_up_replays(&outcome).await?;
                outcome.failures.retain(|(name, failure)| {
                    let (StepError::CollectionConfigRejected(why), Some(backup)) = (
                        failure,
                        disaster_recovery::source_backup(&self.record, name),
                    ) else {
                        return true;
                    };
                    let (names, _) = refused.entry(backup).or_insert((Vec::new(), why.clone()));
                    names.push(name.0.clone());
                    false
                });
                if outcome.record_to_write.is_some() || !outcome.failures.is_empty() {
                    return self
                        .record_outcome(outcome, |record, backup, name, _| {
                            disaster_recovery::with_collection_corrupt(record, backup, name)
                        })
                        .await;
                }
            }
            let whys: Vec<_> = refused.values().map(|(_, why)| why.as_str()).collect();
            let why = whys.join("; ");
            let Some(without) = disaster_recovery::without_rejected_collections(&self.record)
            else {
                return Err(StepError::CollectionConfigRejected(why));
            };
            if first_refusals.get_or_insert_with(Instant::now).elapsed() >= REJECTION_TIMEOUT {
                for (backup, (names, why)) in refused {
                    tracing::error!(
                        event = events::RESTORE_SKIPPED,
                        "Qdrant rejects {} from backup {backup} ({why}); serving only the other collections",
                        names.join(", ")
                    );
                }
                return self.write_record(&without).await;
            }
            self.context.publish_activity(&why);
            tokio::time::sleep(PAUSE).await;
            self.ensure_same_term_and_record().await?;
        }
    }

    /// Marks cluster formation as complete once the service's desired number of tasks has joined. Otherwise a service
    /// that was scaled in before the total loss would wait forever to reach its former size.
    async fn complete_formation(&self, view: &ClusterView) -> StepResult<()> {
        if !disaster_recovery::has_all_desired_tasks(view) {
            return Ok(());
        }
        let client = &self.context.client;
        let baseline = RecordAtStepStart::read(client, CLUSTER_IDENTITY_KEY).await?;
        let formed = metadata::CLUSTER_IDENTITY
            .read(client)
            .await
            .map_err(|error| transient(&error))?;
        // If the cluster identity is missing, the reconcile loop will publish it shortly, as this generation's first
        // record.
        let own_cluster =
            formed.filter(|formed| formed.generation == self.store_and_generation.generation);
        let formed = own_cluster.ok_or(WaitReason::NotFormed)?;
        let complete = ClusterIdentity {
            reached_initial_size: true,
            ..formed
        };
        self.context.write_record(&baseline, &complete).await?;
        tracing::info!(
            event = events::PUBLISHED,
            generation = complete.generation.number,
            complete = true
        );
        // Return an error to force a delay. Otherwise the next step would run before the reconcile loop sees this
        // write, and would repeat the write.
        Err(WaitReason::FormationJustCompleted.into())
    }

    /// Fails if the cluster already holds data of unknown origin. Empty collections are allowed, because applications
    /// create their collections when they find none.
    async fn ensure_no_foreign_data(&self) -> StepResult<()> {
        if !self.record.collections.is_empty() || !self.record.abandoned_backups.is_empty() {
            return Ok(());
        }
        let data =
            foreign_data::find_data_outside_restore(&self.context.client, &self.record).await;
        match data.map_err(|error| transient(&error))? {
            Some(name) => Err(DecisionReason::ForeignData(name).into()),
            None => Ok(()),
        }
    }

    async fn begin(
        &self,
        begun: &RestoreProgress,
        manifest: &BackupManifest,
        by: Option<&str>,
    ) -> StepResult<()> {
        self.write_record(begun).await?;
        let collections = begun.collections.len();
        tracing::info!(
            event = events::RESTORE_BEGUN,
            by,
            "Restoring backup {} from {}: {collections} collections",
            manifest.backup,
            manifest.started
        );
        Ok(())
    }

    /// Deletes collections left over from a previously chosen backup, and those whose loss an operator accepted.
    async fn clear(&self, names: &[CollectionName]) -> StepResult<()> {
        for name in names {
            self.delete(name).await?;
        }
        self.write_record(&disaster_recovery::without_collections(&self.record, names))
            .await
    }

    /// Deletes a collection that the restore created, after checking that the record is unchanged.
    async fn delete(&self, name: &CollectionName) -> StepResult<()> {
        let client = &self.context.client;
        let existing = client.collections().await;
        if !existing
            .map_err(|error| transient(&error))?
            .contains(&name.0)
        {
            return Ok(());
        }
        disaster_recovery::may_delete_collection(
            &self.record,
            &self.store_and_generation.generation,
            name,
        )
        .map_err(|why| WaitReason::DeletionRefused(name.clone(), why))?;
        self.ensure_not_loading(name).await?;
        probe_commit(client)
            .await
            .map_err(|error| transient(&error))?;
        if self.drop_collection(name).await? {
            tracing::info!(
                event = events::RESTORE_CLEARED,
                "Deleted partially restored collection {name}"
            );
        }
        Ok(())
    }

    async fn restore_pending(
        &self,
        pending: &[(BackupId, CollectionName)],
    ) -> StepResult<BatchOutcome<RestoreProgress>> {
        let mut manifests = BTreeMap::new();
        for backup in pending
            .iter()
            .map(|(backup, _)| *backup)
            .collect::<BTreeSet<_>>()
        {
            manifests.insert(backup, self.context.manifest(backup).await?);
        }
        let mut sources = Vec::new();
        for (backup, target_name) in pending {
            let found = manifests.get(backup).and_then(|manifest| {
                let manifest_entry = manifest
                    .collections
                    .iter()
                    .find(|manifest_entry| manifest_entry.name == *target_name);
                Some((manifest, manifest_entry?))
            });
            let (manifest, manifest_entry) =
                found.ok_or_else(|| WaitReason::NotInBackup(*backup, target_name.clone()))?;
            if !manifest_entry.has_all_shards {
                // A record that 0.1.0 has left in the cluster metadata does not name the older backup to use for an
                // incomplete collection, so choose the backups again.
                let record_to_write = Some(decision::without_chosen_backup(&self.record));
                return Ok(BatchOutcome {
                    record_to_write,
                    failures: Vec::new(),
                });
            }
            sources.push(CollectionToRestore {
                manifest,
                manifest_entry,
                target_name,
                kept_from: &[],
                holders: None,
                is_temporary: false,
            });
        }
        let existing = self.find_existing_collections(&sources).await?;
        for target_name in &existing.not_resumable {
            self.delete(target_name).await?;
        }
        let restored = self.record.restored();
        let entries = manifests.values().flat_map(|it| &it.collections);
        let left =
            entries.filter(|manifest_entry| restored.get(&manifest_entry.name) == Some(&false));
        let files = left.flat_map(|manifest_entry| &manifest_entry.files);
        self.context
            .set_rebalancing_allowed(should_rebalance_first(files));
        Ok(self.restore_batch(&sources, &existing).await)
    }

    /// Checks the restored collections once more, restores aliases and quotas, and marks the restore as finished.
    async fn finish(&self, backup: Option<BackupId>) -> StepResult<()> {
        let (context, record) = (self.context, &self.record);
        let view = context.read_cluster(&self.store_and_generation).await?;
        // No task serves clients until cluster formation is complete. If the service has been scaled in, only the
        // restore can mark formation as complete.
        self.complete_formation(&view).await?;
        if !view.service.reached_initial_size {
            return Err(WaitReason::FormationIncomplete.into());
        }
        let uuids = context.collection_uuids().await?;
        let lost = disaster_recovery::collections_lost_since_restore(&view, &uuids, record)?;
        if !lost.is_empty() {
            // The peers that held these collections died, or a stale controller recreated the collections. No client
            // has been served yet, so restoring them again loses nothing.
            return self
                .write_record(&disaster_recovery::with_collections_pending(record, &lost))
                .await;
        }
        let sources: BTreeSet<_> = record
            .fallback_backups
            .values()
            .copied()
            .chain(backup)
            .collect();
        let mut manifests = Vec::new();
        for source in sources {
            match context.manifest(source).await {
                Ok(manifest) => manifests.push(manifest),
                Err(why) if record.loss_accepted_by.is_none() => return Err(why),
                // The store itself may be lost. An operator who accepted the loss wants the cluster to serve anyway.
                Err(why) => {
                    let why = why.into_message();
                    tracing::warn!(
                        event = events::RESTORE_WAITS,
                        "Cannot restore the aliases, continuing without them: {why}"
                    );
                }
            }
        }
        let aliases = fallback::aliases_to_restore(record, &manifests);
        let closed: BTreeSet<_> = aliases.keys().cloned().map(CollectionName).collect();
        if closed != record.closed {
            let closing = RestoreProgress {
                closed,
                ..record.clone()
            };
            return self.write_record(&closing).await;
        }
        self.restore_aliases(aliases).await?;
        let chosen = manifests
            .iter()
            .find(|manifest| Some(manifest.backup) == backup);
        if let Some(manifest) = chosen.filter(|_| record.loss_accepted_by.is_none()) {
            restore_quotas(context, manifest).await?;
            self.pin_backups_to_report_loss(manifest).await?;
        }
        // Check the collections again, because the steps above take time. Once the restore is marked as finished, a
        // collection that a stale controller has deleted would never be restored.
        let uuids = context.collection_uuids().await?;
        if !disaster_recovery::collections_lost_since_restore(&view, &uuids, record)?.is_empty() {
            return Err(StepError::StateChangedConcurrently(
                "a restored collection was deleted or replaced before the restore finished"
                    .to_owned(),
            ));
        }
        self.write_record(&disaster_recovery::marked_finished(record))
            .await?;
        let result = match backup {
            Some(backup) => format!(
                "restored {} collections from backup {backup}; later writes are lost",
                record.collections.len()
            ),
            None if record.deleted_collections.is_empty() => {
                "starting an empty cluster without a backup; all earlier data is lost".to_owned()
            }
            None => "all collections had been deleted, so none was restored".to_owned(),
        };
        tracing::warn!(
            event = events::RESTORE_FINISHED,
            accepted = record.loss_accepted_by.as_deref(),
            "Disaster recovery finished: {result}"
        );
        Ok(())
    }
}
