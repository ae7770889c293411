//! Restores a snapshot that a client has given to the local Qdrant: stores it as a backup, requests its restore as an
//! operator would, and follows that. Once the request is accepted, the restore no longer needs this task.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use planner::ids::TaskId;
use planner::names::{CollectionName, ShardId};
use planner::operations::Work;
use planner::records::UPLOADED;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupProvenance, CollectionDescription};
use planner::records::{Operation, OperationPhase, RestoreJob};
use planner::restore::upload::{Priority, UploadPlan, plan_collection, plan_shard};
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::fold::KEEP;
use super::request::{RequestError, RestoreRequest, RestoreRequests};
use crate::backup::BackupStore;
use crate::backup::delete::{ensure_deletable, mark_deleted};
use crate::backup::describe_collection::{Settings, describe_one};
use crate::backup::import::Import;
use crate::config::Config;
use crate::events;
use crate::log::error_chain;
use crate::platform::discovery::Prober;
use crate::qdrant::probe_commit;
use crate::runtime::operations;
use crate::runtime::status::Status;

const POLL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long requests and reads may keep failing, as they do during an election. Another task may also see a new backup
/// late.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long an upload waits for other restores, and for its own.
const LONGEST_WAIT: Duration = Duration::from_secs(6 * 3600);

/// A snapshot that Qdrant has checked (`patches/0027-cluster-snapshots`).
#[derive(Debug, Deserialize)]
pub(crate) struct UploadedFile {
    /// A name or an alias.
    collection: CollectionName,
    /// The folder in Qdrant's `tmp` that has the shards.
    folder: String,
    /// The points in each shard that the file holds.
    points: BTreeMap<ShardId, u64>,
    /// `None` for the snapshot of one shard.
    settings: Option<Settings>,
    priority: Option<Priority>,
}

pub(crate) struct Uploader<'a> {
    pub config: &'a Config,
    pub storage: PathBuf,
    pub status: Status,
    pub qdrant: &'a Client,
    pub prober: &'a Prober,
    pub requests: &'a RestoreRequests,
    pub store: &'a BackupStore,
}

/// The body of `POST /v1/restores`.
#[derive(Serialize)]
struct Request {
    #[serde(flatten)]
    restore: RestoreRequest,
    expected_lost: Option<[CollectionName; 0]>,
}

/// Where the request for the restore stands.
enum Standing {
    /// It waits for another restore.
    Queued,
    Accepted,
    Ended(Operation),
}

fn is_running(job: Option<&RestoreJob>) -> bool {
    job.is_some_and(|job| !job.has_ended())
}

fn unavailable(why: anyhow::Error) -> RequestError {
    RequestError::StateUnreadable(format!("{why:#}"))
}

impl Uploader<'_> {
    /// Returns whether the file was whole, once its restore has finished.
    pub(crate) async fn restore(&self, file: UploadedFile) -> Result<bool, RequestError> {
        let is_plain = |it: &str| it.chars().all(|c| c.is_ascii_alphanumeric());
        if !file.folder.strip_prefix("upload-").is_some_and(is_plain) {
            return Err(RequestError::Invalid(
                "the folder is not an upload's".to_owned(),
            ));
        }
        operations::admit(self.qdrant, Work::Upload, Some(self.config.repair_mode)).await?;
        let (name, live) = self.live_collection(&file.collection).await?;
        let plan = plan(file.settings, &file.points, file.priority, live.as_ref())?;
        let is_whole = plan.is_whole;
        // That priority must not replace a collection that is created meanwhile.
        let may_replace = live.is_some() || file.priority != Some(Priority::Replica);
        if plan.sources.is_empty()
            && live.is_some_and(|it| it.shard_keys == plan.description.shard_keys)
        {
            return Ok(is_whole);
        }
        let import = Import {
            name: &name,
            folder: &self.storage.join("tmp").join(&file.folder),
            points: &file.points,
            plan,
            provenance: self.provenance().await?,
        };
        let manifest = import
            .write(self.store, self.config.backup_interval())
            .await
            .map_err(unavailable)?;
        let restored = self.follow(&manifest, name, may_replace).await;
        // After any other error, the restore may still need its backup.
        if let Err(RequestError::Conflict(why) | RequestError::Invalid(why)) = &restored
            && let Err(kept) = self.discard(&manifest, why).await
        {
            tracing::info!(
                event = events::BACKUP_KEPT,
                "The uploaded backup {} stays until it expires: {kept:#}",
                manifest.backup
            );
        }
        restored.map(|()| is_whole)
    }

    /// The collection that `name` means. One that a restore has closed is read once that has ended.
    async fn live_collection(
        &self,
        name: &CollectionName,
    ) -> Result<(CollectionName, Option<CollectionDescription>), RequestError> {
        let began = Instant::now();
        while is_running(self.job().await?.as_ref()) && began.elapsed() < LONGEST_WAIT {
            tokio::time::sleep(POLL).await;
        }
        let aliases = self.qdrant.aliases().await?;
        let alias = aliases.into_iter().find(|it| it.alias_name == name.0);
        let name = alias.map_or_else(|| name.clone(), |it| CollectionName(it.collection_name));
        let live = match self.qdrant.collections().await?.contains(&name.0) {
            true => Some(
                describe_one(self.qdrant, &name, &[])
                    .await
                    .map_err(unavailable)?,
            ),
            false => None,
        };
        Ok((name, live))
    }

    async fn job(&self) -> Result<Option<RestoreJob>, RequestError> {
        Ok(self.requests.progress().await?.latest_manual_restore)
    }

    async fn provenance(&self) -> Result<BackupProvenance, RequestError> {
        let (Some(store_id), Some(generation)) =
            (self.status.store_id.clone(), self.status.generation.clone())
        else {
            return Err(RequestError::StateUnreadable(
                "this task has not joined the cluster yet".to_owned(),
            ));
        };
        Ok(BackupProvenance {
            store_id,
            generation,
            qdrant_version: self.qdrant.version().await?,
            image_version: env!("CARGO_PKG_VERSION").to_owned(),
            controller: TaskId(UPLOADED.to_owned()),
        })
    }

    /// Requests the restore, and waits for its end.
    async fn follow(
        &self,
        manifest: &BackupManifest,
        name: CollectionName,
        may_replace: bool,
    ) -> Result<(), RequestError> {
        let backup = manifest.backup;
        let expiry = self
            .store
            .write_expiry(backup, Some(manifest.ended.plus(KEEP)));
        expiry.await.map_err(unavailable)?;
        let restore = RestoreRequest {
            requested_by: manifest
                .requester
                .iter()
                .map(|it| it.name.as_str())
                .collect(),
            backup: Some(backup),
            collection: Some(name),
            replace_existing: true,
            keep_name: true,
            no_backup: self.config.backup_interval().is_none(),
            ..RestoreRequest::default()
        };
        let request = Request {
            restore,
            expected_lost: (!may_replace).then_some([]),
        };
        let (began, mut answered, mut is_accepted) = (Instant::now(), Instant::now(), false);
        while began.elapsed() < LONGEST_WAIT {
            match self.advance(&request, is_accepted).await {
                Ok(Standing::Ended(end)) if end.phase == OperationPhase::Finished => return Ok(()),
                Ok(Standing::Ended(end)) => return Err(RequestError::Conflict(end.outcome)),
                Ok(standing) => {
                    (answered, is_accepted) =
                        (Instant::now(), matches!(standing, Standing::Accepted));
                    tokio::time::sleep(POLL).await;
                }
                Err(refusal @ (RequestError::Conflict(_) | RequestError::Invalid(_))) => {
                    return Err(refusal);
                }
                Err(error) if answered.elapsed() > FAILURE_TIMEOUT => {
                    return Err(unknown_end(backup, &error_chain(&error)));
                }
                Err(_retried) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
        Err(unknown_end(backup, "it takes too long"))
    }

    /// Sends the request unless the cluster has it. One whose answer was lost may have been accepted.
    async fn advance(
        &self,
        request: &Request,
        is_accepted: bool,
    ) -> Result<Standing, RequestError> {
        let is_meant = |it: &Operation| it.requested_by == request.restore.requested_by;
        let mut job = self.job().await?;
        let mut own = job.as_ref().map(Operation::from).filter(is_meant);
        if own.is_none() {
            if is_running(job.as_ref()) && !is_accepted {
                return Ok(Standing::Queued);
            }
            probe_commit(self.qdrant).await?;
            job = self.job().await?;
            own = self
                .requests
                .operations(job.as_ref())
                .await?
                .into_iter()
                .find(is_meant);
        }
        match own {
            Some(own) if own.has_ended() => Ok(Standing::Ended(own)),
            Some(_) => Ok(Standing::Accepted),
            None if is_accepted => Err(RequestError::NotFound("its record is gone".to_owned())),
            None => self.send(request, job).await,
        }
    }

    /// `before` is the latest job before the request.
    async fn send(
        &self,
        request: &Request,
        before: Option<RestoreJob>,
    ) -> Result<Standing, RequestError> {
        let answer = async {
            let body = serde_json::to_vec(request)?;
            let answer = self
                .prober
                .post(self.status.address, "/v1/restores", body, FAILURE_TIMEOUT)
                .await?;
            let (code, body) = (answer.code(), answer.whole(1 << 20).await?);
            anyhow::Ok((
                code,
                String::from_utf8_lossy(&body.unwrap_or_default())
                    .trim()
                    .to_owned(),
            ))
        };
        match answer.await.map_err(unavailable)? {
            (202, _) => Ok(Standing::Accepted),
            (400, why) => Err(RequestError::Invalid(why)),
            (409, why) => {
                probe_commit(self.qdrant).await?;
                match is_running(before.as_ref()) || self.job().await? != before {
                    true => Ok(Standing::Queued),
                    false => Err(RequestError::Conflict(why)),
                }
            }
            (_, why) => Err(RequestError::StateUnreadable(why)),
        }
    }

    async fn discard(&self, manifest: &BackupManifest, why: &str) -> anyhow::Result<()> {
        let (store_id, backup) = (&manifest.provenance.store_id, manifest.backup);
        ensure_deletable(self.store, self.qdrant, store_id, backup).await?;
        mark_deleted(
            self.store,
            store_id,
            backup,
            &self.status.task,
            &format!("its upload failed: {why}"),
        )
        .await
    }
}

fn plan(
    settings: Option<Settings>,
    points: &BTreeMap<ShardId, u64>,
    priority: Option<Priority>,
    live: Option<&CollectionDescription>,
) -> Result<UploadPlan, RequestError> {
    let Some(settings) = settings else {
        let missing = || RequestError::NotFound("the collection no longer exists".to_owned());
        let (live, shard) = live.zip(points.keys().next()).ok_or_else(missing)?;
        return Ok(plan_shard(live, *shard)?);
    };
    let invalid =
        |why| RequestError::Invalid(format!("the snapshot's settings are invalid: {why:#}"));
    let file = settings.try_into().map_err(invalid)?;
    Ok(plan_collection(
        &file,
        &points.keys().copied().collect(),
        priority,
        live,
    )?)
}

fn unknown_end(backup: BackupId, why: &str) -> RequestError {
    RequestError::StateUnreadable(format!(
        "the snapshot is stored as backup {backup}, but the end of its restore is unknown: {why}; see `entrypoint status`"
    ))
}
