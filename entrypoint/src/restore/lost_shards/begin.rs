//! Begins the restore of lost shards, one collection at a time.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use planner::ids::Token;
use planner::names::{CollectionName, ShardId};
use planner::operations::Work;
use planner::records::{LostShards, RestoreJob, RestoreJobState};
use planner::restore::lost_shards::{OWNER, is_supported, new_job, vacant_shards};

use crate::clock::now_utc;
use crate::config::{Config, RepairMode, RestoreMode};
use crate::events;
use crate::restore::context::{RecordAtStepStart, RestoreContext};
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
        for name in job.collections.keys() {
            if let Some(lost) = &job.lost_shards {
                self.tried.insert(name.clone(), lost.shards.clone());
            } else if job.state == RestoreJobState::Finished {
                self.tried.remove(name);
            }
        }
    }

    /// The next collection that needs a restore, by the controller's latest view.
    pub(in crate::restore) fn due(&mut self, context: &RestoreContext) -> Option<CollectionName> {
        let seen = context
            .shared_state
            .borrow()
            .signals
            .controller
            .cluster
            .clone();
        let view = &seen
            .as_ref()
            .filter(|it| self.is_enabled && is_supported(it.view.peers.values()))?
            .view;
        self.tried
            .retain(|name, _| view.lost_shards.iter().any(|it| it.collection == *name));
        let mut vacant = vacant_shards(view).into_iter();
        let untried = vacant
            .find(|(name, shards)| !self.tried.get(name).is_some_and(|it| shards.is_subset(it)));
        untried.map(|(name, _)| name)
    }

    /// Records the job that is due in place of the one that has `ended`. Returns whether it did.
    pub(in crate::restore) async fn begin(
        &mut self,
        context: &RestoreContext,
        ended: &RecordAtStepStart,
        mode: RepairMode,
    ) -> Result<bool> {
        let Some(name) = self.due(context) else {
            return Ok(false);
        };
        match operations::admit(&context.client, Work::BeginRestore, Some(mode)).await {
            // `shard_lost` stays raised, and the verdict names a pause.
            Err(NotAdmitted::Refused(_)) => return Ok(false),
            admitted => admitted?,
        }
        let uuid = context.collection_uuids().await?.remove(&name);
        let view = context
            .read_cluster(&context.store_and_generation()?)
            .await?;
        let Some((uuid, shards)) = uuid.zip(vacant_shards(&view).remove(&name)) else {
            return Ok(false);
        };
        let token = Token(uuid::Uuid::new_v4().simple().to_string());
        let request = (
            OWNER.to_owned(),
            now_utc().context("system time is out of range")?,
        );
        let job = new_job(
            token,
            request,
            context.free_fold_id().await?,
            name.clone(),
            LostShards::new(uuid, shards),
        );
        context.write_record(ended, &job).await?;
        tracing::info!(
            event = events::RESTORE_ASKED,
            "Restoring the lost shards of {name}"
        );
        Ok(true)
    }
}
