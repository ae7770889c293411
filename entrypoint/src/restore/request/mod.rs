//! Handles an operator's restore request and stores it in Qdrant's cluster metadata: either a manual restore job, or a
//! decision during disaster recovery.
//!
//! An invalid request is rejected immediately and nothing is written. Any task answers a dry run.

mod bodies;
mod error;
mod least_loss;
mod local_view;
mod loss;
mod operator_decision;
mod source_backup;
mod typed_time;
mod until;
mod wording;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use planner::backup::folder::RecordRead;
use planner::backup::schedule::Interval;
use planner::ids::Token;
use planner::names::CollectionName;
use planner::operations::Work;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection};
use planner::records::{
    Operation, QueuedUpload, RESTORE_JOB_METADATA_KEY, RestoreJob, SourceStore,
};
use planner::release::UNKNOWN_VERSION;
use planner::restore::capacity::check_capacity;
use planner::restore::protection::{check_names_can_close, with_protections};
use planner::restore::put_back;
pub use planner::restore::request::RestoreRequest;
use planner::restore::request::{
    ExistingCollections, check_requested_backup, newest_usable_backup, plan_job_collections,
    resolve_collection,
};
use planner::restore::rollback::{CancelRefusal, with_job_cancelled};
use planner::time::Utc;
use qdrant_api::{Client, Cluster};

pub use self::bodies::{AcceptedRequest, CancelRestore, Cancelled, RestoreRecords};
pub(crate) use self::bodies::{RestoreReport, RestoredBytes};
pub use self::error::RequestError;
use self::error::{bad, conflict};
pub use self::local_view::LocalView;
pub(crate) use self::loss::{CollectionToDelete, RestoreResponse};
pub(crate) use self::typed_time::parse_time;
pub(crate) use self::wording::describe_source;
use super::sources::RestoreSources;
use super::{announced_reach, job_end};
use crate::backup::BackupStore;
use crate::backup::catalog::BackupCatalog;
use crate::clock::now_utc;
use crate::config::{Config, RepairMode};
use crate::log::error_chain;
use crate::qdrant::metadata::{self, MetadataError};
use crate::qdrant::probe_commit;
use crate::runtime::operation_records;
use crate::runtime::operations::{self, LastWrite, Turn};

const STORE_ID_UNKNOWN: &str = "the cluster's identity has not been read from the store yet";

/// The maximum length of the requester's name (`owner`), in bytes.
const MAX_OWNER_BYTES: usize = 200;

/// The backup that a manual restore reads.
struct Source {
    manifest: BackupManifest,
    store: Option<SourceStore>,
    /// Set if it is a fold up to this time, which has yet to be written.
    until: Option<Utc>,
    /// The uuid of the deleted collection whose last state that fold has.
    deleted: Option<String>,
}

impl From<BackupManifest> for Source {
    fn from(manifest: BackupManifest) -> Self {
        Self {
            manifest,
            store: None,
            until: None,
            deleted: None,
        }
    }
}

struct PlannedRestore {
    job: RestoreJob,
    /// What the job's backup has, or will have.
    collections: Vec<ManifestCollection>,
    /// As in [`Source`].
    deleted: Option<String>,
}

/// Handles restore requests for the control port.
#[derive(Clone)]
pub struct RestoreRequests {
    qdrant: Client,
    backup_store: BackupStore,
    sources: RestoreSources,
    mode: RepairMode,
    url_recovery: bool,
    has_write_log: bool,
    backup_interval: Option<Interval>,
}

impl RestoreRequests {
    /// Creates a handler that uses the local Qdrant and the backups in `sources`.
    pub fn new(config: &Config, qdrant: Client, sources: RestoreSources) -> Self {
        Self {
            qdrant,
            backup_store: sources.own_store().clone(),
            sources,
            mode: config.repair_mode,
            url_recovery: config.qdrant.url_recovery,
            has_write_log: config.write_log_keep().is_some(),
            backup_interval: config.backup_interval(),
        }
    }

    /// Validates the request and, unless it is a dry run, records it. With `expected_lost`, refuses a request that
    /// would lose or delete any other collection.
    ///
    /// # Errors
    /// The request is invalid or conflicts with the current state, or the result of the write is unknown.
    pub(crate) async fn submit(
        &self,
        request: RestoreRequest,
        here: LocalView,
        expected_lost: Option<&BTreeSet<CollectionName>>,
    ) -> Result<RestoreResponse, RequestError> {
        let log_due = here.log_due.clone();
        let token = Token(uuid::Uuid::new_v4().simple().to_string());
        let (accepted, collections) = self.accept(&request, token, here, expected_lost).await?;
        self.response(accepted, &collections, &request, &log_due)
            .await
    }

    /// Also returns the collections in a manual restore's backup.
    pub(super) async fn accept(
        &self,
        request: &RestoreRequest,
        token: Token,
        here: LocalView,
        expected_lost: Option<&BTreeSet<CollectionName>>,
    ) -> Result<(AcceptedRequest, Vec<ManifestCollection>), RequestError> {
        let requested_by = validate(request)?;
        self.admit(request, Work::Restore).await?;
        let requested_at = now_utc().ok_or_else(|| {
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
                .decide(request, record, &here, requested_by, requested_at)
                .await?;
            let accepted = self.record_decision(request, decision, expected_lost);
            return Ok((accepted.await?, Vec::new()));
        }
        if request.accept_loss {
            let decision = self
                .accept_earlier_loss(&here, requested_by, requested_at)
                .await?;
            let accepted = self.record_decision(request, decision, expected_lost);
            return Ok((accepted.await?, Vec::new()));
        }
        if !self.url_recovery {
            return conflict(
                "Qdrant is not allowed to download snapshots (QDRANT__SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY is false): remove that variable from the task definition for the duration of the restore",
            );
        }
        self.admit(request, Work::BeginRestore).await?;
        let planned = self
            .plan(request, &here, token, (requested_by, requested_at))
            .await?;
        let job = &planned.job;
        loss::ensure_losses_expected(job.replaced_collections(), expected_lost)?;
        if !request.dry_run {
            // Reading the store takes time, so check again.
            let mut turn = here.turn.take().await;
            self.catch_up().await?;
            self.admit(request, Work::BeginRestore).await?;
            if let Some(former) = self.job().await? {
                job_end::record(&self.qdrant, &former).await?;
            }
            if job.until.is_some() {
                announced_reach::record(&self.qdrant, job, &planned.collections, planned.deleted)
                    .await?;
            }
            if here.client_gone.is_cancelled() {
                return conflict("the client has disconnected, so the restore was not started");
            }
            self.write(&mut turn, job).await?;
        }
        Ok((
            AcceptedRequest::ManualRestore(planned.job),
            planned.collections,
        ))
    }

    /// Chooses what a manual restore reads, and what it creates.
    async fn plan(
        &self,
        request: &RestoreRequest,
        here: &LocalView,
        token: Token,
        owner: (String, Utc),
    ) -> Result<PlannedRestore, RequestError> {
        let existing = self.existing().await?;
        if let Some(planned) = self
            .plan_lost_shards(request, here, &existing, (&token, &owner))
            .await?
        {
            return Ok(planned);
        }
        check_names_can_close(request, here.unpatched_member.as_ref())?;
        let source = match (&request.source_store_url, request.until) {
            (Some(url), _) => {
                let (manifest, store) = self.manifest_in_other_store(url, request, here).await?;
                Source {
                    store,
                    ..Source::from(manifest)
                }
            }
            (None, Some(until)) => {
                self.source_until((until, None), request, here, &existing)
                    .await?
            }
            (None, None) => match self.last_state(request, here, &existing).await? {
                Some(source) => source,
                None => self.manifest(request, here, &existing).await?.into(),
            },
        };
        let (collections, put_back) = match request.put_back {
            true => put_back::plan(request, &source.manifest, &existing)
                .map(|(temporary, put_back)| (temporary, Some(put_back)))?,
            false => (
                plan_job_collections(request, &source.manifest, &existing)?,
                None,
            ),
        };
        let job = RestoreJob {
            put_back,
            source_store: source.store,
            until: source.until,
            ..RestoreJob::new(token, owner, source.manifest.backup, collections)
        };
        let job = with_protections(job, request, self.backup_interval.is_some())?;
        check_capacity(&job, &source.manifest, &here.disks)?;
        Ok(PlannedRestore {
            job,
            collections: source.manifest.collections,
            deleted: source.deleted,
        })
    }

    async fn write(&self, turn: &mut LastWrite, job: &RestoreJob) -> Result<(), RequestError> {
        let Cluster::Enabled(info) = self.qdrant.cluster().await? else {
            return conflict("Qdrant is not in cluster mode");
        };
        let (at, value) = (
            (RESTORE_JOB_METADATA_KEY, info.raft.term),
            serde_json::to_value(job),
        );
        Ok(turn
            .write(&self.qdrant, at, value.map_err(MetadataError::from)?)
            .await?)
    }

    /// Checks that nothing refuses `work`.
    async fn admit(&self, request: &RestoreRequest, work: Work) -> Result<(), RequestError> {
        let mode = if request.dry_run {
            RepairMode::Execute
        } else {
            self.mode
        };
        Ok(operations::admit(&self.qdrant, work, Some(mode)).await?)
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

    /// Cancels the running manual restore. If a `collection` is named, it must be one of its own.
    ///
    /// # Errors
    /// No manual restore is running, it cannot be undone any more, or the result of the write is unknown.
    pub(crate) async fn cancel(
        &self,
        CancelRestore {
            requester,
            collection,
        }: &CancelRestore,
        is_stuck: bool,
        turn: &Turn,
    ) -> Result<RestoreJob, RequestError> {
        let by = owner(requester)?;
        let mut turn = turn.take().await;
        self.catch_up().await?;
        let job = self.job().await?;
        if let Some(name) = collection
            && !job.as_ref().is_some_and(|job| job.involves(name))
        {
            return Err(RequestError::NotFound(format!(
                "no restore of {name} is running or waiting"
            )));
        }
        let job = job.ok_or(CancelRefusal::HasEnded);
        match job.and_then(|job| with_job_cancelled(&job, &by, is_stuck)) {
            Ok(job) => {
                self.write(&mut turn, &job).await?;
                Ok(job)
            }
            Err(why @ CancelRefusal::HasEnded) => Err(RequestError::NotFound(why.to_string())),
            Err(why) => conflict(format!(
                "cannot cancel the restore: {why}; wait until it has ended, or until it raises restore_fails"
            )),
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

    /// The time that `job` restores to, which its record loses after the fold.
    pub(crate) async fn requested_time(
        &self,
        job: &RestoreJob,
    ) -> Result<Option<Utc>, RequestError> {
        let announced = announced_reach::Announcement::of(&self.qdrant, job).await?;
        Ok(announced.and_then(|it| it.until))
    }

    /// The requested backups and restores that have a record, `job`, and the other `uploads`, newest first.
    pub(crate) async fn operations(
        &self,
        job: Option<&RestoreJob>,
        uploads: &[QueuedUpload],
    ) -> Result<Vec<Operation>, RequestError> {
        let mut all = operation_records::read_all(&self.qdrant).await?.readable;
        let waiting = uploads.iter().rev().map(Operation::from);
        for operation in job.map(Operation::from).into_iter().chain(waiting) {
            if all.iter().all(|it| it.id != operation.id) {
                all.push(operation);
            }
        }
        all.sort_by_key(|it| Reverse(it.requested_at));
        Ok(all)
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
        let store_id = here.store_id.as_ref().ok_or_else(unnamed)?;
        let running = here
            .oldest_qdrant_version
            .known()
            .map_or(UNKNOWN_VERSION, String::as_str);
        let catalog = BackupCatalog::read(&self.backup_store, store_id, running).await;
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

/// Checks that the request is valid, and returns its owner.
fn validate(request: &RestoreRequest) -> Result<String, RequestError> {
    let requested_by = owner(&request.requested_by)?;
    request.validate()?;
    Ok(requested_by)
}

pub(crate) fn owner(name: &str) -> Result<String, RequestError> {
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
    use axum::http::StatusCode;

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
}
