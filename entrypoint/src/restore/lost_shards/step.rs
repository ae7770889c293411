//! The step of a job that restores lost shards: one round of loads, or whatever must come before or after it.

use std::collections::BTreeMap;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use planner::cluster::view::ClusterView;
use planner::names::CollectionName;
use planner::records::backup::BackupManifest;
use planner::records::{Loss, RestoreJob};
use planner::restore::lost_shard_rounds::{OpenLoss, given_up, next_collections, with_next_source};
use planner::restore::lost_shards::{
    losses, may_order_loads, vacant_shards, with_losses, with_shards_restored,
};
use planner::restore::replicas::SnapshotLoadState;

use super::round::CollectionToLoad;
use crate::clock::now_utc;
use crate::events;
use crate::restore::APPLY_SECS;
use crate::restore::driver::Restore;
use crate::restore::outcome::{StepError, StepResult, qdrant_error};
use crate::restore::rollback::list;

/// For how many collections the same call is made at a time.
pub(super) const CALLS_AT_ONCE: usize = 8;

type OpenLosses = BTreeMap<CollectionName, OpenLoss>;

impl Restore<'_, RestoreJob> {
    pub(in crate::restore) async fn restore_lost_shards(&self) -> StepResult<()> {
        let (view, live, open) = self.observe_losses().await?;
        if live.is_empty() {
            let names = list(self.record.collections.keys());
            return self.abort(format!("a client has deleted {names}")).await;
        }
        // An earlier leader's load may take hours.
        let mut loads = open.values().flat_map(|it| it.reports.values().flatten());
        if loads.any(|(_, load)| load.state == SnapshotLoadState::Running) {
            self.publish_loading(open.keys());
            return self.context.wait_for_next_reconcile().await;
        }
        let next = next_collections(&open);
        if next.is_empty() {
            return self.end_lost_shards(&view, &live, &open).await;
        }
        let next = Vec::from_iter(open.iter().filter(|(name, _)| next.contains(name)));
        let (mut unfolded, mut loadable) = (BTreeMap::new(), Vec::new());
        for (name, open) in next {
            let Some(fold) = self.fold_of(name, &open.loss).await? else {
                unfolded.insert(name.clone(), open.loss.clone());
                continue;
            };
            let Some(collection) = CollectionToLoad::new(open, fold) else {
                return self.write_loss(name, given_up(&open.loss)).await;
            };
            loadable.push(collection);
        }
        if !unfolded.is_empty() {
            return self.fold_lost_shards(unfolded).await;
        }
        self.publish_loading(loadable.iter().map(|it| &it.entry.name));
        for CollectionToLoad { open, fold, entry } in &loadable {
            may_order_loads(&view, open.reports.clone(), &open.loss.lost.shards)?;
            if !self.is_source_usable(open, fold).await? {
                return self.turn_to_next_source(&entry.name, &open.loss).await;
            }
        }
        self.load_round(&view, &loadable).await
    }

    /// Returns the job's collections that no client has deleted, and those of them that still lack shards.
    async fn observe_losses(&self) -> StepResult<(ClusterView, Vec<CollectionName>, OpenLosses)> {
        let (context, scope) = (self.context, &self.store_and_generation);
        let (before, losses) = (&context.read_cluster(scope).await?, losses(&self.record));
        // The replicas are read after the loads, so that one which has just ended shows in either.
        let was_vacant = vacant_shards(before);
        let asked = losses
            .iter()
            .filter(|(name, _)| was_vacant.contains_key(*name));
        let reports = Vec::from_iter(asked.map(|(name, loss)| async move {
            let reports = context.replica_load_states(before, &loss.lost.uuid).await?;
            StepResult::Ok((name.clone(), reports))
        }));
        let mut reports: BTreeMap<_, _> = stream::iter(reports)
            .buffered(CALLS_AT_ONCE)
            .try_collect()
            .await?;
        let uuids = context.collection_uuids().await?;
        let view = context.read_cluster(scope).await?;
        let (mut vacant, mut live, mut open) = (vacant_shards(&view), Vec::new(), BTreeMap::new());
        for (name, mut loss) in losses {
            if uuids.get(&name) != Some(&loss.lost.uuid) {
                continue;
            }
            view.collection(&name)
                .with_context(|| format!("cannot read the replicas of {name}"))?;
            // A shard that has served may have newer writes than its fold, so another loss of it needs another job.
            loss.lost.shards = &vacant.remove(&name).unwrap_or_default() & &loss.lost.shards;
            live.push(name.clone());
            if !loss.lost.shards.is_empty() {
                let reports = reports.remove(&name).unwrap_or_default();
                open.insert(name, OpenLoss { loss, reports });
            }
        }
        Ok((view, live, open))
    }

    fn publish_loading<'a>(&self, names: impl Iterator<Item = &'a CollectionName>) {
        let activity = format!("Loading the lost shards of {}", list(names));
        self.context.publish_activity(&activity);
    }

    /// After a failed round this reads the fold, so that an outage of the store does not use up the rounds.
    async fn is_source_usable(&self, open: &OpenLoss, fold: &BackupManifest) -> StepResult<bool> {
        if open.loss.lost.round == 0 {
            return Ok(true);
        }
        match self.context.verify_backup(fold).await {
            Ok(()) => Ok(!open.has_used_up_its_source()),
            Err(StepError::BackupCorrupt(..)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn write_loss(&self, name: &CollectionName, loss: Loss) -> StepResult<()> {
        self.write_record(&with_losses(&self.record, [(name.clone(), loss)]))
            .await
    }

    async fn turn_to_next_source(&self, name: &CollectionName, loss: &Loss) -> StepResult<()> {
        let free = self.context.free_fold_ids(1, &losses(&self.record)).await?;
        let next = free
            .into_iter()
            .map(|id| (name.clone(), with_next_source(loss, id)));
        let why = format!("the lost shards of {name} do not load from it");
        self.record_corruption_and_fail((with_losses(&self.record, next), true), loss.backup, why)
            .await
    }

    /// Ends the job, as failed if any collection is `given_up`.
    async fn end_lost_shards(
        &self,
        view: &ClusterView,
        live: &[CollectionName],
        given_up: &OpenLosses,
    ) -> StepResult<()> {
        let context = self.context;
        let restored = Vec::from_iter(live.iter().filter(|it| !given_up.contains_key(*it)));
        // Replayed points are not indexed otherwise until the next write.
        for name in &restored {
            let started = context.client.start_optimizers(&name.0, APPLY_SECS).await;
            started.map_err(|error| qdrant_error(name, &error))?;
        }
        match given_up.is_empty() {
            true => {
                self.write_record(&with_shards_restored(&self.record))
                    .await?
            }
            false => self.abort(self.describe_given_up(given_up).await?).await?,
        }
        if !restored.is_empty() {
            tracing::warn!(
                event = events::RESTORE_DONE,
                by = self.record.requested_by,
                "Restored the lost shards of {} from the store",
                list(restored.into_iter())
            );
        }
        let all_back_at = now_utc().filter(|_| vacant_shards(view).is_empty());
        context
            .shared_state
            .send_modify(|it| it.signals.restore.shards_restored_at = all_back_at);
        Ok(())
    }

    async fn describe_given_up(&self, given_up: &OpenLosses) -> StepResult<String> {
        let mut reasons = Vec::new();
        for (name, open) in given_up {
            let fold = self.fold_of(name, &open.loss).await?;
            let why = match fold.and_then(|it| CollectionToLoad::new(open, it)) {
                Some(_) => "Qdrant loads no recent backup of",
                None => "neither a backup nor the write log is known to have",
            };
            let shards = Vec::from_iter(open.loss.lost.shards.iter().map(ToString::to_string));
            reasons.push(format!("{why} shard {} of {name}", shards.join(", ")));
        }
        Ok(format!(
            "{}: restore the whole collection with --backup ID --replace, or delete it",
            reasons.join("; ")
        ))
    }
}
