//! Restores several collections at a time, and resumes those that an earlier step or controller began to load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use planner::restore::disaster_recovery::ReplicaHolders;
use planner::restore::replicas;
use planner::restore::wait_reason::WaitReason;
use qdrant_api::CollectionIdentity;
use tokio::sync::Semaphore;

use super::coalesce::CoalescedRead;
use super::collection::{CollectionRestore, has_job_token};
use super::context::RestoreContext;
use super::driver::{Restore, RestoreRecord};
use super::loader::BackupFile;
use super::outcome::{StepError, StepResult};
use super::progress::Progress;
use super::replay::Replays;
use super::retry::retry_briefly;
use crate::events;
use crate::restore::serve_file;

/// How many collections are created concurrently, and how many replicas each task loads concurrently.
///
/// Both keep a core busy, and more of them than cores delay Raft until it elects another leader. Four is a task's limit
/// of concurrent file reads. Two overlap the waits for the store even on one core.
pub(super) fn concurrency() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 4))
}

/// A collection in a backup, and the name under which it is restored.
#[derive(Clone, Copy)]
pub(super) struct CollectionToRestore<'a> {
    pub(super) manifest: &'a BackupManifest,
    pub(super) manifest_entry: &'a ManifestCollection,
    pub(super) target_name: &'a CollectionName,
    /// For an upload: its undo backup, which has the shards that it lacks, and the backup that was downloaded ahead.
    pub(super) kept_from: &'a [BackupManifest],
    /// The peers that have downloaded its shards ahead, and others for the rest.
    pub(super) holders: Option<&'a ReplicaHolders>,
    /// Only the restore reads it, so it needs neither an index nor limits.
    pub(super) is_temporary: bool,
}

impl CollectionToRestore<'_> {
    /// The backup that has `file`, and the collection in it.
    pub(super) fn origin(
        &self,
        file: &ManifestSnapshotEntry,
    ) -> (&BackupManifest, &ManifestCollection) {
        let kept = self.kept_from.iter().find_map(|other| {
            let mut entries = other.collections.iter();
            Some((other, entries.find(|it| it.files.contains(file))?))
        });
        kept.unwrap_or((self.manifest, self.manifest_entry))
    }

    /// The path under which each task's control port serves `file`.
    pub(super) fn file_url_path(
        &self,
        context: &RestoreContext,
        file: &ManifestSnapshotEntry,
    ) -> String {
        let (manifest, entry) = self.origin(file);
        context.file_url_path(serve_file::url_path(
            manifest.backup,
            entry.directory_index,
            file.shard,
            file.source_peer,
        ))
    }

    pub(super) fn backup_file(
        &self,
        context: &RestoreContext,
        file: &ManifestSnapshotEntry,
    ) -> BackupFile {
        BackupFile {
            url_path: self.file_url_path(context, file),
            sha256: file.sha256.map(|hash| hash.to_string()),
            bytes: file.bytes,
        }
    }

    fn bytes(&self) -> u64 {
        self.manifest_entry
            .files
            .iter()
            .map(|file| file.bytes)
            .sum()
    }
}

/// State shared by the collections of one batch.
pub(super) struct Batch<'a> {
    pub(super) collections: &'a [CollectionToRestore<'a>],
    pub(super) progress: Progress<'a>,
    pub(super) collection_creation_slots: Semaphore,
    /// The collection identities. Like `survey`, they are read for all collections at once, so repeating the read for
    /// each replica would take quadratic time.
    pub(super) collection_identities: CoalescedRead<BTreeMap<String, CollectionIdentity>>,
    pub(super) cluster_view: CoalescedRead<ClusterView>,
    pub(super) dead_voters_at_start: BTreeSet<PeerId>,
    pub(super) replays: Replays,
    loads: Mutex<BTreeMap<PeerId, Arc<Semaphore>>>,
}

impl Batch<'_> {
    pub(super) fn replica_load_slots(&self, peer: PeerId) -> Arc<Semaphore> {
        let mut loads = self.loads.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Semaphore::new(concurrency()));
        loads.entry(peer).or_insert_with(new).clone()
    }
}

/// The collections of a batch that already exist.
#[derive(Default)]
pub(super) struct ExistingBatchCollections {
    /// The partly restored collections whose restore can be resumed, with their uuids.
    resumable: BTreeMap<CollectionName, String>,
    /// The collections that cannot be resumed. The caller deletes them before the batch starts, if that is safe.
    pub(super) not_resumable: Vec<CollectionName>,
}

pub(super) struct BatchOutcome<R> {
    /// The updated restore record, which has not been written yet. `None` if there is nothing to update.
    pub(super) record_to_write: Option<R>,
    pub(super) failures: Vec<(CollectionName, StepError)>,
}

impl<R: RestoreRecord> Restore<'_, R> {
    pub(super) async fn find_existing_collections(
        &self,
        sources: &[CollectionToRestore<'_>],
    ) -> StepResult<ExistingBatchCollections> {
        let (context, mut existing) = (self.context, ExistingBatchCollections::default());
        let identities = context.collection_identities().await?;
        if !sources
            .iter()
            .any(|source| identities.contains_key(&source.target_name.0))
        {
            return Ok(existing);
        }
        let view = context.read_cluster(&self.store_and_generation).await?;
        for source in sources {
            let Some(identity) = identities.get(&source.target_name.0) else {
                continue;
            };
            let uuid = identity.uuid.as_ref();
            let uuid = uuid.filter(|uuid| {
                has_job_token(identity, self.record.mark())
                    && !context.is_marked_not_resumable(uuid)
            });
            match uuid {
                Some(uuid) if self.may_resume(&view, source, uuid).await? => {
                    existing
                        .resumable
                        .insert(source.target_name.clone(), uuid.clone());
                }
                _ => existing.not_resumable.push(source.target_name.clone()),
            }
        }
        Ok(existing)
    }

    async fn may_resume(
        &self,
        view: &ClusterView,
        source: &CollectionToRestore<'_>,
        uuid: &str,
    ) -> StepResult<bool> {
        let name = source.target_name;
        if view.collection(name).is_none() {
            return Err(WaitReason::ReplicasUnreadable(name.clone()).into());
        }
        let reports = self.context.replica_load_states(view, uuid).await?;
        let files = source.manifest_entry.files.iter();
        let files = files
            .map(|file| (file.shard, source.file_url_path(self.context, file)))
            .collect();
        let verdict = replicas::may_resume_collection(view, name, &files, &reports);
        if let Err(why) = &verdict {
            tracing::debug!("Cannot resume the restore of {name}: {why}");
        }
        Ok(verdict.is_ok())
    }

    /// Fails while a replica of the collection is being loaded. A restore calls this before it deletes a collection.
    pub(super) async fn ensure_not_loading(&self, name: &CollectionName) -> StepResult<()> {
        let identity = self.context.collection_identities().await?.remove(&name.0);
        let Some(uuid) = identity.and_then(|identity| identity.uuid) else {
            return Ok(());
        };
        let view = self
            .context
            .read_cluster(&self.store_and_generation)
            .await?;
        let reports = self.context.replica_load_states(&view, &uuid).await?;
        replicas::may_delete_partly_restored(&view, &reports)
            .map_err(|why| WaitReason::MayStillLoad(name.clone(), why).into())
    }

    /// Writes the outcome of a batch to the restore record. `after_corruption` updates the record for a corrupt
    /// collection, and also returns whether that collection's backup is now abandoned.
    pub(super) async fn record_outcome(
        &self,
        BatchOutcome {
            record_to_write,
            failures,
        }: BatchOutcome<R>,
        after_corruption: impl FnOnce(&R, BackupId, &CollectionName, &str) -> (R, bool),
    ) -> StepResult<()> {
        let mut first_failure = None;
        for (name, failure) in failures {
            if let StepError::BackupCorrupt(backup, why) = failure {
                let after = after_corruption(
                    record_to_write.as_ref().unwrap_or(&self.record),
                    backup,
                    &name,
                    &why,
                );
                return self.record_corruption_and_fail(after, backup, why).await;
            }
            first_failure = first_failure.or(Some(failure));
        }
        let Some(record_to_write) = record_to_write else {
            return first_failure.map_or(Ok(()), Err);
        };
        // The restore has made progress, so only log a failure instead of raising the alarm. The next step retries it.
        if let Some(failure) = first_failure {
            tracing::warn!(event = events::RESTORE_WAITS, "{}", failure.into_message());
        }
        retry_briefly(|| self.write_record(&record_to_write)).await
    }

    /// Restores the collections in `collections`. Each must either be resumable according to `existing`, or not exist yet.
    pub(super) async fn restore_batch(
        &self,
        collections: &[CollectionToRestore<'_>],
        existing: &ExistingBatchCollections,
    ) -> BatchOutcome<R> {
        let batch = Batch {
            collections,
            progress: Progress::new(
                self.context,
                self.bytes_outside(collections, true),
                self.bytes_outside(collections, false),
            ),
            collection_creation_slots: Semaphore::new(concurrency()),
            collection_identities: CoalescedRead::default(),
            cluster_view: CoalescedRead::default(),
            dead_voters_at_start: self.context.dead_voters(),
            replays: Replays::default(),
            loads: Mutex::default(),
        };
        let restores = collections.iter().map(|source| {
            let restore = CollectionRestore {
                context: self.context,
                store_and_generation: &self.store_and_generation,
                record_at_step_start: &self.record_at_step_start,
                batch: &batch,
                source: *source,
                job_token: self.record.mark(),
                uuid_to_resume: existing
                    .resumable
                    .get(source.target_name)
                    .map(String::as_str),
            };
            async move {
                let result = restore.run().await;
                restore.batch.progress.leave_phase(source.target_name);
                result
            }
        });
        let results = tokio::select! {
            results = join_all(restores) => results,
            never = batch.progress.track_loaded_bytes() => match never {},
        };
        let mut outcome = BatchOutcome {
            record_to_write: None,
            failures: Vec::new(),
        };
        for (source, result) in collections.iter().zip(results) {
            match result {
                Ok(uuid) => {
                    let before: &R = outcome.record_to_write.as_ref().unwrap_or(&self.record);
                    outcome.record_to_write =
                        Some(before.after_restoring(source.target_name, uuid));
                    let (name, backup) = (source.target_name, source.manifest.backup);
                    tracing::info!(
                        event = events::RESTORE_COLLECTION,
                        bytes = source.bytes(),
                        "Restored {name} from backup {backup}"
                    );
                }
                Err(failed) => outcome.failures.push((source.target_name.clone(), failed)),
            }
        }
        outcome
    }

    /// The total size of the collections outside this batch that are restored (`done`), or are still to restore. Counts
    /// only those in the manifest of the batch's first collection.
    fn bytes_outside(&self, sources: &[CollectionToRestore<'_>], done: bool) -> u64 {
        let restored = self.record.restored();
        let now: BTreeSet<_> = sources
            .iter()
            .map(|source| &source.manifest_entry.name)
            .collect();
        let entries = sources
            .iter()
            .take(1)
            .flat_map(|source| &source.manifest.collections);
        let outside = entries
            .filter(|entry| !now.contains(&entry.name) && restored.get(&entry.name) == Some(&done));
        outside
            .flat_map(|entry| &entry.files)
            .map(|file| file.bytes)
            .sum()
    }
}
