//! The leader's queue of uploads. Its records are in the store, so that they survive a stop of all tasks. They are read
//! once in each Raft term. A success is stored before its name opens, and a cancellation before it is answered. Any other
//! end is first in the record of its operation, and is copied from there.

use anyhow::{Context as _, Result, bail, ensure};
use planner::ids::Token;
use planner::names::CollectionName;
use planner::records::write_log::Millis;
use planner::records::{
    Interruption, Operation, OperationPhase, QueuedUpload, RestoreJob, RestoreKind,
};
use planner::restore::upload::{closed_target, target_name};
use planner::restore::upload_queue::{
    MOST_WAITING, end_to_store, first_of, is_failing, is_forgotten, outcome_stands, with_answer,
    with_end,
};
use qdrant_api::{Client, Cluster};
use tokio::sync::OwnedMutexGuard;

use super::leader::QueueRequest;
use super::{aliases, resolve_alias};
use crate::backup::BackupStore;
use crate::clock;
use crate::qdrant::{metadata, probe_commit};
use crate::restore::context::TELEMETRY_TIMEOUT;
use crate::restore::request::RequestError;
use crate::runtime::operation_records;
use crate::runtime::operations::Turn;
use crate::runtime::status::SharedState;
use crate::runtime::uploads::Uploads;
use crate::store::CreateOutcome;

pub(crate) struct UploadQueue<'a> {
    qdrant: &'a Client,
    store: &'a BackupStore,
    uploads: Uploads,
    turn: Turn,
    generation: Option<u64>,
}

/// The queue while no one else uses it, and this task's Qdrant has applied all that was committed before.
pub(super) struct OpenQueue<'a> {
    queue: &'a UploadQueue<'a>,
    /// The term in which the records were read. It is `None` during a write, whose result may stay unknown.
    read_in_term: OwnedMutexGuard<Option<u64>>,
    pub term: u64,
    generation: u64,
}

impl<'a> UploadQueue<'a> {
    pub(crate) fn new(qdrant: &'a Client, store: &'a BackupStore, state: &SharedState) -> Self {
        Self {
            qdrant,
            store,
            uploads: state.signals.uploads.clone(),
            turn: state.signals.turn.clone(),
            generation: state.status.generation.as_ref().map(|it| it.number),
        }
    }

    /// The Raft term in which this task leads.
    async fn own_term(&self) -> Result<u64> {
        probe_commit(self.qdrant).await?;
        let Cluster::Enabled(info) = self.qdrant.cluster().await? else {
            bail!("Qdrant is not in cluster mode");
        };
        ensure!(info.leads_itself(), "another node is the leader");
        Ok(info.raft.term)
    }

    pub(super) async fn open(&self) -> Result<OpenQueue<'_>> {
        let mut read_in_term = self.uploads.lock().await;
        let term = self.own_term().await?;
        let generation = self
            .generation
            .context("this node has not joined the cluster")?;
        if *read_in_term != Some(term) {
            let records = self.store.upload_records().await?;
            for why in records.invalid {
                self.uploads
                    .raise(format!("an upload is not restored, because {why}"));
            }
            self.uploads.change(|all| *all = records.readable);
            *read_in_term = Some(term);
        }
        Ok(OpenQueue {
            queue: self,
            read_in_term,
            term,
            generation,
        })
    }

    pub(crate) async fn handle(
        &self,
        request: QueueRequest,
    ) -> Result<Option<QueuedUpload>, RequestError> {
        let arrived = now();
        let mut queue = self.open().await.map_err(RequestError::unavailable)?;
        let (found, answer) = match request {
            QueueRequest::Answer { token, is_browser } => (queue.find(&token), Some(is_browser)),
            QueueRequest::Offer {
                content,
                age,
                waits,
                new,
            } => {
                let began = arrived.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX));
                // The receiver repeats its call if the answer is lost, and another upload may have come between.
                let queued = new.as_ref().and_then(|new| queue.find(&new.token));
                if queued.is_some() {
                    return Ok(queued);
                }
                let first = queue.first_of(&content, began).await;
                match (first.map_err(RequestError::unavailable)?, new) {
                    (None, Some(new)) => return queue.add(*new).await.map(Some),
                    (first, _) => (first, (!waits).then_some(false)),
                }
            }
        };
        let (Some(upload), Some(is_browser)) = (&found, answer) else {
            return Ok(found);
        };
        let answered = async {
            let upload = with_answer(&queue.with_its_end(upload).await?, is_browser, now());
            queue.save(&upload).await.map(|()| Some(upload))
        };
        answered.await.map_err(RequestError::unavailable)
    }

    /// The collection that `name` means. A restore that has deleted it has taken its aliases along.
    pub(crate) async fn collection_named(&self, name: &CollectionName) -> Result<CollectionName> {
        let job = metadata::MANUAL_RESTORE_JOB.read(self.qdrant).await?;
        if let Some((own_name, _)) = job.as_ref().and_then(|job| closed_target(job, name)) {
            return Ok(own_name.clone());
        }
        Ok(resolve_alias(self.qdrant, name).await?)
    }

    /// The upload that `job` restores, if it is one from the queue.
    pub(in crate::restore) async fn upload_of(
        &self,
        job: &RestoreJob,
    ) -> Result<Option<QueuedUpload>> {
        if job.kind() != RestoreKind::Upload {
            return Ok(None);
        }
        Ok(self.open().await?.find(&job.token))
    }

    /// Stores the end of that upload, once `job` has finished or is being undone.
    pub(crate) async fn store_end(&self, job: &RestoreJob) -> Result<()> {
        let Some(record) = end_to_store(job).filter(|_| job.kind() == RestoreKind::Upload) else {
            return Ok(());
        };
        let mut queue = self.open().await?;
        match queue.find(&job.token) {
            Some(upload) if upload.end.is_none() => queue.end(&upload, &record).await.map(drop),
            Some(_) | None => Ok(()),
        }
    }

    /// Ends the uploads for a collection whose restores have not begun, and returns their records.
    pub(crate) async fn cancel(&self, name: &CollectionName, by: &str) -> Result<Vec<Operation>> {
        let mut queue = self.open().await?;
        let job = metadata::MANUAL_RESTORE_JOB.read(self.qdrant).await?;
        let aliases = aliases(self.qdrant).await?;
        let mut cancelled = Vec::new();
        for upload in self.uploads.unfinished() {
            let has_begun = job.as_ref().is_some_and(|it| it.token == upload.token);
            if target_name(&upload.collection, &aliases) == target_name(name, &aliases)
                && !has_begun
                && queue.with_its_end(&upload).await?.end.is_none()
            {
                cancelled.push(
                    queue
                        .fail(&upload, Interruption::cancellation_by(by))
                        .await?,
                );
            }
        }
        Ok(cancelled)
    }
}

fn now() -> Millis {
    clock::now().as_millisecond().try_into().unwrap_or(0)
}

impl OpenQueue<'_> {
    fn find(&self, token: &Token) -> Option<QueuedUpload> {
        let mut all = self.queue.uploads.all().into_iter();
        all.find(|upload| upload.token == *token)
    }

    async fn first_of(&mut self, content: &str, began: Millis) -> Result<Option<QueuedUpload>> {
        self.forget_old().await?;
        self.next().await?;
        let Some(first) = first_of(&self.queue.uploads.all(), content, began).cloned() else {
            return Ok(None);
        };
        let job = metadata::MANUAL_RESTORE_JOB.read(self.queue.qdrant).await?;
        if job.is_some_and(|job| is_failing(&first, &job)) {
            return Ok(None);
        }
        let uuid = match first.end {
            Some(_) => self.uuid_of(&first.collection).await?,
            None => None,
        };
        Ok(outcome_stands(&first, uuid.as_deref()).then_some(first))
    }

    async fn uuid_of(&self, name: &CollectionName) -> Result<Option<String>> {
        let qdrant = self.queue.qdrant.with_timeout(TELEMETRY_TIMEOUT);
        let identity = qdrant.collection_identities().await?.remove(&name.0);
        Ok(identity.and_then(|it| it.uuid))
    }

    async fn add(&mut self, new: QueuedUpload) -> Result<QueuedUpload, RequestError> {
        let UploadQueue { uploads, store, .. } = self.queue;
        if uploads.unfinished().len() >= MOST_WAITING {
            let why = format!("{MOST_WAITING} uploads are waiting already; upload it again later");
            return Err(RequestError::Conflict(why));
        }
        let number = uploads.all().last().map_or(0, |it| it.number) + 1;
        let upload = QueuedUpload { number, ..new };
        let queue = self.queue;
        let term = self.term;
        let create = async {
            let created = store.create_upload_record(&upload).await?;
            // A successor may have read the queue without this record. The receiver then offers it to that.
            ensure!(queue.own_term().await? == term, "the leader has changed");
            if created != CreateOutcome::OursStored {
                store.update_upload_record(&upload).await?;
            }
            Ok(())
        };
        self.write(create)
            .await
            .map_err(RequestError::unavailable)?;
        uploads.change(|all| all.push(upload.clone()));
        Ok(upload)
    }

    /// The first upload that has not ended.
    pub(super) async fn next(&mut self) -> Result<Option<QueuedUpload>> {
        for upload in self.queue.uploads.unfinished() {
            if self.with_its_end(&upload).await?.end.is_none() {
                return Ok(Some(upload));
            }
        }
        Ok(None)
    }

    /// Copies the end from the record of its operation, if that has one.
    async fn with_its_end(&mut self, upload: &QueuedUpload) -> Result<QueuedUpload> {
        if upload.end.is_none()
            && let Some(record) = operation_records::read(self.queue.qdrant, &upload.token).await?
            && record.has_ended()
        {
            return self.end(upload, &record).await;
        }
        Ok(upload.clone())
    }

    async fn end(&mut self, upload: &QueuedUpload, record: &Operation) -> Result<QueuedUpload> {
        let uuid = self.uuid_of(&upload.collection).await?;
        let ended = with_end(upload, record, uuid, (self.generation, now()));
        let ended = ended.context("its restore has not ended")?;
        self.save(&ended).await.map(|()| ended)
    }

    /// Ends an upload whose restore has not begun. Its record also undoes a deposed leader's late start of that.
    pub(super) async fn fail(&mut self, upload: &QueuedUpload, why: String) -> Result<Operation> {
        let record = Operation {
            phase: OperationPhase::Failed,
            outcome: why,
            ..upload.into()
        };
        let turn = self.queue.turn.take().await;
        operation_records::write(self.queue.qdrant, record.clone()).await?;
        drop(turn);
        self.with_its_end(upload).await.map(|_| record)
    }

    pub(super) async fn forget_old(&mut self) -> Result<()> {
        let UploadQueue { uploads, store, .. } = self.queue;
        let mut old = uploads.all();
        old.retain(|it| is_forgotten(it, (self.generation, now())));
        for QueuedUpload { token, .. } in old {
            self.write(store.remove_upload_record(&token)).await?;
            self.remove(&token);
        }
        Ok(())
    }

    async fn save(&mut self, upload: &QueuedUpload) -> Result<()> {
        let UploadQueue { uploads, store, .. } = self.queue;
        self.write(store.update_upload_record(upload)).await?;
        uploads.change(|all| {
            all.retain(|it| it.token != upload.token);
            all.push(upload.clone());
        });
        Ok(())
    }

    fn remove(&self, token: &Token) {
        (self.queue.uploads).change(|all| all.retain(|it| it.token != *token));
    }

    async fn write(&mut self, write: impl Future<Output = Result<()>>) -> Result<()> {
        *self.read_in_term = None;
        write.await?;
        *self.read_in_term = Some(self.term);
        Ok(())
    }
}
