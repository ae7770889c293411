//! A task's own part in a backup: copies the shards that the plan names it for from its own Qdrant
//! into the store.
//!
//! What it makes of a shard is on record in any case, unless the store takes no record: a file that
//! was read back to its end, or why there is none. It decides nothing: what counts is the
//! controller's to say (`planner::backup::create::manifest`), who reads the states and counts that
//! are noted here.

use std::path::PathBuf;
use std::time::Duration;

use planner::backup::folder::RecordRead;
use planner::ids::{GenerationId, PeerId, TaskId};
use planner::names::ShardId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::read::Record;
use planner::records::backup::{
    BackupPlan, EXACT_LIMIT, Holder, PartOutcome, PartRecord, PlannedCollection, PointCount,
    REPOSITORY_FORMAT, StoredFile,
};
use qdrant_api::{Client, ReplicaState};
use tokio::sync::watch as channel;

use super::file::Kept;
use super::sample_points::Sampler;
use super::{BackupStore, FileError, now};
use crate::events;
use crate::log::chain;

/// For how long a stream may give nothing: Qdrant reads a segment from its disk meanwhile.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two tries to read what the store did not give.
const AGAIN: Duration = Duration::from_secs(5);

/// A backup that is being made, and who we are in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupCall {
    /// The backup, as the leader names it.
    pub backup: BackupId,
    /// Our generation.
    pub generation: GenerationId,
    /// Our peer.
    pub peer: PeerId,
}

/// Takes the shards of one task.
pub(crate) struct BackupWorker {
    backup_store: BackupStore,
    client: Client,
    task: TaskId,
    /// Where our Qdrant has its data.
    storage: PathBuf,
    /// The last backup that was seen to its end.
    done: Option<BackupId>,
}

/// Why one shard was not taken.
#[derive(Debug, thiserror::Error)]
enum NotTaken {
    #[error("our Qdrant holds no copy of it")]
    NotHere,
    #[error("our copy is {0}, not Active")]
    NotActive(String),
    #[error("our Qdrant does not give it")]
    Qdrant(#[from] qdrant_api::Error),
    #[error("our Qdrant gave nothing for {0:?}")]
    Stalled(Duration),
    #[error("it could not be written")]
    File(#[from] FileError),
    #[error("the wall clock says nothing that can be written down")]
    Clock,
}

/// The store did not say; for people.
struct Unread(String);

/// How our copy is: its state, and its points.
struct Look {
    state: String,
    count: PointCount,
}

impl BackupWorker {
    /// One that has taken nothing yet. `client` asks our own Qdrant.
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

    /// Does its part of every backup that is called for, until the rounds end. A call that is over,
    /// or is for another backup, ends what is under way: nothing of an unfinished file stays.
    pub(crate) async fn run(mut self, mut calls: channel::Receiver<Option<BackupCall>>) {
        loop {
            let call = calls.borrow_and_update().clone();
            let over = async {
                let same = |now: &Option<BackupCall>| *now == call;
                calls.wait_for(|now| !same(now)).await.map(drop)
            };
            let ended = match call.clone().filter(|call| self.done != Some(call.backup)) {
                None => over.await,
                Some(call) => tokio::select! {
                    ended = over => ended,
                    () = self.take_all(&call) => {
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

    /// Takes what this backup wants of us; while the store cannot be read, again and again.
    pub(super) async fn take_all(&self, call: &BackupCall) {
        while let Err(Unread(why)) = self.take(call).await {
            refuse(call.backup, &why);
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn take(&self, call: &BackupCall) -> Result<(), Unread> {
        let plan: BackupPlan = match self.read(call.backup, BackupEntry::Plan).await? {
            Some(plan) => plan,
            None => return Ok(()),
        };
        if plan.source.generation != call.generation {
            refuse(call.backup, "it was planned in another generation");
            return Ok(());
        }
        let own = Holder {
            peer: call.peer,
            task: self.task.clone(),
        };
        for collection in &plan.collections {
            let shards = collection.shards.iter();
            for (shard, _) in shards.filter(|(_, holder)| **holder == own) {
                if self.is_over(call.backup).await? {
                    refuse(call.backup, "it was given up");
                    return Ok(());
                }
                self.part(&plan, collection, *shard, &own).await?;
            }
        }
        Ok(())
    }

    /// Whether the backup is being deleted, or is gone.
    async fn is_over(&self, backup: BackupId) -> Result<bool, Unread> {
        let deletion = self.backup_store.deletion(backup).await;
        if deletion
            .map_err(|error| Unread(error.to_string()))?
            .is_some()
        {
            return Ok(true);
        }
        match self.backup_store.plan(backup).await {
            RecordRead::Unread(why) => Err(Unread(why)),
            RecordRead::Absent => Ok(true),
            RecordRead::Good(_) | RecordRead::Refused(_) => Ok(false),
        }
    }

    /// A record of the backup; `None`, with a word, when there is none that could be believed.
    async fn read<R: Record>(
        &self,
        backup: BackupId,
        entry: BackupEntry,
    ) -> Result<Option<R>, Unread> {
        match self.backup_store.read(backup, entry).await {
            RecordRead::Good(record) => return Ok(Some(record)),
            // A controller names a backup when its plan is there: it is on its way, or the backup
            // is over.
            RecordRead::Absent => return Err(Unread(format!("it has no {}", entry.path()))),
            RecordRead::Refused(why) => refuse(backup, &why.to_string()),
            RecordRead::Unread(why) => return Err(Unread(why)),
        }
        Ok(None)
    }

    /// Takes one shard, unless it is on record already, and puts on record what came of it.
    async fn part(
        &self,
        plan: &BackupPlan,
        collection: &PlannedCollection,
        shard: ShardId,
        own: &Holder,
    ) -> Result<(), Unread> {
        let place = BackupEntry::Part(collection.index, shard, own.peer);
        let what = format!("shard {shard} of {}", collection.name);
        match self
            .backup_store
            .read::<PartRecord>(plan.backup, place)
            .await
        {
            RecordRead::Absent => {}
            RecordRead::Good(_) => return Ok(()),
            RecordRead::Refused(why) => {
                refuse(plan.backup, &why.to_string());
                return Ok(());
            }
            RecordRead::Unread(why) => return Err(Unread(why)),
        }
        let outcome = match self.file(plan, collection, shard, own.peer).await {
            Ok(taken) => {
                let bytes = taken.bytes;
                tracing::info!(
                    event = events::BACKUP_PART,
                    bytes,
                    "backup {}: {what}",
                    plan.backup
                );
                PartOutcome::Taken(taken)
            }
            // The thread of an earlier file: it ends, or hangs with the store.
            Err(NotTaken::File(error @ (FileError::Occupied { .. } | FileError::Stuck { .. }))) => {
                return Err(Unread(chain(&error)));
            }
            Err(error) => {
                let why = chain(&error);
                let backup = plan.backup;
                tracing::warn!(
                    event = events::BACKUP_PART_FAILED,
                    "backup {backup}: {what}: {why}"
                );
                PartOutcome::Failed(why)
            }
        };
        let record = PartRecord {
            format: plan.format,
            backup: plan.backup,
            generation: plan.source.generation.clone(),
            index: collection.index,
            collection: collection.name.clone(),
            shard,
            holder: own.clone(),
            outcome,
        };
        // Without it the controller waits in vain. Asking again for the same record is asking once.
        while let Err(error) = self.backup_store.create(&record).await {
            refuse(plan.backup, &chain(&error));
            tokio::time::sleep(AGAIN).await;
        }
        Ok(())
    }

    async fn file(
        &self,
        plan: &BackupPlan,
        collection: &PlannedCollection,
        shard: ShardId,
        peer: PeerId,
    ) -> Result<StoredFile, NotTaken> {
        let name = collection.name.0.as_str();
        let before = self.look(name, shard).await?;
        let sampler = Sampler::new(self.client.clone(), name, shard);
        let sampler = sampler.keyed(collection.description.as_ref());
        let sampled = sampler.before(before.count.points).await;
        let started = now().ok_or(NotTaken::Clock)?;
        // Its place in the store first: while a stream is open, Qdrant holds the segments.
        let folder = self
            .storage
            .join("collections")
            .join(name)
            .join(shard.0.to_string());
        let repository = (plan.format == REPOSITORY_FORMAT).then_some(folder);
        let file = self
            .backup_store
            .file(plan.backup, collection.index, shard, peer, repository);
        let mut file = file.await?;
        let mut stream = match file.known() {
            Some(known) => {
                self.client
                    .stream_shard_changes(name, shard.0, known)
                    .await?
            }
            None => self.client.stream_shard(name, shard.0).await?,
        };
        loop {
            let piece = tokio::time::timeout(PATIENCE, stream.piece()).await;
            match piece.map_err(|_| NotTaken::Stalled(PATIENCE))?? {
                Some(piece) => file.push(piece).await?,
                None => break,
            }
        }
        let Kept {
            size,
            sha256,
            tree,
            read,
            added,
        } = file.finish().await?;
        if tree.is_some() {
            tracing::info!(
                event = events::BACKUP_ADDED,
                added,
                read,
                of = size,
                "backup {}: {name}",
                plan.backup
            );
        }
        let ended = now().ok_or(NotTaken::Clock)?;
        let after = self.look(name, shard).await?;
        let samples = sampler.after(sampled).await;
        Ok(StoredFile {
            bytes: size,
            sha256,
            tree,
            state_before: before.state,
            state_after: after.state,
            started,
            ended,
            before: before.count,
            after: after.count,
            samples,
        })
    }

    /// How our copy is now.
    async fn look(&self, collection: &str, shard: ShardId) -> Result<Look, NotTaken> {
        let placed = self.client.collection_cluster(collection).await?;
        let own = placed
            .local_shards
            .iter()
            .find(|own| own.shard_id == shard.0);
        let own = own.ok_or(NotTaken::NotHere)?;
        let state = match &own.state {
            ReplicaState::Active => "Active".to_owned(),
            other => return Err(NotTaken::NotActive(format!("{other:?}"))),
        };
        let counted = match own.points_count <= EXACT_LIMIT {
            true => self.client.count_local(collection, shard.0).await.ok(),
            false => None,
        };
        // Strict mode may refuse exact counts, or any reading: the owner's limits are no reason to have no
        // backup.
        let points = counted.unwrap_or(own.points_count);
        let exact = counted.is_some();
        Ok(Look {
            state,
            count: PointCount { points, exact },
        })
    }
}

fn refuse(backup: BackupId, why: &str) {
    tracing::warn!(
        event = events::BACKUP_NOT_TAKEN,
        "backup {backup}: nothing is taken for it: {why}"
    );
}
