//! Restores several collections at a time, and resumes those that an earlier step or controller began to load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;
use planner::backup::restore::replicas;
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, CollectionEntry, FileEntry};
use planner::repair::cluster_view::ClusterView;
use qdrant_api::CollectionIdentity;
use tokio::sync::Semaphore;

use super::coalesce::Coalesced;
use super::collection::{CollectionRestore, has_job_token};
use super::context::RestoreContext;
use super::driver::{Restore, RestoreRecord};
use super::outcome::{StepError, StepResult};
use super::progress::Progress;
use super::retry::retry_briefly;
use crate::events;
use crate::restore::serve_file;

/// How many collections are created concurrently, and how many replicas each task loads concurrently.
///
/// Both keep a core busy, and more of them than cores delay Raft until it elects another leader. Four is a task's limit
/// of concurrent file reads. Two overlap the waits for the store even on one core.
fn concurrency() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get().clamp(2, 4))
}

/// A collection in a backup, and the name under which it is restored.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) manifest: &'a BackupManifest,
    pub(super) entry: &'a CollectionEntry,
    pub(super) name: &'a CollectionName,
}

impl Source<'_> {
    /// The path under which each task's control port serves `file`.
    pub(super) fn path(&self, context: &RestoreContext, file: &FileEntry) -> String {
        context.served_at(serve_file::path(
            self.manifest.backup,
            self.entry.index,
            file.shard,
            file.peer,
        ))
    }

    fn bytes(&self) -> u64 {
        self.entry.files.iter().map(|file| file.bytes).sum()
    }
}

/// State shared by the collections of one batch.
pub(super) struct Batch<'a> {
    pub(super) sources: &'a [Source<'a>],
    pub(super) progress: Progress<'a>,
    pub(super) creations: Semaphore,
    /// The collection identities. Like `survey`, they are read for all collections at once, so repeating the read for
    /// each replica would take quadratic time.
    pub(super) identities: Coalesced<BTreeMap<String, CollectionIdentity>>,
    pub(super) survey: Coalesced<ClusterView>,
    /// The voters that were already dead when the batch began.
    pub(super) dead_voters: BTreeSet<PeerId>,
    loads: Mutex<BTreeMap<PeerId, Arc<Semaphore>>>,
}

impl Batch<'_> {
    pub(super) fn load_slots(&self, peer: PeerId) -> Arc<Semaphore> {
        let mut loads = self.loads.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Semaphore::new(concurrency()));
        loads.entry(peer).or_insert_with(new).clone()
    }
}

/// The collections of a batch that already exist.
#[derive(Default)]
pub(super) struct Existing {
    /// The partly restored collections whose restore can be resumed, with their uuids.
    resumable: BTreeMap<CollectionName, String>,
    /// The collections that cannot be resumed. The caller deletes them before the batch starts, if that is safe.
    pub(super) leftovers: Vec<CollectionName>,
}

/// The result of restoring a batch of collections.
pub(super) struct Outcome<R> {
    /// The updated restore record, which has not been written yet. `None` if there is nothing to update.
    pub(super) record: Option<R>,
    pub(super) failures: Vec<(CollectionName, StepError)>,
}

impl<R: RestoreRecord> Restore<'_, R> {
    pub(super) async fn existing(&self, sources: &[Source<'_>]) -> StepResult<Existing> {
        let (context, mut existing) = (self.context, Existing::default());
        let identities = context.identities().await?;
        if !sources
            .iter()
            .any(|source| identities.contains_key(&source.name.0))
        {
            return Ok(existing);
        }
        let view = context.read_cluster(&self.scope).await?;
        for source in sources {
            let Some(identity) = identities.get(&source.name.0) else {
                continue;
            };
            let uuid = identity.uuid.as_ref();
            let uuid = uuid.filter(|uuid| {
                has_job_token(identity, self.record.mark()) && !context.is_unusable(uuid)
            });
            match uuid {
                Some(uuid) if self.may_resume(&view, source, uuid).await? => {
                    existing.resumable.insert(source.name.clone(), uuid.clone());
                }
                _ => existing.leftovers.push(source.name.clone()),
            }
        }
        Ok(existing)
    }

    async fn may_resume(
        &self,
        view: &ClusterView,
        source: &Source<'_>,
        uuid: &str,
    ) -> StepResult<bool> {
        let name = source.name;
        let collection = view.collections.known().and_then(|all| all.get(name));
        let Some(Observed::Known(collection)) = collection else {
            return Err(StepError::Transient(format!(
                "cannot read the replicas of {name}"
            )));
        };
        let reports = self.context.load_reports(view, uuid).await?;
        let files = source.entry.files.iter();
        let files = files
            .map(|file| (file.shard, source.path(self.context, file)))
            .collect();
        let verdict = replicas::may_resume(view, collection, &files, &reports);
        if let Err(why) = &verdict {
            tracing::debug!("Cannot resume the restore of {name}: {why}");
        }
        Ok(verdict.is_ok())
    }

    /// Fails while a replica of the collection is being loaded. A restore calls this before it deletes a collection.
    pub(super) async fn ensure_not_loading(&self, name: &CollectionName) -> StepResult<()> {
        let identity = self.context.identities().await?.remove(&name.0);
        let Some(uuid) = identity.and_then(|identity| identity.uuid) else {
            return Ok(());
        };
        let view = self.context.read_cluster(&self.scope).await?;
        let reports = self.context.load_reports(&view, &uuid).await?;
        replicas::may_interrupt(&view, &reports).map_err(|why| {
            StepError::Transient(format!("waiting to delete collection {name}: {why}"))
        })
    }

    /// Writes the outcome of a batch to the restore record. `after_corruption` updates the record for a corrupt
    /// collection, and also returns whether that collection's backup is now abandoned.
    pub(super) async fn record_outcome(
        &self,
        Outcome { record, failures }: Outcome<R>,
        after_corruption: impl FnOnce(&R, BackupId, &CollectionName, &str) -> (R, bool),
    ) -> StepResult<()> {
        let mut first_failure = None;
        for (name, failure) in failures {
            if let StepError::Corrupt(backup, why) = failure {
                let after =
                    after_corruption(record.as_ref().unwrap_or(&self.record), backup, &name, &why);
                return self.count_failure(after, backup, why).await;
            }
            first_failure = first_failure.or(Some(failure));
        }
        let Some(record) = record else {
            return first_failure.map_or(Ok(()), Err);
        };
        // The restore has made progress, so only log a failure instead of raising the alarm. The next step retries it.
        if let Some(failure) = first_failure {
            tracing::warn!(event = events::RESTORE_WAITS, "{}", failure.into_message());
        }
        retry_briefly(|| self.write(&record)).await
    }

    /// Restores the collections in `sources`. Each must either be resumable according to `existing`, or not exist yet.
    pub(super) async fn restore_batch(
        &self,
        sources: &[Source<'_>],
        existing: &Existing,
    ) -> Outcome<R> {
        let batch = Batch {
            sources,
            progress: Progress::new(
                self.context,
                self.bytes_outside(sources, true),
                self.bytes_outside(sources, false),
            ),
            creations: Semaphore::new(concurrency()),
            identities: Coalesced::default(),
            survey: Coalesced::default(),
            dead_voters: self.context.dead_voters(),
            loads: Mutex::default(),
        };
        let restores = sources.iter().map(|source| {
            let restore = CollectionRestore {
                context: self.context,
                scope: &self.scope,
                baseline: &self.baseline,
                batch: &batch,
                source: *source,
                job_token: self.record.mark(),
                resumed: existing.resumable.get(source.name).map(String::as_str),
            };
            async move {
                let result = restore.run().await;
                restore.batch.progress.leave_phase(source.name);
                result
            }
        });
        let results = tokio::select! {
            results = join_all(restores) => results,
            never = batch.progress.count_bytes() => match never {},
        };
        let mut outcome = Outcome {
            record: None,
            failures: Vec::new(),
        };
        for (source, result) in sources.iter().zip(results) {
            match result {
                Ok(uuid) => {
                    let before: &R = outcome.record.as_ref().unwrap_or(&self.record);
                    outcome.record = Some(before.after_restoring(source.name, uuid));
                    let (name, backup) = (source.name, source.manifest.backup);
                    tracing::info!(
                        event = events::RESTORE_COLLECTION,
                        bytes = source.bytes(),
                        "Restored {name} from backup {backup}"
                    );
                }
                Err(failed) => outcome.failures.push((source.name.clone(), failed)),
            }
        }
        outcome
    }

    /// The total size of the collections outside this batch that are restored (`done`), or are still to restore. Counts
    /// only those in the manifest of the batch's first collection.
    fn bytes_outside(&self, sources: &[Source<'_>], done: bool) -> u64 {
        let restored = self.record.restored();
        let now: BTreeSet<_> = sources.iter().map(|source| &source.entry.name).collect();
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
