//! Accepts a snapshot that a client has given to the local Qdrant: stores it as a backup, and has the leader queue its
//! restore. From then on, that no longer needs this task.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use planner::ids::{TaskId, Token};
use planner::names::{CollectionName, ShardId};
use planner::operations::Work;
use planner::records::backup::{BackupProvenance, CollectionDescription, Sharding};
use planner::records::{FORMAT, Priority, QueuedUpload, SnapshotFile, SnapshotScope, UPLOADED};
use planner::restore::upload::{
    UploadPlan, closed_target, plan_collection, plan_shard, target_name,
};
use serde::Deserialize;
use tokio::time::Instant;

use super::leader::{LeaderLink, QueueRequest};
use super::outcome::Receipt;
use super::{aliases, resolve_alias};
use crate::backup::BackupStore;
use crate::backup::describe_collection::{Settings, describe_one};
use crate::backup::import::{DoesNotLoad, Import};
use crate::config::Config;
use crate::qdrant::metadata;
use crate::restore::fold::KEEP;
use crate::restore::request::RequestError;
use crate::runtime::operations;
use crate::runtime::status::Status;

/// A snapshot that Qdrant has unpacked (`patches/0027-cluster-snapshots`).
#[derive(Deserialize)]
pub(crate) struct UploadedFile {
    /// By this, Qdrant serves its shards until it gets the receipt.
    id: String,
    /// A name or an alias.
    collection: CollectionName,
    fingerprint: String,
    /// Those that the file holds.
    shards: BTreeSet<ShardId>,
    /// `None` for the snapshot of one shard.
    settings: Option<Settings>,
    priority: Option<Priority>,
    /// Whether the client waits for the end of the restore.
    waits: bool,
    /// How long ago its request began.
    age_ms: u64,
    #[serde(rename = "caller")]
    pub sender: Sender,
}

/// Qdrant's client. It has no `Debug`, because of its credential.
#[derive(Deserialize)]
pub(crate) struct Sender {
    pub address: Option<SocketAddr>,
    /// Those that hold its credential, or name it behind a proxy.
    pub headers: Vec<(String, String)>,
}

pub(crate) struct Receiver<'a> {
    pub config: &'a Config,
    pub status: Status,
    pub leader: LeaderLink,
    pub store: &'a BackupStore,
    /// Describes the client.
    pub sender: String,
}

impl Receiver<'_> {
    /// Also returns whether this request has queued an upload, and is no repeat.
    pub(crate) async fn accept(&self, file: UploadedFile) -> Result<(Receipt, bool), RequestError> {
        let (qdrant, arrived) = (&self.leader.qdrant, Instant::now());
        // An alias may have moved since an earlier request.
        let name = self.target_name(&file.collection).await?;
        let content = format!(
            "{} {:?} {:?} {name}",
            file.fingerprint, file.shards, file.priority
        );
        let offer = |new: Option<&QueuedUpload>| QueueRequest::Offer {
            content: content.clone(),
            age: Duration::from_millis(file.age_ms) + arrived.elapsed(),
            waits: file.waits,
            new: new.cloned().map(Box::new),
        };
        if let Some(first) = self.leader.ask(|| offer(None)).await? {
            return Ok((receipt(first, file.waits)?, false));
        }
        operations::admit(qdrant, Work::Upload, Some(self.config.repair_mode)).await?;
        let (live, is_open) = self.live_collection(&name).await?;
        let (plan, snapshot) = plan(file.settings, &file.shards, file.priority, live.as_ref())?;
        let is_whole = plan.is_whole;
        let existing = plan.existing_collection(file.priority, live.is_some());
        // Without shard keys, no upload that waits can remove a shard.
        let has_every_shard = is_open && live.is_some_and(|live| live.sharding == Sharding::Auto);
        if has_every_shard && file.priority == Some(Priority::Replica) {
            return Ok((Receipt::Unchanged { is_whole }, false));
        }
        let import = Import {
            name: &name,
            qdrant,
            id: &file.id,
            sender: &self.sender,
            plan,
            provenance: self.provenance().await?,
        };
        let stored = import
            .write(self.store, self.config.backup_interval())
            .await;
        let manifest = stored.map_err(|why| match why.downcast_ref::<DoesNotLoad>() {
            Some(refusal) => RequestError::Invalid(refusal.to_string()),
            None => RequestError::unavailable(why),
        })?;
        let expiry = self
            .store
            .write_expiry(manifest.backup, Some(manifest.ended.plus(KEEP)));
        expiry.await.map_err(RequestError::unavailable)?;
        let upload = QueuedUpload {
            format: FORMAT,
            token: Token(uuid::Uuid::new_v4().simple().to_string()),
            number: 0,
            backup: manifest.backup,
            collection: name,
            content: content.clone(),
            requested_by: manifest.requester.into_iter().map(|it| it.name).collect(),
            requested_at: manifest.ended,
            existing,
            file: Some(snapshot),
            is_whole,
            is_answered: !file.waits,
            end: None,
        };
        match self.leader.ask(|| offer(Some(&upload))).await? {
            // A repeat can be stored while the first still is. Its backup only expires.
            Some(queued) => {
                let is_new = queued.token == upload.token;
                Ok((receipt(queued, file.waits)?, is_new))
            }
            None => Err(RequestError::StateUnreadable(
                "the leader has not queued the upload".to_owned(),
            )),
        }
    }

    /// A restore that has deleted a collection has taken its aliases along.
    async fn target_name(&self, name: &CollectionName) -> Result<CollectionName, RequestError> {
        let qdrant = &self.leader.qdrant;
        // This node may not have applied the change of an alias that its client has made through another.
        self.leader.catch_up().await?;
        let before = metadata::MANUAL_RESTORE_JOB.read(qdrant).await?;
        let aliases = aliases(qdrant).await?;
        let after = metadata::MANUAL_RESTORE_JOB.read(qdrant).await?;
        let mut jobs = after.iter().chain(&before);
        let closed = jobs.find_map(|job| closed_target(job, name));
        Ok(closed.map_or_else(
            || target_name(name, &aliases),
            |(own_name, _)| own_name.clone(),
        ))
    }

    /// The collection, and whether its name is open. If a restore has closed that, it is as the restore will leave it.
    async fn live_collection(
        &self,
        name: &CollectionName,
    ) -> Result<(Option<CollectionDescription>, bool), RequestError> {
        let qdrant = &self.leader.qdrant;
        let before = metadata::MANUAL_RESTORE_JOB.read(qdrant).await?;
        let live = self.open_collection(name).await;
        let after = metadata::MANUAL_RESTORE_JOB.read(qdrant).await?;
        let Some((job, (_, target))) = after
            .iter()
            .chain(&before)
            .find_map(|job| Some((job, closed_target(job, name)?)))
        else {
            return Ok((live?, true));
        };
        if job.source_store.is_some() || job.folds() {
            let why =
                format!("{name} is being restored; upload the snapshot again when that has ended");
            return Err(RequestError::StateUnreadable(why));
        }
        let manifest = self.store.require_manifest(job.backup).await;
        let mut entries = manifest
            .map_err(RequestError::unavailable)?
            .collections
            .into_iter();
        let description = entries
            .find(|it| it.name == target.name_in_backup)
            .and_then(|it| it.description);
        Ok((description, false))
    }

    async fn open_collection(
        &self,
        name: &CollectionName,
    ) -> Result<Option<CollectionDescription>, RequestError> {
        let qdrant = &self.leader.qdrant;
        let name = &resolve_alias(qdrant, name).await?;
        if !qdrant.collections().await?.contains(&name.0) {
            return Ok(None);
        }
        let live = describe_one(qdrant, name, &[]).await;
        Ok(Some(live.map_err(RequestError::unavailable)?))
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
            qdrant_version: self.leader.qdrant.version().await?,
            image_version: env!("CARGO_PKG_VERSION").to_owned(),
            controller: TaskId(UPLOADED.to_owned()),
        })
    }
}

/// Says in a failure that it is not this request's own. A client that does not wait hears it at once.
fn receipt(mut upload: Box<QueuedUpload>, waits: bool) -> Result<Receipt, RequestError> {
    if let Some(why) = upload.end.as_mut().and_then(|end| end.failure.as_mut()) {
        *why = format!(
            "an earlier upload of this file was not restored: {why}; upload it again for a new attempt"
        );
        if !waits {
            return Err(RequestError::Conflict(why.clone()));
        }
    }
    Ok(Receipt::Queued(upload))
}

/// Plans the backup, which has every shard of the file: the priority `replica` chooses among them only at its turn.
fn plan(
    settings: Option<Settings>,
    shards: &BTreeSet<ShardId>,
    priority: Option<Priority>,
    live: Option<&CollectionDescription>,
) -> Result<(UploadPlan, SnapshotFile), RequestError> {
    let (plan, description, scope) = if let Some(settings) = settings {
        let invalid =
            |why| RequestError::Invalid(format!("the snapshot's settings are invalid: {why:#}"));
        let file = settings.try_into().map_err(invalid)?;
        let plan = plan_collection(&file, shards, priority.and(Some(Priority::Snapshot)), live)?;
        (plan, file, SnapshotScope::Collection(priority))
    } else {
        let missing = || RequestError::NotFound("the collection no longer exists".to_owned());
        let (live, shard) = live.zip(shards.first()).ok_or_else(missing)?;
        (
            plan_shard(live, *shard)?,
            live.clone(),
            SnapshotScope::Shard(*shard),
        )
    };
    let shards = plan.sources.iter().map(|(stored, own)| (*own, *stored));
    let file = SnapshotFile {
        description,
        scope,
        shards: shards.collect(),
    };
    Ok((plan, file))
}
