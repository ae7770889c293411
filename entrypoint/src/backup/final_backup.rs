//! Takes the final backup at shutdown: all collections, while Qdrant is closed to clients.
//!
//! The plan, parts and manifest are the same as for any other backup. The controller has stopped by then, so one task
//! plans and finishes the backup, and each task named in the plan uploads its shards as usual.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use planner::backup::create::manifest::shards_without_upload_result;
use planner::backup::create::plan::CollectionDescriptions;
use planner::backup::folder::RecordRead;
use planner::backup::request;
use planner::backup::schedule::Interval;
use planner::cluster::view::{ClusterView, ServiceView};
use planner::ids::{PeerId, TaskId};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, BackupPlan};
use planner::records::{DataLabel, NodeDetails};
use planner::shutdown::final_backup::of_several::NodeClosedToClients;
use planner::shutdown::final_backup::{self, FinalBackupMode, NoFinalBackup};
use planner::shutdown::hand_over::is_collection_only_on_peer;
use qdrant_api::Client;
use tokio::sync::watch as channel;

use super::BackupStore;
use super::catalog::BackupCatalog;
use super::describe_collection::describe;
use super::run::{self, BackupRun, FailedReplicas, Observation, Trigger};
use super::worker::{BackupAssignment, BackupWorker};
use crate::clock::now_utc;
use crate::events;
use crate::runtime::cluster::observe_cluster;
use crate::runtime::status::SharedState;
use crate::store::CreateOutcome;

/// The delay before a failed request to Qdrant is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The interval for polling the part records of the other tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The nodes that take part in the final backup, including this one.
pub(crate) type ParticipatingNodes = BTreeMap<PeerId, NodeClosedToClients>;

/// The inputs for a final backup.
pub(crate) struct FinalBackup {
    /// The client for the local Qdrant.
    pub client: Client,
    pub backup_store: BackupStore,
    /// This task's ID.
    pub task: TaskId,
    /// The peer id that the local Qdrant reports.
    pub peer: PeerId,
    pub participants: ParticipatingNodes,
    /// The published status, from which the other tasks learn the ID of the running backup.
    pub shared_state: channel::Sender<SharedState>,
    /// Whether this task makes the backup alone or with others. If alone, other nodes cannot reach the local Qdrant,
    /// and this task uploads its replicas inline.
    pub mode: FinalBackupMode,
    /// The on-disk record of which store and generation this task's data belongs to.
    pub data_label: DataLabel,
    /// Qdrant's storage directory.
    pub storage_dir: std::path::PathBuf,
    pub scheduled_backup_interval: Interval,
    /// The time left for the whole final backup.
    pub time_left: Duration,
}

impl FinalBackup {
    /// Takes the final backup. Dropping the future aborts it and leaves it without a manifest. Replicas that could not
    /// be read are added to `failed`, so that the next attempt chooses others.
    pub(crate) async fn make(&self, failed: &mut FailedReplicas) -> Result<BackupManifest> {
        let (label, version) = (&self.data_label, self.client.version().await?);
        let run = BackupRun {
            client: &self.client,
            backup_store: &self.backup_store,
            provenance: run::backup_provenance(
                &label.store_id,
                &label.generation,
                &version,
                &self.task,
            ),
            storage_dir: &self.storage_dir,
            data_label: Some(label),
            // Reject an incomplete backup only if several tasks take part: a retry can then use other replicas, and
            // older complete backups exist as a fallback.
            must_be_complete: self.mode == FinalBackupMode::WithAllStoppingTasks,
        };
        let catalog = BackupCatalog::read(&self.backup_store, &label.store_id, &version).await?;
        self.warn_if_short_of_time(&catalog).await;
        let raft_index = self.shared_state.borrow().status.commit_index();
        let started = now_utc().context("system time is out of range")?;
        let latest = catalog.backups().iter().map(|seen| seen.id).max();
        let backup = request::requested_backup_id(started, latest, self.scheduled_backup_interval);
        let seen = Observation {
            now: started,
            ..self.observe().await?
        };
        let plan = run
            .plan(backup, &Trigger::Shutdown, &catalog, failed, seen)
            .await?;
        self.backup_store
            .find_repository_damage(self.time_left / 4)
            .await?;
        let begun = run
            .store_plan(&plan)
            .await
            .with_context(|| format!("backup {backup}"))?;
        ensure!(
            begun == CreateOutcome::OursStored,
            "backup {backup} was already started by another node"
        );
        self.shared_state
            .send_modify(|shared_state| shared_state.set_running_backup(Some(backup)));
        let made = self.finish(&run, (&plan, raft_index), failed).await;
        made.with_context(|| format!("backup {backup}"))
    }

    async fn finish(
        &self,
        run: &BackupRun<'_>,
        (plan, raft_index): (&BackupPlan, Option<u64>),
        failed: &mut FailedReplicas,
    ) -> Result<BackupManifest> {
        let worker = BackupWorker::new(
            self.backup_store.clone(),
            self.client.clone(),
            self.task.clone(),
            self.storage_dir.clone(),
        );
        let call = BackupAssignment {
            backup: plan.backup,
            generation: self.data_label.generation.clone(),
            peer: self.peer,
        };
        if self.mode != FinalBackupMode::WithAllStoppingTasks {
            worker.upload_all(&call).await;
        }
        let mut parts = Vec::new();
        loop {
            let unreadable = self
                .backup_store
                .read_new_upload_results(plan, &mut parts)
                .await;
            if let Some(why) = unreadable.into_iter().next() {
                bail!(why);
            }
            // The caller cancels this loop at its deadline, or when a participating task is gone.
            match shards_without_upload_result(plan, &parts).is_empty() {
                true => break,
                false => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        failed.extend(run::failed_replicas(plan, &parts));
        let (manifest, created) = run
            .store_manifest(plan, &parts, self.observe().await?, raft_index)
            .await?;
        ensure!(
            created == CreateOutcome::OursStored,
            "another node has already written a different manifest"
        );
        Ok(manifest)
    }

    async fn observe(&self) -> Result<Observation> {
        let view = self.view().await?;
        let collection_descriptions = self.described(&view).await;
        let now = now_utc().context("system time is out of range")?;
        Ok(Observation {
            view,
            collection_descriptions,
            now,
        })
    }

    /// Builds a cluster view from the participating nodes and all replicas known to the local Qdrant.
    async fn view(&self) -> Result<ClusterView> {
        let collections = loop {
            let collections = observe_cluster::read_replicas(&self.client).await;
            let all = match self.mode {
                FinalBackupMode::Alone => {
                    final_backup::ensure_all_replicas_local(&collections, self.peer)
                }
                FinalBackupMode::WithAllStoppingTasks | FinalBackupMode::AloneBesideRunningPeer => {
                    final_backup::require_all_collections(&collections).map(drop)
                }
            };
            match all {
                Ok(()) => break collections,
                // The caller cancels this loop at its deadline.
                Err(NoFinalBackup::CollectionsUnreadable(why)) => tracing::debug!(
                    "Cannot read the replicas for the final backup, retrying: {why}"
                ),
                // A replica may have moved to another peer before that peer became unreachable.
                Err(why) => bail!("{why:#}"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        // Do not mark the participants as stopping: the planner would then reject them all as sources.
        let as_peer = |node: &NodeClosedToClients| {
            let details = NodeDetails::default();
            crate::runtime::cluster::local_peer(&node.task, None, &node.uri, details)
        };
        let peers = self.participants.iter();
        let peers = peers.map(|(peer, node)| (*peer, as_peer(node)));
        Ok(ClusterView {
            local_peer: self.peer,
            can_commit: Observed::Unknown("not checked during the final backup".to_owned()),
            paused: None,
            desired_tasks: None,
            peers: peers.collect(),
            peer_status_age: Duration::ZERO,
            collections,
            lost_shards: BTreeSet::new(),
            service: ServiceView::default(),
        })
    }

    /// Reads the configuration of each collection, and retries until every needed one has been read. A collection
    /// without its configuration would be missing from the backup.
    async fn described(&self, view: &ClusterView) -> CollectionDescriptions {
        loop {
            let described = describe(&self.client, view).await;
            let needed = |name| {
                let is_only_here = view
                    .collection(name)
                    .is_some_and(|collection| is_collection_only_on_peer(collection, self.peer));
                is_only_here || self.mode != FinalBackupMode::AloneBesideRunningPeer
            };
            let mut all = described.iter();
            if !all.any(|(name, description)| {
                matches!(description, Observed::Unknown(_)) && needed(name)
            }) {
                return described;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Logs a warning if the newest backup's duration suggests that the remaining time is too short.
    async fn warn_if_short_of_time(&self, catalog: &BackupCatalog) {
        let Some(took) = self.newest_took(catalog.newest_automatic_backup()).await else {
            return;
        };
        if final_backup::is_likely_to_time_out(took, self.time_left) {
            let (took, left) = (took.as_secs(), self.time_left.as_secs());
            tracing::warn!(
                event = events::FINAL_BACKUP_TIGHT,
                "The final backup may not finish in time: the newest backup took {took} s, and only {left} s remain"
            );
        }
    }

    async fn newest_took(&self, newest: Option<BackupId>) -> Option<Duration> {
        match self.backup_store.read_manifest(newest?).await {
            RecordRead::Valid(manifest) => Some(manifest.ended.since(manifest.started)),
            RecordRead::Absent | RecordRead::Invalid(_) | RecordRead::Unreadable(_) => None,
        }
    }
}
