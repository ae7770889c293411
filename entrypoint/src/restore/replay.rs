//! Bounds what the replay of a fold can cost a disaster recovery.
//!
//! A replay can kill Qdrant, so each attempt is counted before it begins. The second one runs alone, so that one
//! collection's log does not cost the others theirs.

use std::sync::atomic::{AtomicBool, Ordering};

use planner::records::RestoreProgress;
use planner::restore::disaster_recovery::{
    ReplicaHolders, source_backup, with_collections_abandoned,
};
use planner::restore::fold::MAX_REPLAYS;
use planner::restore::wait_reason::WaitReason;
use tokio::sync::RwLock;

use super::batch::BatchOutcome;
use super::collection::CollectionRestore;
use super::driver::Restore;
use super::outcome::{StepError, StepResult};

/// The replays of one batch.
#[derive(Default)]
pub(super) struct Replays {
    /// First attempts share it.
    turn: RwLock<()>,
    has_failed: AtomicBool,
}

impl CollectionRestore<'_> {
    /// Loads the replicas, within the bounds if that is a replay in a disaster recovery.
    pub(super) async fn load_or_replay(
        &self,
        holders: &ReplicaHolders,
        uuid: &str,
    ) -> StepResult<()> {
        let (entry, name) = (self.source.manifest_entry, self.source.target_name);
        if self.job_token.is_some() || !entry.files.iter().any(|file| file.is_folded()) {
            return self.load_replicas(holders, uuid).await;
        }
        let (store, replays) = (&self.context.backup_store, &self.batch.replays);
        let collection = (self.source.manifest.backup, entry.directory_index);
        let attempt = store.unfinished_replays(collection).await?
            + usize::from(self.uuid_to_resume.is_none());
        if attempt > MAX_REPLAYS {
            return Err(StepError::ReplayGivenUp(format!(
                "{MAX_REPLAYS} replays of the write log of {name} have not finished"
            )));
        }
        let _turn = match attempt == MAX_REPLAYS {
            true => (Some(replays.turn.write().await), None),
            false => (None, Some(replays.turn.read().await)),
        };
        if replays.has_failed.load(Ordering::Relaxed) {
            return Err(WaitReason::OtherReplayFailed(name.clone()).into());
        }
        store.set_unfinished_replays(collection, attempt).await?;
        let Err(error) = self.load_replicas(holders, uuid).await else {
            return Ok(store.set_unfinished_replays(collection, 0).await?);
        };
        replays.has_failed.store(true, Ordering::Relaxed);
        if matches!(
            error,
            StepError::NoCapacity(_) | StepError::BackupCorrupt(..)
        ) {
            self.context.mark_not_resumable(uuid);
        }
        Err(match error {
            // That is no fault of the log, so the next attempt runs alone, however many follow.
            StepError::NoCapacity(why) => {
                store
                    .set_unfinished_replays(collection, MAX_REPLAYS - 1)
                    .await?;
                StepError::NoCapacity(format!(
                    "the replay of the write log lacks room: give the tasks a larger disk, or accept the loss of the writes since the last backup with `entrypoint restore --backup ID` ({why})"
                ))
            }
            StepError::BackupCorrupt(_, why) if attempt == MAX_REPLAYS => {
                StepError::ReplayGivenUp(why)
            }
            StepError::BackupCorrupt(_, why) => WaitReason::AttemptFailed(why).into(),
            other => other,
        })
    }
}

impl Restore<'_, RestoreProgress> {
    /// Fails if the batch has given up replays, and records that their collections need another source.
    pub(super) async fn record_given_up_replays(
        &self,
        outcome: &BatchOutcome<RestoreProgress>,
    ) -> StepResult<()> {
        let mut after = outcome
            .record_to_write
            .as_ref()
            .unwrap_or(&self.record)
            .clone();
        let mut first = None;
        for (name, failure) in &outcome.failures {
            if let StepError::ReplayGivenUp(why) = failure
                && let Some(fold) = source_backup(&self.record, name)
            {
                after = with_collections_abandoned(&after, [(fold, name.clone())].into());
                first.get_or_insert((fold, why.clone()));
            }
        }
        match first {
            Some((fold, why)) => {
                self.record_corruption_and_fail((after, true), fold, why)
                    .await
            }
            None => Ok(()),
        }
    }
}
