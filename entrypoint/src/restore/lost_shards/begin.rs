//! Begins the restore of lost shards: one job for all collections of a loss.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use planner::cluster::view::ClusterView;
use planner::ids::Token;
use planner::names::{CollectionName, ShardId};
use planner::operations::Work;
use planner::records::{Loss, LostShards, RestoreJob, RestoreJobState};
use planner::restore::lost_shards::{OWNER, collections_per_job, losses, new_job, vacant_shards};

use crate::clock::now_utc;
use crate::config::{Config, RepairMode, RestoreMode};
use crate::events;
use crate::restore::context::{RecordAtStepStart, RestoreContext};
use crate::restore::rollback::list;
use crate::runtime::operations::{self, NotAdmitted};

pub(in crate::restore) struct AutomaticRestores {
    is_enabled: bool,
    /// The shards whose restore runs, has failed or was cancelled in this term. They are left to an operator.
    tried: BTreeMap<CollectionName, BTreeSet<ShardId>>,
}

impl AutomaticRestores {
    pub(in crate::restore) fn new(config: &Config) -> Self {
        Self {
            is_enabled: config.restore == RestoreMode::Auto && config.backup_interval().is_some(),
            tried: BTreeMap::new(),
        }
    }

    pub(in crate::restore) fn observe(&mut self, job: &RestoreJob) {
        if job.state == RestoreJobState::Finished {
            self.tried
                .retain(|name, _| !job.collections.contains_key(name));
        }
        let losses = losses(job).into_iter();
        self.tried
            .extend(losses.map(|(name, loss)| (name, loss.lost.shards)));
    }

    /// Whether a collection needs a restore, by the controller's latest view.
    pub(in crate::restore) fn is_due(&mut self, context: &RestoreContext) -> bool {
        !self.due(context).is_empty()
    }

    fn due(&mut self, context: &RestoreContext) -> Vec<(CollectionName, BTreeSet<ShardId>)> {
        let seen = context
            .shared_state
            .borrow()
            .signals
            .controller
            .cluster
            .clone();
        let Some(view) = seen.as_ref().filter(|_| self.is_enabled).map(|it| &it.view) else {
            return Vec::new();
        };
        self.tried
            .retain(|name, _| view.lost_shards.iter().any(|it| it.collection == *name));
        self.untried(view)
    }

    /// The vacant shards of the next job.
    fn untried(&self, view: &ClusterView) -> Vec<(CollectionName, BTreeSet<ShardId>)> {
        let vacant = vacant_shards(view).into_iter();
        let untried = vacant
            .filter(|(name, shards)| !self.tried.get(name).is_some_and(|it| shards.is_subset(it)));
        untried.take(collections_per_job(view)).collect()
    }

    /// Records the job that is due in place of the one that has `ended`. Returns whether it did.
    pub(in crate::restore) async fn begin(
        &mut self,
        context: &RestoreContext,
        ended: &RecordAtStepStart,
        mode: RepairMode,
    ) -> Result<bool> {
        let due = self.due(context);
        if due.is_empty() {
            return Ok(false);
        }
        match operations::admit(&context.client, Work::BeginRestore, Some(mode)).await {
            // `shard_lost` stays raised, and the verdict names a pause.
            Err(NotAdmitted::Refused(_)) => return Ok(false),
            admitted => admitted?,
        }
        let mut uuids = context.collection_uuids().await?;
        let view = context
            .read_cluster(&context.store_and_generation()?)
            .await?;
        // One loss is one job. If a collection stays unreadable, the controller's next view leaves it out too.
        if due.iter().any(|(name, _)| view.collection(name).is_none()) {
            return Ok(false);
        }
        let untried = self.untried(&view).into_iter();
        let lost: Vec<_> = untried
            .filter_map(|(name, shards)| {
                let lost = LostShards::new(uuids.remove(&name)?, shards);
                Some((name, lost))
            })
            .collect();
        let ids = context.free_fold_ids(lost.len(), &[].into()).await?;
        let losses = lost
            .into_iter()
            .zip(ids)
            .map(|((name, lost), backup)| (name, Loss { backup, lost }));
        let token = Token(uuid::Uuid::new_v4().simple().to_string());
        let request = (
            OWNER.to_owned(),
            now_utc().context("system time is out of range")?,
        );
        let Some(job) = new_job(token, request, losses.collect()) else {
            return Ok(false);
        };
        context.write_record(ended, &job).await?;
        tracing::info!(
            event = events::RESTORE_ASKED,
            "Restoring the lost shards of {}",
            list(job.collections.keys())
        );
        Ok(true)
    }
}
