//! Gives each step of a restore access to the cluster, the backups and the restore record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use planner::backup::schedule::Interval;
use planner::cluster::view::ClusterView;
use planner::ids::{GenerationId, PeerId, StoreId, Token};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection, ManifestSnapshotEntry};
use planner::release::UNKNOWN_VERSION;
use planner::restore::disaster_recovery::CollectionUuids;
use planner::restore::replicas;
use planner::restore::wait_reason::WaitReason;
use qdrant_api::{Client, Cluster, ClusterInfo, CollectionIdentity};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::outcome::{StepError, StepResult, transient};
use super::sources::RestoreSources;
use crate::backup::check_files::check;
use crate::backup::{BackupStore, cluster_view};
use crate::log::node_names::with_node_names;
use crate::platform::discovery::Prober;
use crate::qdrant::metadata::MetadataKey;
use crate::qdrant::probe_commit;
use crate::runtime::leader::Leadership;
use crate::runtime::operations::Turn;
use crate::runtime::status::SharedState;

/// Qdrant serves one telemetry request at a time, and its metrics endpoint can block the queue for up to a minute
/// while a replica is being loaded (src/actix/api/service_api.rs).
pub(super) const TELEMETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// Longer than a backup takes that has little to read.
pub(super) const HURRY: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct RestoreContext {
    /// The client for the local Qdrant.
    pub(super) client: Client,
    pub(super) backup_store: BackupStore,
    pub(super) source_stores: RestoreSources,
    /// The token of the restore job, if `backup_store` is another cluster's store.
    pub(super) other_store_job_token: Option<Token>,
    pub(super) shared_state: channel::Sender<SharedState>,
    pub(super) leadership: Leadership,
    /// Calls the control ports of the tasks.
    pub(super) prober: Prober,
    /// The uuids of half-restored collections that must not be resumed.
    pub(super) non_resumable_uuids: Arc<Mutex<BTreeSet<String>>>,
    /// A message that precedes every activity, so that a client that polls the status cannot miss it.
    pub(super) activity_prefix: Arc<Mutex<Option<String>>>,
    pub(super) backup_interval: Option<Interval>,
    pub(super) has_write_log: bool,
    /// How often disaster recovery has failed to write a fold in this term.
    pub(super) fold_errors: Arc<AtomicU32>,
    /// The Raft term in which this task has last begun to restore collections, or 0. No earlier leader has touched those.
    pub(super) claimed_in_term: Arc<AtomicU64>,
}

/// Identifies this cluster and its current generation.
pub(super) struct StoreAndGeneration {
    pub(super) store: StoreId,
    pub(super) generation: GenerationId,
}

/// The restore record as read from Qdrant's cluster metadata at the start of a step.
#[derive(Clone, Debug)]
pub(super) struct RecordAtStepStart {
    pub(super) key: &'static str,
    /// `None` if the key does not exist.
    pub(super) value: Option<Value>,
    /// The Raft term at the time of the read. While the term is unchanged, there has been no other leader.
    pub(super) term: u64,
}

/// Whether a backup can be restored.
pub(super) enum BackupLookup {
    Usable(Box<BackupManifest>),
    /// The backup is permanently unusable for this reason.
    Unusable(String),
}

async fn info(client: &Client) -> StepResult<ClusterInfo> {
    match client.cluster().await.map_err(|error| transient(&error))? {
        Cluster::Enabled(info) => Ok(info),
        _ => Err(WaitReason::NotInClusterMode.into()),
    }
}

impl RecordAtStepStart {
    /// Reads `key` from the local Qdrant.
    pub(super) async fn read(client: &Client, key: &'static str) -> Result<Self> {
        // Read the term first, so that any later write belongs to this term or a newer one.
        let term = info(client).await?.raft.term;
        let value = MetadataKey::<Value>::unversioned(key).read(client).await?;
        Ok(Self { key, value, term })
    }
}

impl RestoreContext {
    pub(super) fn store_and_generation(&self) -> Result<StoreAndGeneration> {
        let (store, generation) = cluster_view::store_and_generation(&self.shared_state)?;
        Ok(StoreAndGeneration { store, generation })
    }

    pub(super) fn turn(&self) -> Turn {
        self.shared_state.borrow().signals.turn.clone()
    }

    pub(super) fn mark_not_resumable(&self, uuid: &str) {
        let mut unusable = self
            .non_resumable_uuids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        unusable.insert(uuid.to_owned());
    }

    pub(super) fn is_marked_not_resumable(&self, uuid: &str) -> bool {
        let unusable = self
            .non_resumable_uuids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        unusable.contains(uuid)
    }

    /// The oldest Qdrant version among the tasks. All replicas load the same file, so every version must support it.
    pub(super) fn oldest_qdrant_version(&self) -> String {
        let shared_state = self.shared_state.borrow();
        shared_state
            .status
            .oldest_qdrant_version
            .known()
            .map_or(UNKNOWN_VERSION, String::as_str)
            .to_owned()
    }

    /// Checks that this task has been the leader since `before` was read and that the record is unchanged. Call it
    /// before every change, so that the step never overwrites what an operator or another controller has written.
    pub(super) async fn ensure_same_term_and_record(
        &self,
        before: &RecordAtStepStart,
    ) -> StepResult<()> {
        self.ensure_record_equals(before, &before.value).await
    }

    async fn ensure_record_equals(
        &self,
        before: &RecordAtStepStart,
        value: &Option<Value>,
    ) -> StepResult<()> {
        let now = info(&self.client).await?;
        if now.raft.term > before.term {
            let why = "a Raft election interrupted the restore step";
            return Err(StepError::StateChangedConcurrently(why.to_owned()));
        }
        if !now.leads_itself() {
            return Err(WaitReason::NotLeader.into());
        }
        match RecordAtStepStart::read(&self.client, before.key)
            .await?
            .value
            == *value
        {
            true => Ok(()),
            false => Err(StepError::StateChangedConcurrently(
                "the restore record changed during the step".to_owned(),
            )),
        }
    }

    /// Writes a record to the cluster metadata. This goes through Raft, so a stale leader cannot advance the restore.
    pub(super) async fn write_record(
        &self,
        before: &RecordAtStepStart,
        after: &impl Serialize,
    ) -> StepResult<()> {
        let value = serde_json::to_value(after).map_err(|error| transient(&error))?;
        let mut turn = self.turn().take().await;
        match self.ensure_same_term_and_record(before).await {
            // An earlier attempt succeeded, but its response was lost.
            Err(StepError::StateChangedConcurrently(_))
                if self
                    .ensure_record_equals(before, &Some(value.clone()))
                    .await
                    .is_ok() =>
            {
                return Ok(());
            }
            checked => checked?,
        }
        let written = turn
            .write(&self.client, (before.key, before.term), value)
            .await;
        written.map_err(|error| transient(&error))
    }

    /// Returns the uuid and metadata of each collection. A test write through Raft first ensures that the local Qdrant
    /// has applied all committed entries; that write fails on a stale leader.
    pub(super) async fn collection_identities(
        &self,
    ) -> StepResult<BTreeMap<String, CollectionIdentity>> {
        probe_commit(&self.client)
            .await
            .map_err(|error| transient(&error))?;
        let client = self.client.with_timeout(TELEMETRY_TIMEOUT);
        let all = client.collection_identities().await;
        all.map_err(|error| transient(&error))
    }

    pub(super) async fn collection_uuids(&self) -> StepResult<CollectionUuids> {
        let all = self.collection_identities().await?.into_iter();
        let known = all.filter_map(|(name, identity)| Some((CollectionName(name), identity.uuid?)));
        Ok(known.collect())
    }

    pub(super) async fn cluster_info(&self) -> StepResult<ClusterInfo> {
        info(&self.client).await
    }

    /// Observes the current state of the cluster.
    pub(super) async fn read_cluster(&self, scope: &StoreAndGeneration) -> StepResult<ClusterView> {
        let generation = &scope.generation;
        Ok(cluster_view::read_cluster(
            &self.client,
            &self.shared_state,
            &self.leadership,
            generation,
        )
        .await?)
    }

    /// The dead voters according to the latest iteration of the reconcile loop.
    pub(super) fn dead_voters(&self) -> BTreeSet<PeerId> {
        let leadership = self.leadership.borrow();
        leadership
            .as_ref()
            .map(|leader| replicas::dead_voters(&leader.other_peers))
            .unwrap_or_default()
    }

    /// Waits for the next iteration of the reconcile loop, which brings new observations.
    pub(super) async fn wait_for_next_reconcile(&self) -> StepResult<()> {
        let mut leadership = self.leadership.clone();
        leadership.borrow_and_update();
        match leadership.changed().await {
            Ok(()) => Ok(()),
            Err(_) => Err(WaitReason::TaskStops.into()),
        }
    }

    /// Whether the controller has computed a repair plan after `since`, and its latest plan is empty.
    pub(super) fn repair_is_idle_since(&self, since: Instant) -> bool {
        let planned = self.shared_state.borrow().signals.controller.planned_at;
        planned.is_some_and(|planned| planned > since) && !self.repair_is_active()
    }

    /// Whether the latest repair plan has actions, or no plan exists yet.
    pub(super) fn repair_is_active(&self) -> bool {
        !self.shared_state.borrow().signals.controller.is_idle
    }

    pub(super) async fn manifest(&self, backup: BackupId) -> StepResult<BackupManifest> {
        Ok(self.backup_store.require_manifest(backup).await?)
    }

    /// Returns the manifest if the backup belongs to this cluster and is not being deleted.
    pub(super) async fn look_up_backup(
        &self,
        backup: BackupId,
        store_id: &StoreId,
    ) -> StepResult<BackupLookup> {
        if let Some(why) = self.backup_store.deletion_reason(backup).await? {
            return Ok(BackupLookup::Unusable(format!(
                "backup {backup} is being deleted: {why}"
            )));
        }
        let manifest = self.manifest(backup).await?;
        Ok(match manifest.provenance.store_id == *store_id {
            true => BackupLookup::Usable(Box::new(manifest)),
            false => BackupLookup::Unusable(format!("backup {backup} belongs to another cluster")),
        })
    }

    /// Reads and checks all files of a backup.
    pub(super) async fn verify_backup(&self, manifest: &BackupManifest) -> StepResult<()> {
        let checked = check(&self.backup_store, manifest).await;
        if let Some(why) = checked.corrupt.into_iter().next() {
            // A missing file means corruption only if the manifest is still readable; the whole store may be gone.
            let _ = self.manifest(manifest.backup).await?;
            return Err(StepError::BackupCorrupt(manifest.backup, why));
        }
        match checked.unreadable.into_iter().next() {
            Some(why) => Err(WaitReason::BackupUnreadable(why).into()),
            None => Ok(()),
        }
    }

    /// Reads and checks one file of a backup.
    pub(super) async fn verify_file(
        &self,
        manifest: &BackupManifest,
        entry: &ManifestCollection,
        file: &ManifestSnapshotEntry,
    ) -> StepResult<()> {
        let entry = ManifestCollection {
            files: vec![file.clone()],
            ..entry.clone()
        };
        let manifest = BackupManifest {
            collections: vec![entry],
            ..manifest.clone()
        };
        self.verify_backup(&manifest).await
    }

    /// Publishes the progress. `restored` has one flag per collection.
    pub(super) fn publish_progress(&self, restored: &[bool], closed: &BTreeSet<CollectionName>) {
        let all = restored.len();
        let done = restored.iter().filter(|done| **done).count();
        self.shared_state.send_modify(|shared_state| {
            let status = &mut shared_state.status.restore;
            status.restored_and_total_collections = Some((done, all));
            status.closed_names.clone_from(closed);
        });
    }

    /// Publishes the loaded and the total bytes.
    pub(super) fn publish_loaded_bytes(&self, bytes: Option<(u64, u64)>) {
        self.shared_state.send_if_modified(|shared_state| {
            std::mem::replace(
                &mut shared_state.status.restore.loaded_and_total_bytes,
                bytes,
            ) != bytes
        });
    }

    /// Has the backup scheduler poll often for a while. That is bounded, because each poll reads the store.
    pub(super) fn hurry_backups(&self) {
        self.shared_state.send_if_modified(|shared_state| {
            shared_state.signals.restore.hurries_backups_until = Some(Instant::now() + HURRY);
            false
        });
    }

    /// Tells the controller whether to rebalance during disaster recovery.
    pub(super) fn set_rebalancing_allowed(&self, allowed: bool) {
        self.shared_state.send_if_modified(|shared_state| {
            let flag = &mut shared_state.signals.restore.allows_rebalancing;
            std::mem::replace(flag, allowed) != allowed
        });
    }

    /// Publishes why disaster recovery is waiting for an operator's decision.
    pub(super) fn publish_needs_decision(&self, why: Option<String>) {
        self.shared_state.send_if_modified(|shared_state| {
            let changed = shared_state.status.restore.operator_wait_reason != why;
            shared_state.status.restore.operator_wait_reason = why;
            changed
        });
    }

    pub(super) fn set_activity_prefix(&self, notice: Option<String>) {
        *self
            .activity_prefix
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = notice;
    }

    /// Publishes the current activity in the task's status.
    pub(super) fn publish_activity(&self, what: &str) {
        let what = match &*self
            .activity_prefix
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
        {
            Some(notice) => format!("{notice}; {what}"),
            None => what.to_owned(),
        };
        let what = with_node_names(what);
        self.shared_state.send_if_modified(|shared_state| {
            let changed = shared_state.status.restore.activity != what;
            shared_state.status.restore.activity = what;
            changed
        });
    }
}
