//! Handles an operator's restore request and stores it in Qdrant's cluster metadata: either a manual restore job, or a
//! decision during disaster recovery.
//!
//! An invalid request is rejected immediately and nothing is written. The cluster metadata has no compare-and-set, so
//! the handler reads its job back and reports a conflict if it finds another one.

mod loss;
mod source_backup;

use std::collections::BTreeSet;

use axum::http::StatusCode;
use planner::backup::catalog::CatalogedBackup;
use planner::backup::folder::RecordRead;
use planner::backup::restore::capacity::check_capacity;
use planner::backup::restore::choose::unexpectedly_missing_collections;
use planner::backup::restore::decision::{self, OperatorRestoreDecision, RestoreChoice};
use planner::backup::restore::deleted_collections;
use planner::backup::restore::disaster_recovery;
use planner::backup::restore::job;
pub use planner::backup::restore::request::RestoreRequest;
use planner::backup::restore::request::{
    ExistingCollections, Refusal, check_qdrant_version, check_requested_backup,
    newest_usable_backup, plan_job_collections, resolve_collection,
};
use planner::capacity::Usage;
use planner::ids::{StoreId, TaskId, Token};
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::{self, FORMAT, RestoreJob, RestoreJobState, RestoreProgress};
use planner::release::{UNKNOWN_VERSION, is_older_version};
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::loss::{CollectionToDelete, RestoreResponse};
use super::foreign_data;
use super::sources::RestoreSources;
use crate::backup::catalog::BackupCatalog;
use crate::backup::{BackupStore, now};
use crate::config::{Config, RepairMode};
use crate::log::error_chain;
use crate::qdrant::metadata::{self, MetadataError};
use crate::qdrant::probe_commit;
use crate::runtime::pause;

const STORE_ID_UNKNOWN: &str = "the cluster's identity has not been read from the store yet";

/// The maximum length of the requester's name (`owner`), in bytes.
const MAX_OWNER_BYTES: usize = 200;

/// The body of `DELETE /v1/restores`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = CancelRestore)]
#[serde(deny_unknown_fields)]
pub struct CancelRestore {
    /// The operator who cancels the restore.
    #[serde(rename = "owner")]
    pub requester: String,
}

/// The record that an accepted request wrote, or would write in a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AcceptedRequest {
    /// A manual restore into a serving cluster.
    #[serde(rename = "job")]
    ManualRestore(RestoreJob),
    /// A decision to use a specific backup or to accept data loss.
    #[serde(rename = "wish")]
    OperatorDecision(OperatorRestoreDecision),
}

impl AcceptedRequest {
    /// A one-line description of the accepted restore request, for the log.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::ManualRestore(job) => {
                let names: Vec<_> = job.collections.keys().map(ToString::to_string).collect();
                format!(
                    "{} requested a restore of {} from backup {}{}",
                    job.requested_by,
                    names.join(", "),
                    job.backup,
                    job.source_store_message_suffix()
                )
            }
            Self::OperatorDecision(OperatorRestoreDecision {
                decided_by,
                choice,
                collections_accepted_as_lost,
                ..
            }) => {
                let collections_accepted_as_lost: Vec<_> = collections_accepted_as_lost
                    .iter()
                    .map(ToString::to_string)
                    .collect();
                let collections_accepted_as_lost = collections_accepted_as_lost.join(", ");
                match choice {
                    RestoreChoice::UseBackup(backup) => format!(
                        "{decided_by} chose backup {backup} for disaster recovery; lost collections: [{collections_accepted_as_lost}]"
                    ),
                    RestoreChoice::AcceptLoss => {
                        format!(
                            "{decided_by} accepted data loss; lost collections: [{collections_accepted_as_lost}]"
                        )
                    }
                }
            }
        }
    }
}

/// The restore records in the cluster metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RestoreRecords)]
pub struct RestoreRecords {
    /// The disaster recovery that started this generation.
    #[schema(value_type = Option<Object>)]
    #[serde(rename = "everything")]
    pub disaster_recovery: Option<RestoreProgress>,
    /// The most recent manual restore.
    #[schema(value_type = Option<Object>)]
    #[serde(rename = "job")]
    pub latest_manual_restore: Option<RestoreJob>,
}

/// The response of `GET /v1/restores`. Earlier releases send only the records.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RestoreReport {
    #[serde(flatten)]
    pub records: RestoreRecords,
    /// Why disaster recovery is waiting for an operator's decision, if it is.
    #[serde(default)]
    #[serde(rename = "needs_decision")]
    pub needs_decision_reason: Option<String>,
    /// What the restore is doing or waiting for.
    #[serde(default)]
    pub activity: String,
    #[serde(default)]
    pub bytes: Option<RestoredBytes>,
    /// Whether the leader answered. If not, the records may be stale and the other fields are empty.
    #[serde(default)]
    pub from_leader: bool,
}

/// The progress of the running restore, over all replicas. The total is an estimate.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RestoredBytes {
    pub done: u64,
    pub total: u64,
}

/// Why a restore request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Invalid(String),
    /// The backup, collection or job does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// Required state is temporarily unreadable.
    #[error("{0}")]
    StateUnreadable(String),
    /// Qdrant did not list its collections or aliases, or did not count points.
    #[error("cannot query Qdrant")]
    Qdrant(#[from] Box<qdrant_api::Error>),
    /// A record could not be read or written.
    #[error("cannot access the cluster metadata")]
    MetadataAccessFailed(#[from] MetadataError),
}

impl RequestError {
    pub(crate) fn http_status(&self) -> StatusCode {
        match self {
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Conflict(_) => StatusCode::CONFLICT,
            Self::StateUnreadable(_) | Self::Qdrant(_) | Self::MetadataAccessFailed(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }
}

fn bad<T>(why: impl Into<String>) -> Result<T, RequestError> {
    Err(RequestError::Invalid(why.into()))
}

fn conflict<T>(why: impl Into<String>) -> Result<T, RequestError> {
    Err(RequestError::Conflict(why.into()))
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(why) => Self::Invalid(why),
            Refusal::NotFound(why) => Self::NotFound(why),
            Refusal::Conflict(why) => Self::Conflict(why),
            Refusal::StateUnreadable(why) => Self::StateUnreadable(why),
        }
    }
}

impl From<qdrant_api::Error> for RequestError {
    fn from(error: qdrant_api::Error) -> Self {
        Self::Qdrant(Box::new(error))
    }
}

/// This task's view of the cluster.
#[derive(Clone, Debug)]
pub struct LocalView {
    /// The store's identity, once it has been read.
    pub store_id: Option<StoreId>,
    /// The oldest Qdrant version among the members.
    pub oldest_qdrant_version: Observed<String>,
    /// A member task whose version is too old to restore from another cluster's store, if there is one.
    pub member_too_old_for_other_store: Option<TaskId>,
    /// The disk of each task that can hold a replica; `None` for one that is not measured.
    pub disks: Vec<Option<Usage>>,
}

/// Handles restore requests for the control port.
#[derive(Clone)]
pub struct RestoreRequests {
    qdrant: Client,
    backup_store: BackupStore,
    sources: RestoreSources,
    dry_run: bool,
    url_recovery: bool,
}

impl RestoreRequests {
    /// Creates a handler that uses the local Qdrant and the backups in `sources`.
    pub fn new(config: &Config, qdrant: Client, sources: RestoreSources) -> Self {
        Self {
            qdrant,
            backup_store: sources.own_store().clone(),
            sources,
            dry_run: config.repair_mode == RepairMode::DryRun,
            url_recovery: config.qdrant.url_recovery,
        }
    }

    /// Validates the request and, unless it is a dry run, records it. With `expected_lost`, refuses a request that
    /// would lose or delete any other collection.
    ///
    /// # Errors
    /// The request is invalid or conflicts with the current state, or the result of the write is unknown.
    pub async fn submit(
        &self,
        request: RestoreRequest,
        here: LocalView,
        expected_lost: Option<&BTreeSet<CollectionName>>,
    ) -> Result<AcceptedRequest, RequestError> {
        let requested_by = owner(&request.requested_by)?;
        request.validate()?;
        if self.dry_run && !request.dry_run {
            return conflict("restores are disabled because ENTRYPOINT_REPAIR is dry-run");
        }
        if let Some(pause) = pause::read(&self.qdrant).await? {
            let (owner, reason) = (pause.requested_by, pause.reason);
            return conflict(format!(
                "paused by {owner}: {reason}; run `entrypoint resume` first"
            ));
        }
        let requested_at = now().ok_or_else(|| {
            RequestError::StateUnreadable("system time is out of range".to_owned())
        })?;
        if !request.dry_run {
            // A task that has just joined may not know yet that disaster recovery is in progress.
            self.catch_up().await?;
        }
        let everything = metadata::DISASTER_RECOVERY_PROGRESS
            .read(&self.qdrant)
            .await?;
        if let Some(record) = everything.filter(|record| !record.finished) {
            let decision = self
                .decide(&request, record, &here, requested_by, requested_at)
                .await?;
            return self
                .record_decision(&request, decision, expected_lost)
                .await;
        }
        if request.accept_loss {
            let decision = self
                .accept_earlier_loss(&here, requested_by, requested_at)
                .await?;
            return self
                .record_decision(&request, decision, expected_lost)
                .await;
        }
        if !self.url_recovery {
            return conflict(
                "Qdrant is not allowed to download snapshots (QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY is false): remove that variable from the task definition for the duration of the restore",
            );
        }
        if let Some(job) = self.job().await?.filter(|job| !job.has_ended()) {
            return conflict(format!(
                "a restore from backup {}, requested by {} at {}, is still running: wait, or cancel it with `entrypoint restore --cancel`",
                job.backup, job.requested_by, job.requested_at
            ));
        }
        let existing = self.existing().await?;
        let (manifest, source_store) = match &request.source_store_url {
            Some(url) => self.manifest_in_other_store(url, &request, &here).await?,
            None => (self.manifest(&request, &here, &existing).await?, None),
        };
        let job = RestoreJob {
            format: FORMAT,
            token: Token(uuid::Uuid::new_v4().simple().to_string()),
            requested_by,
            requested_at,
            backup: manifest.backup,
            source_store,
            collections: plan_job_collections(&request, &manifest, &existing)?,
            times_found_corrupt: 0,
            state: RestoreJobState::Running,
        };
        loss::ensure_losses_expected(loss::collections_replaced_by_job(&job), expected_lost)?;
        check_capacity(&job, &manifest, &here.disks)?;
        if !request.dry_run {
            // Reading the store takes time, so check again for a concurrent request.
            self.catch_up().await?;
            if let Some(other) = self.job().await?.filter(|job| !job.has_ended()) {
                return conflict(format!(
                    "{} requested another restore first, at {}",
                    other.requested_by, other.requested_at
                ));
            }
            metadata::MANUAL_RESTORE_JOB
                .write(&self.qdrant, &job)
                .await?;
            let now = self.job().await?;
            if let Some(other) = now.filter(|now| now.token != job.token) {
                return conflict(format!(
                    "{} requested another restore first, at {}",
                    other.requested_by, other.requested_at
                ));
            }
        }
        Ok(AcceptedRequest::ManualRestore(job))
    }

    async fn existing(&self) -> Result<ExistingCollections, RequestError> {
        let identities = self.qdrant.collection_identities().await?.into_iter();
        let aliases = self.qdrant.aliases().await?.into_iter();
        Ok(ExistingCollections {
            uuids: identities
                .map(|(name, it)| (CollectionName(name), it.uuid))
                .collect(),
            aliases: aliases
                .map(|it| {
                    (
                        CollectionName(it.alias_name),
                        CollectionName(it.collection_name),
                    )
                })
                .collect(),
        })
    }

    /// Handles a request that arrives during disaster recovery.
    async fn decide(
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
        let done = done.filter(|(_, decided_at)| {
            matches!(decided_at, records::CollectionProgress::Done { .. })
        });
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
                begun.filter(|(_, decided_at)| *decided_at == records::CollectionProgress::Pending);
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
    async fn record_decision(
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
    async fn accept_earlier_loss(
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

    /// Cancels the running manual restore.
    ///
    /// # Errors
    /// No manual restore is running, or the result of the write is unknown.
    pub async fn cancel(&self, by: &str) -> Result<RestoreJob, RequestError> {
        let by = owner(by)?;
        let none = || RequestError::NotFound("no manual restore is running".to_owned());
        self.catch_up().await?;
        let job = self.job().await?.ok_or_else(none)?;
        let after = job::with_job_cancelled(&job, &by).map_err(|_| none())?;
        metadata::MANUAL_RESTORE_JOB
            .write(&self.qdrant, &after)
            .await?;
        let now = self.job().await?.filter(|now| now.token == after.token);
        match now {
            // The cancellation is either recorded or already carried out.
            Some(now) if now.has_ended() || now.state == after.state => Ok(now),
            _ => {
                conflict("a concurrent update of the restore overwrote the cancellation: try again")
            }
        }
    }

    /// Waits until the local Qdrant has applied all committed entries, so that the next read is not stale.
    async fn catch_up(&self) -> Result<(), RequestError> {
        let probed = probe_commit(&self.qdrant).await;
        probed.map_err(|error| RequestError::StateUnreadable(error_chain(&error)))
    }

    /// Returns the progress of disaster recovery and of the latest manual restore.
    ///
    /// # Errors
    /// A record is unreadable.
    pub async fn progress(&self) -> Result<RestoreRecords, RequestError> {
        Ok(RestoreRecords {
            disaster_recovery: metadata::DISASTER_RECOVERY_PROGRESS
                .read(&self.qdrant)
                .await?,
            latest_manual_restore: self.job().await?,
        })
    }

    async fn job(&self) -> Result<Option<RestoreJob>, RequestError> {
        match metadata::MANUAL_RESTORE_JOB.read(&self.qdrant).await {
            Err(invalid @ MetadataError::Invalid { .. }) => conflict(invalid.to_string()),
            read => Ok(read?),
        }
    }

    /// The manifest of the requested backup, or of the newest backup that has the requested collections.
    async fn manifest(
        &self,
        request: &RestoreRequest,
        here: &LocalView,
        existing: &ExistingCollections,
    ) -> Result<BackupManifest, RequestError> {
        let mut catalog = self.backups(here).await?;
        if request.allow_newer_qdrant_backup {
            catalog.allow_newer_qdrant_versions();
        }
        let request = &RestoreRequest {
            collection: self.name_in_backups(request, &catalog, existing).await?,
            ..request.clone()
        };
        let backup = match request.backup {
            Some(backup) => check_requested_backup(catalog.backups(), backup, request)?,
            None => newest_usable_backup(catalog.backups(), request)?,
        };
        self.read(backup).await
    }

    /// Resolves the requested collection name in the requested backup, or in the newest one that has the name. After a
    /// restore the original name is an alias, so later backups list the collection under another name.
    async fn name_in_backups(
        &self,
        request: &RestoreRequest,
        backups: &BackupCatalog,
        existing: &ExistingCollections,
    ) -> Result<Option<CollectionName>, RequestError> {
        let Some(name) = &request.collection else {
            return Ok(None);
        };
        let made = backups
            .backups()
            .iter()
            .rev()
            .filter(|seen| seen.contents().is_some());
        let made: Vec<_> = made
            .map(|seen| seen.id)
            .filter(|id| request.backup.is_none_or(|named| named == *id))
            .collect();
        for backup in made {
            if let Some(entry) = resolve_collection(name, &self.read(backup).await?, existing) {
                return Ok(Some(entry.name.clone()));
            }
        }
        Ok(Some(name.clone()))
    }

    /// Reads the catalog of all backups from the store.
    async fn backups(&self, here: &LocalView) -> Result<BackupCatalog, RequestError> {
        let unnamed = || RequestError::StateUnreadable(STORE_ID_UNKNOWN.to_owned());
        let ours = here.store_id.as_ref().ok_or_else(unnamed)?;
        let running = here
            .oldest_qdrant_version
            .known()
            .map_or(UNKNOWN_VERSION, String::as_str);
        let catalog = BackupCatalog::read(&self.backup_store, ours, running).await;
        catalog.map_err(|error| RequestError::StateUnreadable(format!("{error:#}")))
    }

    async fn read(&self, backup: BackupId) -> Result<BackupManifest, RequestError> {
        match self.backup_store.read_manifest(backup).await {
            RecordRead::Valid(manifest) => Ok(manifest),
            RecordRead::Absent => Err(RequestError::NotFound(format!(
                "backup {backup} does not exist or has no manifest"
            ))),
            RecordRead::Invalid(why) => conflict(why.to_string()),
            RecordRead::Unreadable(why) => Err(RequestError::StateUnreadable(why)),
        }
    }
}

fn owner(name: &str) -> Result<String, RequestError> {
    match name.trim() {
        "" => bad("a manual restore needs an owner"),
        name if name.len() > MAX_OWNER_BYTES => {
            bad("the owner of a restore must be at most 200 bytes long")
        }
        name => Ok(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_needs_an_owner_with_a_name() {
        for name in [" ", &"x".repeat(201)] {
            assert_eq!(
                owner(name).unwrap_err().http_status(),
                StatusCode::BAD_REQUEST
            );
        }
    }

    #[test]
    fn each_refusal_keeps_its_status_code_and_its_reason() {
        let why = || "the reason".to_owned();
        for (refusal, code) in [
            (Refusal::Invalid(why()), StatusCode::BAD_REQUEST),
            (Refusal::NotFound(why()), StatusCode::NOT_FOUND),
            (Refusal::Conflict(why()), StatusCode::CONFLICT),
            (
                Refusal::StateUnreadable(why()),
                StatusCode::SERVICE_UNAVAILABLE,
            ),
        ] {
            let error = RequestError::from(refusal.clone());
            assert_eq!(
                (error.http_status(), error.to_string()),
                (code, why()),
                "{refusal:?}"
            );
        }
    }
}
