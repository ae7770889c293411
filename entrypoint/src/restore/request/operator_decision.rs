//! Turns a request into an operator's decision: to use another backup in a disaster recovery, or to accept a loss.

use std::collections::BTreeSet;

use planner::backup::catalog::CatalogedBackup;
use planner::backup::catalog::unexpectedly_missing_collections;
use planner::names::CollectionName;
use planner::operations::Work;
use planner::records::{self, FORMAT, RestoreProgress};
use planner::release::is_older_version;
use planner::restore::decision::{self, OperatorRestoreDecision, RestoreChoice};
use planner::restore::request::{check_qdrant_version, newest_usable_backup};
use planner::restore::{deleted_collections, disaster_recovery};
use planner::time::Utc;

use super::{
    AcceptedRequest, LocalView, RequestError, RestoreRequest, RestoreRequests, conflict, loss,
    validate,
};
use crate::backup::catalog::BackupCatalog;
use crate::clock::now_utc;
use crate::log::error_chain;
use crate::qdrant::metadata;
use crate::restore::foreign_data;

impl RestoreRequests {
    /// Handles a request while the tasks form no cluster, because they wait for an operator to choose a backup.
    pub(crate) async fn choose_before_recovery(
        &self,
        mut request: RestoreRequest,
        here: &LocalView,
        expected_lost: Option<&BTreeSet<CollectionName>>,
    ) -> Result<AcceptedRequest, RequestError> {
        let by = validate(&request)?;
        self.admit(&request, Work::ChooseBackup).await?;
        let has_more = request.collection.is_some() || request.until.is_some();
        if has_more || request.replace_existing || request.accept_loss {
            return conflict(
                "the cluster is lost, and waits for the backup to restore: pass only --backup ID",
            );
        }
        let backup = match request.backup {
            Some(backup) => backup,
            None => newest_usable_backup(self.backups(here).await?.backups(), &request)?,
        };
        request.backup = Some(backup);
        let at = now_utc().ok_or_else(|| {
            RequestError::StateUnreadable("system time is out of range".to_owned())
        })?;
        // The generation that restores the backup has not begun. It adopts the decision.
        let generation = self.read(backup).await?.provenance.generation;
        let record = disaster_recovery::initial_progress(generation);
        let decision = self.decide(&request, record, here, by, at).await?;
        loss::ensure_losses_expected(&decision.collections_accepted_as_lost, expected_lost)?;
        if !request.dry_run {
            let mut records = self.backup_store.cluster_records();
            let stored = records.record_restore_choice(decision.clone()).await;
            stored.map_err(|error| RequestError::StateUnreadable(error_chain(&error)))?;
        }
        Ok(AcceptedRequest::OperatorDecision(decision))
    }

    /// Handles a request that arrives during disaster recovery.
    pub(super) async fn decide(
        &self,
        request: &RestoreRequest,
        record: RestoreProgress,
        here: &LocalView,
        decided_by: String,
        decided_at: Utc,
    ) -> Result<OperatorRestoreDecision, RequestError> {
        let beside =
            request.collection.is_some() || request.switch_alias || request.replace_existing;
        let choice = match (request.backup, request.accept_loss) {
            (Some(backup), false) if !beside => RestoreChoice::UseBackup(backup),
            (None, true) => RestoreChoice::AcceptLoss,
            _ => {
                return conflict(
                    "disaster recovery is in progress: until it finishes, the only accepted requests are --backup ID alone, which switches to that backup, and --accept-loss",
                );
            }
        };
        let mut decision = OperatorRestoreDecision {
            format: FORMAT,
            generation: record.generation.clone(),
            decided_by,
            decided_at,
            choice,
            collections_accepted_as_lost: BTreeSet::new(),
        };
        let done = record.collections.iter();
        let done = done
            .filter(|(_, progress)| matches!(progress, records::CollectionProgress::Done { .. }));
        let mut kept: BTreeSet<_> = done.map(|(name, _)| name.clone()).collect();
        let catalog = self.backups(here).await;
        if let RestoreChoice::UseBackup(backup) = choice {
            if !matches!(self.backup_store.deletion_reason(backup).await, Ok(None)) {
                return conflict(format!(
                    "backup {backup} is being deleted, or its deletion status is unreadable"
                ));
            }
            let manifest = self.read(backup).await?;
            if here.store_id.as_ref() != Some(&manifest.provenance.store_id) {
                return conflict(format!("backup {backup} belongs to another cluster"));
            }
            let oldest = here.oldest_qdrant_version.known().map(String::as_str);
            let made_by = &manifest.provenance.qdrant_version;
            if !request.allow_newer_qdrant_backup
                && is_older_version(oldest, Some(made_by)) != Some(false)
            {
                let seen = catalog.as_ref().map_or(&[][..], BackupCatalog::backups);
                match seen
                    .iter()
                    .find(|seen| seen.id == backup)
                    .and_then(CatalogedBackup::contents)
                {
                    Some(contents) => check_qdrant_version(backup, contents, request)?,
                    None => {
                        return conflict(format!(
                            "backup {backup} was created by Qdrant {made_by}, and the running version may not be able to \
                             restore it: pass --newer-qdrant to restore it anyway"
                        ));
                    }
                }
            }
            let begun = disaster_recovery::with_chosen_backup(&record, &manifest)
                .collections
                .into_iter();
            let pending =
                begun.filter(|(_, progress)| *progress == records::CollectionProgress::Pending);
            kept = pending.map(|(name, _)| name).collect();
        }
        // If backups are unreadable, the store may be lost. Record the request: the leader checks it again.
        if decision::effect_of_decision(&record, &decision) == decision::DecisionEffect::AcceptLoss
            && let Ok(catalog) = &catalog
            && let Err(why) = decision::may_start_empty(&record, catalog.backups())
            && foreign_data::find_data_outside_restore(&self.qdrant, &record)
                .await?
                .is_none()
        {
            return conflict(why);
        }
        decision.collections_accepted_as_lost = match catalog {
            Ok(catalog) => deleted_collections::lost_if_only_restoring(catalog.backups(), &kept),
            // The store may be permanently lost, so do not wait for it.
            Err(RequestError::StateUnreadable(why)) => {
                tracing::warn!(
                    "Cannot read the backups, so the list of lost collections may be incomplete: {why}"
                );
                BTreeSet::new()
            }
            Err(why) => return Err(why),
        };
        // The catalog omits the collections of a backup that it cannot read.
        let unrestored = record
            .collections
            .keys()
            .filter(|name| !kept.contains(name));
        decision
            .collections_accepted_as_lost
            .extend(unrestored.cloned());
        if let decision::DecisionEffect::CannotApply(why) =
            decision::effect_of_decision(&record, &decision)
        {
            return conflict(why);
        }
        Ok(decision)
    }

    /// Writes the operator's restore decision to the cluster metadata, unless this is a dry run.
    pub(super) async fn record_decision(
        &self,
        request: &RestoreRequest,
        decision: OperatorRestoreDecision,
        expected_lost: Option<&BTreeSet<CollectionName>>,
    ) -> Result<AcceptedRequest, RequestError> {
        loss::ensure_losses_expected(&decision.collections_accepted_as_lost, expected_lost)?;
        if !request.dry_run {
            metadata::OPERATOR_RESTORE_DECISION
                .write(&self.qdrant, &decision)
                .await?;
        }
        Ok(AcceptedRequest::OperatorDecision(decision))
    }

    /// Accepts the loss of collections that existed in earlier generations and whose deletion was never recorded. The
    /// next backup records them as deleted, so backups without them are no longer skipped.
    pub(super) async fn accept_earlier_loss(
        &self,
        here: &LocalView,
        decided_by: String,
        decided_at: Utc,
    ) -> Result<OperatorRestoreDecision, RequestError> {
        self.catch_up().await?;
        let formed = metadata::CLUSTER_IDENTITY.read(&self.qdrant).await?;
        let formed = formed.ok_or_else(|| {
            RequestError::StateUnreadable("the cluster has not formed yet".to_owned())
        })?;
        let collections_accepted_as_lost =
            unexpectedly_missing_collections(self.backups(here).await?.backups());
        if collections_accepted_as_lost.is_empty() {
            return conflict(
                "there is no loss to accept: no disaster recovery is in progress, and no collection is missing from the newest backup",
            );
        }
        Ok(OperatorRestoreDecision {
            format: FORMAT,
            generation: formed.generation,
            decided_by,
            decided_at,
            choice: RestoreChoice::AcceptLoss,
            collections_accepted_as_lost,
        })
    }
}
