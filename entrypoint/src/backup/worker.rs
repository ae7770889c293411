//! Uploads the shards that a backup plan assigns to this task, from the local Qdrant to the store.
//!
//! Each shard gets a part record, unless the store rejects the write. The record describes either a file that was read
//! back completely, or the reason for the failure. The worker only records replica states and point counts; the
//! controller decides from them whether the shard is usable (`planner::backup::create::manifest`).

use std::path::PathBuf;
use std::time::Duration;

use planner::backup::folder::RecordRead;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::{ShardId, ShardRef};
use planner::records::RunningUpload;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::read::Record;
use planner::records::backup::{
    BackupPlan, BackupTrigger, MAX_POINTS_FOR_EXACT_COUNT, PlannedCollection, PointCount,
    RESTIC_BACKUP_RECORD_FORMAT, Requester, ShardUploadOutcome, SourceNode, StoredShardSnapshot,
    UploadResultRecord,
};
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::file::StoredShard;
use super::increment::LocalShard;
use super::sample_points::Sampler;
use super::shard_stream::{LocalReplica, ReplicaError};
use super::{BackupStore, FileError};
use crate::clock::now_utc;
use crate::events;
use crate::log::error_chain;
use crate::qdrant::probe_commit;

/// The delay before a failed store operation is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a replica may refuse snapshots. A transfer by snapshot forwards writes only during its last seconds.
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(30);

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
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error("cannot read the shard from Qdrant")]
    Qdrant(#[from] qdrant_api::Error),
    #[error("cannot write the shard to the store")]
    File(#[from] FileError),
    #[error(
        "the backup was planned with archives, which this task does not write; remove ENTRYPOINT_BACKUP_FORMAT"
    )]
    PlanOfArchives,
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
    /// leader withdraws or replaces the backup, the running upload is canceled.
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
        // A leader of 0.5.0 can plan those.
        if plan.format != RESTIC_BACKUP_RECORD_FORMAT {
            return Err(UploadError::PlanOfArchives);
        }
        let name = collection.name.0.as_str();
        if plan.requester.as_ref().is_some_and(Requester::is_restore) {
            // The replica acknowledges writes until this node has applied the entry that closes its collection.
            probe_commit(&self.client).await?;
        }
        let folder = self
            .storage
            .join("collections")
            .join(name)
            .join(shard.0.to_string());
        let replica = LocalReplica {
            client: &self.client,
            collection: name,
            shard,
            folder: &folder,
        };
        let before = self.replica_status(replica).await?;
        let sampler = Sampler::new(self.client.clone(), name, shard);
        let sampler = sampler.with_shard_key(collection.description.as_ref());
        let sampled = sampler.sample_before_upload(before.count.points).await;
        let started = now_utc().ok_or(UploadError::Clock)?;
        // Open the destination file before the snapshot stream, because Qdrant holds the segments while the stream is
        // open.
        let local = LocalShard {
            folder: folder.clone(),
            planned_at: plan.planned_at,
            is_scheduled: plan.trigger == BackupTrigger::Scheduled,
        };
        let file = self.backup_store.begin_shard_upload(
            plan.backup,
            collection.directory_index,
            shard,
            peer,
            local,
        );
        let mut file = file.await?;
        // A final backup has little time, and its next attempt chooses another replica.
        let wait = match plan.trigger == BackupTrigger::Final {
            true => Duration::ZERO,
            false => FORWARDING_TIMEOUT,
        };
        let known = file.omittable_segment_files();
        let mut stream = replica.open_stream(known, wait).await?;
        // Each wait from here on has its own deadline, so the leader needs none.
        let _reported = self.backup_store.report_upload(RunningUpload {
            backup: plan.backup,
            shard: ShardRef {
                collection: collection.name.clone(),
                shard,
            },
        });
        while let Some(piece) = replica.next_piece(&mut stream).await? {
            file.push(piece).await?;
        }
        let StoredShard {
            full_snapshot_bytes,
            restic_tree,
            bytes_from_qdrant: read,
            bytes_added_to_store: added,
        } = file.finish().await?;
        tracing::info!(
            event = events::BACKUP_ADDED,
            added,
            read,
            of = full_snapshot_bytes,
            "Backup {}: stored a shard of {name} in the repository",
            plan.backup
        );
        let ended = now_utc().ok_or(UploadError::Clock)?;
        let after = self.replica_status(replica).await?;
        let samples = sampler.unchanged_after_upload(sampled).await;
        Ok(StoredShardSnapshot {
            bytes: full_snapshot_bytes,
            sha256: None,
            restic_tree_id: Some(restic_tree),
            replica_state_before: before.state,
            replica_state_after: after.state,
            started,
            ended,
            points_before_snapshot: before.count,
            points_after_snapshot: after.count,
            samples,
        })
    }

    /// Reads the local replica's point count. Fails unless the replica is Active.
    async fn replica_status(
        &self,
        replica: LocalReplica<'_>,
    ) -> Result<ReplicaStatus, UploadError> {
        let own = replica.read_active().await?;
        let counted = match own.points_count <= MAX_POINTS_FOR_EXACT_COUNT {
            true => self
                .client
                .count_local(replica.collection, replica.shard.0)
                .await
                .ok(),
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

fn log_not_uploading(backup: BackupId, why: &str) {
    tracing::warn!(
        event = events::BACKUP_NOT_TAKEN,
        "Backup {backup}: this node is not uploading its shards: {why}"
    );
}
