//! Uploads the shards that a backup plan assigns to this task, from the local Qdrant to the store.
//!
//! Each shard gets a part record, unless the store rejects the write. The record describes either a file that was read
//! back completely, or the reason for the failure. The worker only records replica states and point counts; the
//! controller decides from them whether the shard is usable (`planner::backup::create::manifest`).

use std::path::PathBuf;
use std::time::Duration;

use planner::backup::folder::RecordRead;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::ShardId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::read::Record;
use planner::records::backup::{
    BackupPlan, BackupTrigger, MAX_POINTS_FOR_EXACT_COUNT, PlannedCollection, PointCount,
    RESTIC_BACKUP_RECORD_FORMAT, Requester, ShardUploadOutcome, SourceNode, StoredShardSnapshot,
    UploadResultRecord,
};
use qdrant_api::{Client, ErrorKind, KnownFiles, ReplicaState, ShardStream};
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::file::StoredShard;
use super::increment::LocalShard;
use super::sample_points::Sampler;
use super::{BackupStore, FileError};
use crate::clock::now_utc;
use crate::events;
use crate::log::error_chain;
use crate::qdrant::probe_commit;

/// How long a snapshot stream may deliver no data. Qdrant pauses while it reads a segment from disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a failed store operation is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a replica may refuse snapshots. A transfer by snapshot forwards writes only during its last seconds.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(30);
const FORWARDING_POLL: Duration = Duration::from_millis(500);
/// The words of that refusal.
const NOT_STREAMABLE: &str = "is not a local or queue proxy shard";

/// A running backup, with the generation and peer id under which this task takes part in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupAssignment {
    /// The backup ID from the leader's node report.
    pub backup: BackupId,
    /// The generation that this task belongs to.
    pub generation: GenerationId,
    /// The peer id of the local Qdrant.
    pub peer: PeerId,
}

/// Uploads this task's shards for each backup.
pub(crate) struct BackupWorker {
    backup_store: BackupStore,
    client: Client,
    task: TaskId,
    /// Qdrant's storage directory.
    storage: PathBuf,
    /// The last backup for which this task finished its uploads.
    done: Option<BackupId>,
}

/// Why a shard could not be backed up.
#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error("this node has no replica of the shard")]
    NotHere,
    #[error("this node's replica is {0}, not Active")]
    NotActive(String),
    #[error("cannot read the shard from Qdrant")]
    Qdrant(#[from] qdrant_api::Error),
    #[error("Qdrant's snapshot stream stalled for {0:?}")]
    Stalled(Duration),
    #[error("cannot write the shard to the store")]
    File(#[from] FileError),
    #[error("system time is out of range")]
    Clock,
}

/// A store error that is worth retrying, with its message.
struct Unreadable(String);

/// The state and point count of the local replica.
struct ReplicaStatus {
    state: String,
    count: PointCount,
}

impl BackupWorker {
    /// Creates the worker. `client` is the client for the local Qdrant.
    pub(crate) fn new(
        backup_store: BackupStore,
        client: Client,
        task: TaskId,
        storage: PathBuf,
    ) -> Self {
        Self {
            backup_store,
            client,
            task,
            storage,
            done: None,
        }
    }

    /// Uploads this task's shards for every backup that the leader announces, until the reconcile loop stops. If the
    /// leader withdraws or replaces the backup, the running upload is canceled and its partial file is discarded.
    pub(crate) async fn run(mut self, mut calls: channel::Receiver<Option<BackupAssignment>>) {
        loop {
            let call = calls.borrow_and_update().clone();
            let withdrawn = async {
                let same = |now: &Option<BackupAssignment>| *now == call;
                calls.wait_for(|now| !same(now)).await.map(drop)
            };
            let ended = match call.clone().filter(|call| self.done != Some(call.backup)) {
                None => withdrawn.await,
                Some(call) => tokio::select! {
                    ended = withdrawn => ended,
                    () = self.upload_all(&call) => {
                        self.done = Some(call.backup);
                        continue;
                    }
                },
            };
            if ended.is_err() {
                return;
            }
        }
    }

    /// Uploads all shards that the plan assigns to this task. Retries for as long as the store is unavailable.
    pub(super) async fn upload_all(&self, call: &BackupAssignment) {
        while let Err(Unreadable(why)) = self.take(call).await {
            log_not_uploading(call.backup, &why);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn take(&self, call: &BackupAssignment) -> Result<(), Unreadable> {
        let plan: BackupPlan = match self.read(call.backup, BackupFolderEntry::Plan).await? {
            Some(plan) => plan,
            None => return Ok(()),
        };
        if plan.provenance.generation != call.generation {
            log_not_uploading(call.backup, "the backup was planned in another generation");
            return Ok(());
        }
        let own = SourceNode {
            peer: call.peer,
            task: self.task.clone(),
        };
        for collection in &plan.collections {
            let shards = collection.shard_sources.iter();
            for (shard, _) in shards.filter(|(_, holder)| **holder == own) {
                if self.is_aborted(call.backup).await? {
                    // The leader has already warned of the abort.
                    tracing::info!(
                        event = events::BACKUP_NOT_TAKEN,
                        "Backup {}: this node is not uploading its shards: the backup was aborted",
                        call.backup
                    );
                    return Ok(());
                }
                self.part(&plan, collection, *shard, &own).await?;
            }
        }
        Ok(())
    }

    /// Whether the backup is being deleted or no longer exists.
    async fn is_aborted(&self, backup: BackupId) -> Result<bool, Unreadable> {
        let deletion = self.backup_store.deletion_reason(backup).await;
        if deletion
            .map_err(|error| Unreadable(error.to_string()))?
            .is_some()
        {
            return Ok(true);
        }
        match self.backup_store.read_plan(backup).await {
            RecordRead::Unreadable(why) => Err(Unreadable(why)),
            RecordRead::Absent => Ok(true),
            RecordRead::Valid(_) | RecordRead::Invalid(_) => Ok(false),
        }
    }

    /// Reads a record of the backup. Logs an invalid record and returns `None` for it.
    async fn read<R: Record>(
        &self,
        backup: BackupId,
        entry: BackupFolderEntry,
    ) -> Result<Option<R>, Unreadable> {
        match self.backup_store.read_record(backup, entry).await {
            RecordRead::Valid(record) => return Ok(Some(record)),
            // The controller announces a backup only after writing its plan, so a missing record is either not visible
            // yet or was deleted with the backup.
            RecordRead::Absent => {
                return Err(Unreadable(format!("{} was not found", entry.path())));
            }
            RecordRead::Invalid(why) => log_not_uploading(backup, &why.to_string()),
            RecordRead::Unreadable(why) => return Err(Unreadable(why)),
        }
        Ok(None)
    }

    /// Uploads one shard and writes its part record, unless that record already exists.
    async fn part(
        &self,
        plan: &BackupPlan,
        collection: &PlannedCollection,
        shard: ShardId,
        own: &SourceNode,
    ) -> Result<(), Unreadable> {
        let entry = BackupFolderEntry::UploadResult(collection.directory_index, shard, own.peer);
        let what = format!("shard {shard} of {}", collection.name);
        match self
            .backup_store
            .read_record::<UploadResultRecord>(plan.backup, entry)
            .await
        {
            RecordRead::Absent => {}
            RecordRead::Valid(_) => return Ok(()),
            RecordRead::Invalid(why) => {
                log_not_uploading(plan.backup, &why.to_string());
                return Ok(());
            }
            RecordRead::Unreadable(why) => return Err(Unreadable(why)),
        }
        let outcome = match self.file(plan, collection, shard, own.peer).await {
            Ok(taken) => {
                let bytes = taken.bytes;
                tracing::info!(
                    event = events::BACKUP_PART,
                    bytes,
                    "Backup {}: uploaded {what}",
                    plan.backup
                );
                ShardUploadOutcome::Stored(taken)
            }
            // An earlier upload still occupies the I/O thread, because it has not finished or the store is hung. Retry
            // later.
            Err(UploadError::File(
                error @ (FileError::TooManyOpenFiles { .. } | FileError::EarlierFileHangs { .. }),
            )) => {
                return Err(Unreadable(error_chain(&error)));
            }
            Err(error) => {
                let why = error_chain(&error);
                let backup = plan.backup;
                tracing::warn!(
                    event = events::BACKUP_PART_FAILED,
                    "Backup {backup}: cannot upload {what}: {why}"
                );
                ShardUploadOutcome::Failed(why)
            }
        };
        let record = UploadResultRecord {
            format: plan.format,
            backup: plan.backup,
            generation: plan.provenance.generation.clone(),
            collection_index: collection.directory_index,
            collection: collection.name.clone(),
            shard,
            source_node: own.clone(),
            outcome,
        };
        // The controller waits for this record, so retry until it is written. The write is idempotent.
        while let Err(error) = self.backup_store.create_record(&record).await {
            log_not_uploading(plan.backup, &error_chain(&error));
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    async fn file(
        &self,
        plan: &BackupPlan,
        collection: &PlannedCollection,
        shard: ShardId,
        peer: PeerId,
    ) -> Result<StoredShardSnapshot, UploadError> {
        let name = collection.name.0.as_str();
        if plan.requester.as_ref().is_some_and(Requester::is_restore) {
            // The replica acknowledges writes until this node has applied the entry that closes its collection.
            probe_commit(&self.client).await?;
        }
        let before = self.replica_status(name, shard).await?;
        let sampler = Sampler::new(self.client.clone(), name, shard);
        let sampler = sampler.with_shard_key(collection.description.as_ref());
        let sampled = sampler.sample_before_upload(before.count.points).await;
        let started = now_utc().ok_or(UploadError::Clock)?;
        // Open the destination file before the snapshot stream, because Qdrant holds the segments while the stream is
        // open.
        let folder = self
            .storage
            .join("collections")
            .join(name)
            .join(shard.0.to_string());
        let is_final_backup = plan.trigger == BackupTrigger::Final;
        let repository = (plan.format == RESTIC_BACKUP_RECORD_FORMAT).then_some(LocalShard {
            folder,
            is_final_backup,
        });
        let file = self.backup_store.begin_shard_upload(
            plan.backup,
            collection.directory_index,
            shard,
            peer,
            repository,
        );
        let mut file = file.await?;
        // A final backup has little time, and its next attempt chooses another replica.
        let wait = match is_final_backup {
            true => Duration::ZERO,
            false => FORWARDING_TIMEOUT,
        };
        let known = file.omittable_segment_files();
        let mut stream = self.open_stream(name, shard, known, wait).await?;
        loop {
            let chunk = tokio::time::timeout(STALL_TIMEOUT, stream.piece()).await;
            match chunk.map_err(|_| UploadError::Stalled(STALL_TIMEOUT))?? {
                Some(chunk) => file.push(chunk).await?,
                None => break,
            }
        }
        let StoredShard {
            full_snapshot_bytes,
            sha256,
            restic_tree,
            bytes_from_qdrant: read,
            bytes_added_to_store: added,
        } = file.finish().await?;
        if restic_tree.is_some() {
            tracing::info!(
                event = events::BACKUP_ADDED,
                added,
                read,
                of = full_snapshot_bytes,
                "Backup {}: stored a shard of {name} in the repository",
                plan.backup
            );
        }
        let ended = now_utc().ok_or(UploadError::Clock)?;
        let after = self.replica_status(name, shard).await?;
        let samples = sampler.unchanged_after_upload(sampled).await;
        Ok(StoredShardSnapshot {
            bytes: full_snapshot_bytes,
            sha256,
            restic_tree_id: restic_tree,
            replica_state_before: before.state,
            replica_state_after: after.state,
            started,
            ended,
            points_before_snapshot: before.count,
            points_after_snapshot: after.count,
            samples,
        })
    }

    /// Opens the snapshot stream. Qdrant refuses that while the replica forwards writes to the target of a transfer,
    /// which a repair may start at any time, so this waits up to `wait` for the forwarding to end.
    async fn open_stream(
        &self,
        collection: &str,
        shard: ShardId,
        known: Option<&KnownFiles>,
        wait: Duration,
    ) -> Result<ShardStream, UploadError> {
        let (client, deadline) = (&self.client, Instant::now() + wait);
        loop {
            let opened = match known {
                Some(known) => (client.stream_shard_changes(collection, shard.0, known)).await,
                None => client.stream_shard(collection, shard.0).await,
            };
            if !opened.as_ref().is_err_and(is_not_streamable) || Instant::now() >= deadline {
                return Ok(opened?);
            }
            // A replica that has been dropped gets the same refusal.
            self.active_replica(collection, shard).await?;
            tokio::time::sleep(FORWARDING_POLL).await;
        }
    }

    /// Reads the local replica. Fails unless it is Active.
    async fn active_replica(
        &self,
        collection: &str,
        shard: ShardId,
    ) -> Result<qdrant_api::LocalShard, UploadError> {
        let placement = self.client.collection_cluster(collection).await?;
        let mut replicas = placement.local_shards.into_iter();
        let own = replicas.find(|own| own.shard_id == shard.0);
        let own = own.ok_or(UploadError::NotHere)?;
        match &own.state {
            ReplicaState::Active => Ok(own),
            other => Err(UploadError::NotActive(format!("{other:?}"))),
        }
    }

    /// Reads the local replica's point count. Fails unless the replica is Active.
    async fn replica_status(
        &self,
        collection: &str,
        shard: ShardId,
    ) -> Result<ReplicaStatus, UploadError> {
        let own = self.active_replica(collection, shard).await?;
        let counted = match own.points_count <= MAX_POINTS_FOR_EXACT_COUNT {
            true => self.client.count_local(collection, shard.0).await.ok(),
            false => None,
        };
        // Strict mode may reject exact counts or all reads. That must not prevent a backup, so fall back to the
        // estimate.
        let points = counted.unwrap_or(own.points_count);
        let exact = counted.is_some();
        Ok(ReplicaStatus {
            state: "Active".to_owned(),
            count: PointCount { points, exact },
        })
    }
}

fn is_not_streamable(error: &qdrant_api::Error) -> bool {
    matches!(error.kind(), ErrorKind::Status { code: 400, message } if message.contains(NOT_STREAMABLE))
}

fn log_not_uploading(backup: BackupId, why: &str) {
    tracing::warn!(
        event = events::BACKUP_NOT_TAKEN,
        "Backup {backup}: this node is not uploading its shards: {why}"
    );
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::http::StatusCode;
    use axum::routing::get;
    use axum::{Json, Router};
    use serde_json::json;

    use super::*;
    use crate::backup::tests::{LONG, bench};
    use crate::restore::tests::accepting_loss::qdrant;

    /// Opens a shard's stream on a Qdrant that refuses the first two requests. Also returns the number of requests.
    async fn open(shard: u32, refusal: &str, wait: Duration) -> (Result<(), UploadError>, usize) {
        let qdrant = qdrant(&[("c", Some(1))]).await;
        let requests = Arc::new(AtomicUsize::new(0));
        let (counted, body) = (requests.clone(), json!({ "status": { "error": refusal } }));
        let answer = get(async move || match counted.fetch_add(1, Ordering::SeqCst) {
            0 | 1 => Err((StatusCode::BAD_REQUEST, Json(body))),
            _ => Ok("a snapshot"),
        });
        let path = format!("/collections/c/shards/{shard}/snapshot");
        qdrant.replace_routes(1, Router::new().route(&path, answer));
        let bench = bench(LONG);
        let (store, storage) = (bench.backup_store.clone(), bench.dir.path().into());
        let worker = BackupWorker::new(store, qdrant.client.clone(), "task".into(), storage);
        let opened = worker.open_stream("c", ShardId(shard), None, wait).await;
        (opened.map(drop), requests.load(Ordering::SeqCst))
    }

    const FORWARDS: &str = "Wrong input: Shard 0 is not a local or queue proxy shard";

    #[tokio::test]
    async fn an_upload_waits_until_its_replica_has_stopped_forwarding_writes() {
        let opened = open(0, FORWARDS, LONG).await;
        assert!(matches!(opened, (Ok(()), 3)), "{opened:?}");
    }

    #[tokio::test]
    async fn an_upload_does_not_wait_beyond_its_limit_for_another_error_or_for_a_dropped_replica() {
        for (refusal, wait) in [(FORWARDS, Duration::ZERO), ("Wrong input: no space", LONG)] {
            let opened = open(0, refusal, wait).await;
            assert!(
                matches!(opened, (Err(UploadError::Qdrant(_)), 1)),
                "{opened:?}"
            );
        }
        let dropped = open(9, FORWARDS, LONG).await;
        assert!(
            matches!(dropped, (Err(UploadError::NotHere), 1)),
            "{dropped:?}"
        );
    }
}
