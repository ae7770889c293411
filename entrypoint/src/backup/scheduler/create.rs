//! Advances a scheduled or manual backup one step at a time, or aborts it with a tombstone.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use planner::backup::create::manifest::shards_awaiting_upload;
use planner::backup::create::plan::{CollectionDescriptions, NoPlanReason, copy_replica_sizes};
use planner::backup::create::resume::{
    BackupProgress, MAX_BACKUP_STALL, ResumeDecision, UnfinishedBackup,
    can_retry_from_other_replicas, finish_or_abandon, has_running_upload, why_obsolete,
};
use planner::backup::folder::RecordRead;
use planner::backup::request::BackupRequest;
use planner::backup::scheduler::due_retry_backup_id;
use planner::backup::write_log::upkeep::extra_backup_id;
use planner::cluster::view::ClusterView;
use planner::names::ShardRef;
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, BackupPlan, BackupScope, BackupTrigger, UploadResultRecord,
};
use planner::shutdown::final_backup;
use planner::time::Utc;
use tokio::time::Instant;

use super::{BackupScheduler, ClusterContext};
use crate::backup::catalog::BackupCatalog;
use crate::backup::describe_collection::describe;
use crate::backup::run::{self, BackupRun, ManifestWriteError, Observation, Trigger};
use crate::backup::{cluster_view, tombstone};
use crate::events;
use crate::log::error_chain;
use crate::store::CreateOutcome;

/// The timeout for the repository check before a backup. It is short, because the backup plan goes stale meanwhile.
const REPOSITORY_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a backup waits for the controller to finish requesting the changes that it has already planned.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct RunningBackup {
    pub(super) plan: BackupPlan,
    pub(super) started_or_adopted_at: Instant,
    /// When a task last reported an upload for it.
    last_running_upload: Option<Instant>,
    /// As of the last iteration.
    pub(super) stalled_for: Duration,
    /// The newest backup in the store, excluding manual backups.
    pub(super) newest_automatic_backup: BackupId,
    /// The part records read so far.
    pub(super) upload_results: Vec<UploadResultRecord>,
    /// Whether the tasks are asked to upload. An obsolete plan is only adopted to be aborted.
    pub(super) is_announced: bool,
    /// `None` if it was adopted.
    raft_index_at_start: Option<u64>,
}

impl RunningBackup {
    /// Takes over the unfinished plan of a former controller.
    pub(super) fn adopt(
        plan: &BackupPlan,
        catalog: &BackupCatalog,
        cluster: &ClusterContext,
    ) -> Self {
        Self {
            plan: plan.clone(),
            started_or_adopted_at: Instant::now(),
            last_running_upload: None,
            stalled_for: Duration::ZERO,
            newest_automatic_backup: catalog.newest_automatic_backup().unwrap_or(plan.backup),
            upload_results: Vec::new(),
            is_announced: why_obsolete(plan, &cluster.generation).is_none(),
            raft_index_at_start: None,
        }
    }

    fn update_stall(&mut self, now: Utc) {
        let progress = BackupProgress {
            followed_for: self.started_or_adopted_at.elapsed(),
            since_running_upload: self.last_running_upload.map(|at| at.elapsed()),
        };
        self.stalled_for = progress.stalled_for(&self.plan, &self.upload_results, now);
    }
}

impl BackupScheduler {
    fn run(&self, cluster: &ClusterContext) -> BackupRun<'_> {
        BackupRun {
            client: &self.client,
            backup_store: &self.backup_store,
            provenance: run::backup_provenance(
                &cluster.store,
                &cluster.generation,
                &cluster.qdrant,
                &self.settings.task,
            ),
            storage_dir: &self.settings.storage_dir,
            must_be_complete: false,
            data_label: None,
        }
    }

    /// Plans and starts a backup. Returns whether the store may now hold a new plan.
    pub(super) async fn begin_backup(
        &mut self,
        backup: BackupId,
        request: Option<BackupRequest>,
        now: Utc,
        cluster: &ClusterContext,
        catalog: &BackupCatalog,
    ) -> Result<bool> {
        self.hold_replicas().await;
        let mut view = self.read_cluster(cluster).await?;
        let controller = self
            .shared_state
            .borrow()
            .signals
            .controller
            .cluster
            .clone();
        if let Some(controller) = controller {
            copy_replica_sizes(&mut view, &controller.view);
        }
        let collection_descriptions = describe(&self.client, &view).await;
        let trigger = request.clone().map_or(Trigger::Schedule, Trigger::Request);
        let seen = Observation {
            view,
            collection_descriptions,
            now,
        };
        let record = match self
            .run(cluster)
            .plan(backup, &trigger, catalog, &self.failed, seen)
            .await
        {
            Ok(record) => record,
            Err(error) => match (error.downcast_ref(), &request) {
                // The requested collections have been deleted since the request.
                (
                    Some(why @ (NoPlanReason::NoCollections | NoPlanReason::NoSuchCollection(_))),
                    Some(request),
                ) => {
                    self.drop_request(request, &why.to_string()).await?;
                    return Ok(false);
                }
                _ => return Err(error),
            },
        };
        if let Err(error) = self
            .backup_store
            .find_repository_damage(REPOSITORY_CHECK_TIMEOUT)
            .await
        {
            self.failures.record_permanent_failure(&error_chain(&error));
        }
        // A fold has no plan, and may have taken this id while the backup was being planned.
        if let RecordRead::Valid(_) = self.backup_store.read_manifest(backup).await {
            return Ok(true);
        }
        match self.run(cluster).store_plan(&record).await {
            Ok(CreateOutcome::OursStored) => {
                self.publish_sources(&record);
                self.running_backup = Some(RunningBackup {
                    plan: record,
                    started_or_adopted_at: Instant::now(),
                    last_running_upload: None,
                    stalled_for: Duration::ZERO,
                    newest_automatic_backup: backup,
                    upload_results: Vec::new(),
                    is_announced: true,
                    raft_index_at_start: self.shared_state.borrow().status.commit_index(),
                });
                if request.is_none()
                    && let Some((failed, _)) = self.to_repeat.take()
                    && self
                        .settings
                        .retention
                        .backup_interval
                        .latest_scheduled_time(backup.time())
                        == failed.time()
                {
                    tracing::info!(
                        event = events::BACKUP_WAITS,
                        "Backup {failed} lost a source replica; repeating it as backup {backup}"
                    );
                }
            }
            // Another controller wrote the plan first. The next catalog reload finds it.
            Ok(CreateOutcome::OtherExists(_)) => {}
            // The write may have succeeded. If so, the next catalog reload finds the plan.
            Err(error) if error.may_have_succeeded() => {}
            Err(error) => bail!("cannot start backup {backup}: {}", error_chain(&error)),
        }
        Ok(true)
    }

    /// Tells the controller which replicas the backups read, now and next time.
    fn publish_sources(&self, plan: &BackupPlan) {
        let sources = plan.collections.iter().flat_map(|collection| {
            collection.shard_sources.iter().map(|(shard, source)| {
                let (collection, shard) = (collection.name.clone(), *shard);
                (ShardRef { collection, shard }, source.peer)
            })
        });
        if plan.scope == BackupScope::AllCollections {
            let sources = Arc::new(sources.collect());
            self.shared_state
                .send_modify(|it| it.signals.backup_sources = sources);
        }
    }

    /// Stops the controller from starting optional moves, and waits until a move that it is requesting right now is
    /// visible in Qdrant. The hold ends with this iteration unless a backup is running by then.
    async fn hold_replicas(&self) {
        self.shared_state.send_modify(|shared_state| {
            let signals = &mut shared_state.signals.backup;
            (signals.postpones_optional_moves, signals.is_idle) = (true, false);
        });
        let mut statuses = self.shared_state.subscribe();
        let planned = statuses.borrow().signals.controller.planned_at;
        // The controller publishes a plan, checks the hold, and sends its requests before it publishes the next plan.
        let requested = statuses.wait_for(|shared_state| {
            let controller = &shared_state.signals.controller;
            planned.is_none() || controller.is_idle || controller.planned_at != planned
        });
        if tokio::time::timeout(CONTROLLER_TIMEOUT, requested)
            .await
            .is_err()
        {
            tracing::debug!("Planning a backup while a repair is still running");
        }
    }

    /// The repetition of a scheduled backup that lost a source, or a new base for the write log, if one is due. It stays
    /// due until a plan is stored.
    pub(super) fn due_backup_retry(&self, catalog: &BackupCatalog, now: Utc) -> Option<BackupId> {
        let (every, backups) = (self.settings.retention.backup_interval, catalog.backups());
        let repetition = self.to_repeat.and_then(|(backup, at)| {
            let newest = catalog.newest_automatic_backup();
            due_retry_backup_id(every, (backup, at.elapsed()), newest, backups, now)
        });
        let since = {
            let signals = &self.shared_state.borrow().signals;
            signals
                .write_log_needs_backup_since
                .max(signals.restore.shards_restored_at)
        };
        let lost_a_source = self.to_repeat.map(|(backup, _)| backup);
        repetition.or_else(|| extra_backup_id(every, since?, lost_a_source, backups, now))
    }

    /// Advances a running backup, and returns whether it has ended.
    pub(super) async fn advance_running_backup(
        &mut self,
        cluster: &ClusterContext,
        mut running_backup: RunningBackup,
        now: Utc,
    ) -> (RunningBackup, Result<bool>) {
        let backup = running_backup.plan.backup;
        running_backup.update_stall(now);
        let ended = self.advance(cluster, &mut running_backup, now).await;
        let followed_for = running_backup.started_or_adopted_at.elapsed();
        self.working_time = followed_for.saturating_sub(running_backup.stalled_for);
        (
            running_backup,
            ended.map_err(|why| anyhow!("backup {backup} {why:#}")),
        )
    }

    async fn advance(
        &mut self,
        cluster: &ClusterContext,
        running_backup: &mut RunningBackup,
        now: Utc,
    ) -> Result<bool> {
        // The manifest may already exist, from a write whose response was lost or from another controller.
        match self
            .backup_store
            .read_manifest(running_backup.plan.backup)
            .await
        {
            RecordRead::Valid(_) => return Ok(true),
            RecordRead::Absent => {}
            RecordRead::Invalid(why) => bail!("has an invalid manifest: {why:#}"),
            RecordRead::Unreadable(why) => bail!("cannot be read: {why:#}"),
        }
        let unreadable = self
            .backup_store
            .read_new_upload_results(&running_backup.plan, &mut running_backup.upload_results)
            .await;
        let view = self.read_cluster(cluster).await?;
        if has_running_upload(&running_backup.plan, &view) {
            running_backup.last_running_upload = Some(Instant::now());
        }
        running_backup.update_stall(now);
        let (plan, stalled_for) = (&running_backup.plan, running_backup.stalled_for);
        if let Some(why) = unreadable
            .first()
            .filter(|_| stalled_for <= MAX_BACKUP_STALL)
        {
            bail!("cannot be read: {why:#}");
        }
        let unfinished = UnfinishedBackup {
            plan,
            upload_results: &running_backup.upload_results,
            stalled_for,
            newest_automatic_backup: running_backup.newest_automatic_backup,
            current_generation: &cluster.generation,
            view: &view,
        };
        if plan.trigger == BackupTrigger::Scheduled {
            self.to_repeat =
                can_retry_from_other_replicas(unfinished).then(|| (plan.backup, Instant::now()));
        }
        if let ResumeDecision::Abandon(why) = finish_or_abandon(unfinished) {
            return self.abort(running_backup, now, &why.to_string()).await;
        }
        let waits = shards_awaiting_upload(plan, &running_backup.upload_results, &view);
        if let Some((first, holder)) = waits.first()
            && stalled_for < MAX_BACKUP_STALL / 2
        {
            let (left, peer) = (waits.len(), holder.peer);
            let (name, shard) = (&first.collection, first.shard);
            bail!(
                "is waiting for {left} shard uploads, including shard {shard} of collection {name} from peer {peer}"
            );
        }
        let collection_descriptions = describe(&self.client, &view).await;
        // Reading a collection's configuration can fail briefly while a dead peer is being removed.
        if let Some(what) = undescribed(plan, &collection_descriptions)
            && stalled_for < MAX_BACKUP_STALL / 2
        {
            bail!("is waiting for the configuration of collection {what}");
        }
        let peers = view.peers.len();
        let seen = Observation {
            view,
            collection_descriptions,
            now,
        };
        let finished = self
            .run(cluster)
            .store_manifest(
                plan,
                &running_backup.upload_results,
                seen,
                running_backup.raft_index_at_start,
            )
            .await;
        let manifest = match finished {
            Ok((manifest, _)) => manifest,
            Err(ManifestWriteError::Permanent(why)) => {
                return self.abort(running_backup, now, &why).await;
            }
            Err(why) => return Err(why.into()),
        };
        self.failed = run::failed_replicas(plan, &running_backup.upload_results);
        self.update_alarms_after_backup(&manifest, peers);
        Ok(true)
    }

    /// Updates the alarms after a cluster of `peers` nodes has finished a backup.
    pub(super) fn update_alarms_after_backup(&mut self, manifest: &BackupManifest, peers: usize) {
        self.backup_progress.record_progress();
        self.failures.record_finished_backup(manifest);
        if manifest.scope != BackupScope::AllCollections {
            return;
        }
        let took = manifest.ended.since(manifest.started);
        self.slow_backups = match final_backup::is_likely_to_time_out(
            took,
            self.settings.final_backup_time_limit,
        ) {
            true => self.slow_backups.saturating_add(1),
            false => 0,
        };
        // With several nodes, one slow backup is normal when a source is replaced or reads a shard in full, so only
        // several slow backups in a row raise the alarm.
        let in_a_row = if peers == 1 { 1 } else { 3 };
        self.final_backup_too_slow = self.slow_backups >= in_a_row;
    }

    /// Aborts a backup by writing a tombstone, so that no controller resumes it.
    async fn abort(&mut self, running_backup: &RunningBackup, now: Utc, why: &str) -> Result<bool> {
        let plan = &running_backup.plan;
        // A shard keeps its source, so an unreadable replica would otherwise abort every later backup too.
        run::add_failed_replicas(
            &mut self.failed,
            run::failed_replicas(plan, &running_backup.upload_results),
        );
        let backup = plan.backup;
        let cluster = &plan.provenance.store_id;
        let tombstone = tombstone(backup, cluster, &self.settings.task, now, why);
        let created = self.backup_store.create_record(&tombstone).await;
        // Ignore whether a tombstone already existed: any tombstone aborts the backup.
        let _ = created?;
        tracing::warn!(
            event = events::BACKUP_GIVEN_UP,
            "Aborted backup {backup}: {why}"
        );
        self.backup_progress
            .set_stall_reason(format!("backup {backup} was aborted: {why}"));
        Ok(true)
    }

    /// Reads the current cluster state, and checks that the generation has not changed.
    async fn read_cluster(&self, cluster: &ClusterContext) -> Result<ClusterView> {
        cluster_view::read_cluster(
            &self.client,
            &self.shared_state,
            &self.leadership,
            &cluster.generation,
        )
        .await
    }
}

/// The name and read error of the first collection that has no missing shards but whose configuration is currently
/// unreadable.
fn undescribed(plan: &BackupPlan, described: &CollectionDescriptions) -> Option<String> {
    let planned = plan.collections.iter();
    let mut planned = planned.filter(|planned| planned.missing_data.is_empty());
    planned.find_map(|planned| match described.get(&planned.name)? {
        Observed::Unknown(why) => Some(format!("{}: {why}", planned.name)),
        Observed::Known(_) => None,
    })
}
