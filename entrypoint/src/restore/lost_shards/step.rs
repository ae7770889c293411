//! The step of a job that restores lost shards: one round of loads, or whatever must come before or after it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::backup::ManifestCollection;
use planner::records::{LostShards, RestoreJob};
use planner::restore::lost_shards::{
    choose_targets, may_order_loads, vacant_shards, with_next_round, with_next_source,
    with_shards_restored,
};
use planner::restore::replicas::SnapshotLoadState;

use crate::clock::now_utc;
use crate::events;
use crate::restore::driver::Restore;
use crate::restore::loader::LoadReplicaCommand;
use crate::restore::outcome::{StepError, StepResult, qdrant_error};
use crate::restore::retry::retry_briefly;
use crate::restore::{APPLY_SECS, serve_file};

/// A task's limit of concurrent file reads.
const LOADS_AT_ONCE: usize = 4;

impl Restore<'_, RestoreJob> {
    pub(in crate::restore) async fn restore_lost_shards(
        &self,
        lost: &LostShards,
    ) -> StepResult<()> {
        let name = self
            .record
            .collections
            .keys()
            .next()
            .context("the job has no collection")?;
        let (context, scope) = (self.context, &self.store_and_generation);
        // The replicas are read after the loads, so that one which has just ended shows in either.
        let reports = context
            .replica_load_states(&context.read_cluster(scope).await?, &lost.uuid)
            .await?;
        if context.collection_uuids().await?.get(name) != Some(&lost.uuid) {
            return self.abort(format!("a client has deleted {name}")).await;
        }
        let view = context.read_cluster(scope).await?;
        view.collection(name)
            .with_context(|| format!("cannot read the replicas of {name}"))?;
        let vacant = &vacant_shards(&view).remove(name).unwrap_or_default() & &lost.shards;
        if vacant.is_empty() {
            self.finish_lost_shards(name, lost).await?;
            let all_back_at = now_utc().filter(|_| vacant_shards(&view).is_empty());
            context
                .shared_state
                .send_modify(|it| it.signals.restore.shards_restored_at = all_back_at);
            return Ok(());
        }
        let Some(manifest) = self.own_fold().await? else {
            return self.fold_lost_shards(name, lost).await;
        };
        let mut entry = manifest
            .collections
            .first()
            .context("the fold has no collection")?
            .clone();
        entry.files.retain(|file| vacant.contains(&file.shard));
        if entry.files.is_empty() {
            return self
                .give_up_shards(
                    name,
                    &vacant,
                    "neither a backup nor the write log is known to have",
                )
                .await;
        }
        context.publish_activity(&format!("Loading the lost shards of {name}"));
        // An earlier leader's load may take hours.
        let is_loading = reports
            .values()
            .flatten()
            .any(|(_, load)| load.state == SnapshotLoadState::Running);
        if is_loading {
            return context.wait_for_next_reconcile().await;
        }
        may_order_loads(&view, reports, &vacant)?;
        let targets = choose_targets(
            &view,
            name,
            entry.files.iter().map(|it| (it.shard, it.bytes)),
        )?;
        // An outage of the store must not use up the rounds.
        let checked = match lost.round {
            0 => Ok(self.pin_lost_writes(&entry).await?),
            _ => context.verify_backup(&manifest).await,
        };
        match (checked, with_next_round(&self.record)) {
            (Ok(()), Some(round)) => {
                self.write_record(&round).await?;
                self.load_round((&round, &lost.uuid), &view, &entry, &targets)
                    .await
            }
            (Ok(()) | Err(StepError::BackupCorrupt(..)), _) => {
                self.turn_to_next_source(name, &vacant).await
            }
            (Err(error), _) => Err(error),
        }
    }

    async fn load_round(
        &self,
        (round, uuid): (&RestoreJob, &str),
        view: &ClusterView,
        entry: &ManifestCollection,
        targets: &BTreeMap<ShardId, PeerId>,
    ) -> StepResult<()> {
        let (context, name) = (self.context, &entry.name);
        let info = &retry_briefly(|| async {
            let reports = context.replica_load_states(view, uuid).await?;
            may_order_loads(view, reports, &targets.keys().copied().collect())?;
            context.cluster_info().await
        })
        .await?;
        let mut loads = Vec::new();
        for file in &entry.files {
            let peer = *targets.get(&file.shard).context("a shard has no target")?;
            let order = LoadReplicaCommand {
                controller_term: self.record_at_step_start.term,
                collection: name.clone(),
                shard: file.shard,
                file_url_path: serve_file::url_path(
                    round.backup,
                    entry.directory_index,
                    file.shard,
                    file.source_peer,
                ),
                sha256: None,
                bytes: file.bytes,
                lost_in: Some(round.clone()),
            };
            loads.push(async move {
                let why = match context.load_through_holder(info, peer, uuid, &order).await {
                    Ok(SnapshotLoadState::Loaded | SnapshotLoadState::Running) => return Ok(()),
                    Ok(SnapshotLoadState::Failed(why) | SnapshotLoadState::Unknown(why)) => why,
                    Err(error) => error.into_message(),
                };
                Err(StepError::Transient(format!(
                    "cannot load shard {} of {name} on peer {peer}: {why}",
                    order.shard
                )))
            });
        }
        let results: Vec<_> = stream::iter(loads)
            .buffer_unordered(LOADS_AT_ONCE)
            .collect()
            .await;
        results.into_iter().collect()
    }

    async fn turn_to_next_source(
        &self,
        name: &CollectionName,
        vacant: &BTreeSet<ShardId>,
    ) -> StepResult<()> {
        let Some(after) = with_next_source(&self.record, self.context.free_fold_id().await?) else {
            return self
                .give_up_shards(name, vacant, "Qdrant loads no recent backup of")
                .await;
        };
        let why =
            format!("the lost shards of {name} do not load, so they are folded in another way");
        self.record_corruption_and_fail((after, true), self.record.backup, why)
            .await
    }

    pub(super) async fn give_up_shards(
        &self,
        name: &CollectionName,
        shards: &BTreeSet<ShardId>,
        why: &str,
    ) -> StepResult<()> {
        let shards = Vec::from_iter(shards.iter().map(ToString::to_string)).join(", ");
        self.abort(format!("{why} shard {shards} of {name}: restore the whole collection with --backup ID --replace, or delete it")).await
    }

    async fn finish_lost_shards(&self, name: &CollectionName, lost: &LostShards) -> StepResult<()> {
        // Replayed points are not indexed otherwise until the next write.
        let started = self
            .context
            .client
            .start_optimizers(&name.0, APPLY_SECS)
            .await;
        started.map_err(|error| qdrant_error(name, &error))?;
        self.write_record(&with_shards_restored(&self.record, name, lost))
            .await?;
        tracing::warn!(
            event = events::RESTORE_DONE,
            by = self.record.requested_by,
            "Restored the lost shards of {name} from backup {}",
            self.record.backup
        );
        Ok(())
    }
}
