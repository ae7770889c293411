//! Restores one collection: creates it, waits until its replicas are placed, loads them, and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use planner::cluster::view::ClusterView;
use planner::ids::{PeerId, Token};
use planner::names::{CollectionName, ShardId};
use planner::records::JOB_TOKEN_FIELD;
use planner::records::backup::{CollectionDescription, ShardKey, Sharding};
use planner::restore::disaster_recovery::{self, ReplicaHolders};
use planner::restore::replicas;
use planner::restore::shard_keys::{self, ShardKeyStep};
use planner::restore::wait_reason::WaitReason;
use qdrant_api::{CollectionIdentity, PayloadIndex, Recreation};
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::APPLY_SECS;
use super::batch::{Batch, CollectionToRestore};
use super::context::{RecordAtStepStart, RestoreContext, StoreAndGeneration};
use super::outcome::{StepError, StepResult, collection_creation_error, qdrant_error, transient};
use super::progress::Phase;
use super::retry::{retry_briefly, retry_for};
use crate::backup::describe_collection::api_shard_key;
use crate::events;
use crate::log::error_chain;
use crate::runtime::status::SharedState;

/// How long replica placement may go without progress, and how long loaded replicas may take to become Active with
/// equal point counts.
pub(super) const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(180);

/// The restore of one collection.
pub(super) struct CollectionRestore<'a> {
    pub(super) context: &'a RestoreContext,
    pub(super) store_and_generation: &'a StoreAndGeneration,
    /// The restore record as read at the start of this step. The step is aborted if the stored record changes.
    pub(super) record_at_step_start: &'a RecordAtStepStart,
    pub(super) batch: &'a Batch<'a>,
    pub(super) source: CollectionToRestore<'a>,
    /// A token in the collection's metadata that distinguishes it from a client's collection of the same name.
    pub(super) job_token: Option<&'a Token>,
    /// The uuid of the partly restored collection to resume. If `None`, the collection must not exist yet.
    pub(super) uuid_to_resume: Option<&'a str>,
}

/// Whether the restore token in the collection's metadata equals `mark`. `None` matches a collection without a token.
pub(super) fn has_job_token(collection: &CollectionIdentity, mark: Option<&Token>) -> bool {
    let found = collection
        .metadata
        .get(JOB_TOKEN_FIELD)
        .and_then(|mark| mark.as_str());
    found == mark.map(|mark| mark.0.as_str())
}

impl CollectionRestore<'_> {
    /// Restores the collection and returns its uuid.
    pub(super) async fn run(&self) -> StepResult<String> {
        let CollectionToRestore {
            manifest,
            manifest_entry,
            target_name,
            ..
        } = self.source;
        let backup = manifest.backup;
        let enter = |phase| {
            self.batch
                .progress
                .enter_phase(target_name, manifest, phase)
        };
        let description = manifest_entry
            .description
            .as_ref()
            .ok_or_else(|| WaitReason::NoConfiguration(backup, manifest_entry.name.clone()))?;
        let config = Recreation::of(&description.config);
        let mut config = config.map_err(|why| {
            WaitReason::InvalidConfiguration(target_name.clone(), error_chain(&why))
        })?;
        // Store this restore's token in the collection's metadata, or remove one that an earlier restore left there.
        config.mark(JOB_TOKEN_FIELD, self.job_token.map(|mark| mark.0.as_str()));
        let hides_points = (config.create).pointer_mut("/optimizers_config/prevent_unoptimized");
        if let Some(hides_points) = hides_points.filter(|_| self.source.is_temporary) {
            *hides_points = false.into();
        }
        // Repair must not move the replicas away from their downloads.
        let chosen = self
            .source
            .holders
            .filter(|_| self.uuid_to_resume.is_none());
        let exemption = || RepairExemption::new(&self.context.shared_state, target_name);
        let mut exempt = chosen.map(|_| exemption());
        let uuid = match self.uuid_to_resume {
            Some(uuid) => {
                // An earlier step may have finished restoring this collection and applied its strict mode, so reset the
                // strict mode to the setting used at creation.
                let limits = config.create.get("strict_mode_config").cloned();
                self.apply_strict_mode(
                    &Recreation {
                        limits,
                        ..config.clone()
                    },
                    uuid,
                )
                .await?;
                uuid.to_owned()
            }
            None => {
                enter(Phase::CreatingCollection);
                let _slot = self
                    .batch
                    .collection_creation_slots
                    .acquire()
                    .await
                    .map_err(|error| transient(&error))?;
                let uuid = self.create(&config, description).await?;
                self.create_keys_and_indexes(description, &uuid).await?;
                uuid
            }
        };
        self.report_ignored_settings(description).await;
        enter(Phase::PlacingReplicas);
        let holders = match chosen {
            Some(chosen) if self.is_placed_on(chosen).await => chosen.clone(),
            _ => {
                drop(exempt.take());
                self.placed().await?
            }
        };
        let _exempt = exempt.unwrap_or_else(exemption);
        enter(Phase::LoadingReplicas);
        self.load_or_replay(&holders, &uuid).await?;
        enter(Phase::ComparingReplicas);
        self.check_loaded_replicas(&holders, &uuid).await?;
        if self.source.is_temporary {
            return Ok(uuid);
        }
        retry_for(PLACEMENT_TIMEOUT, || self.start_optimizers(&uuid)).await?;
        // Apply strict mode last, because it could reject the requests above.
        retry_for(PLACEMENT_TIMEOUT, || self.apply_strict_mode(&config, &uuid)).await?;
        Ok(uuid)
    }

    /// Makes the next step delete the collection instead of resuming it.
    pub(super) fn mark_not_resumable(&self, uuid: &str, why: &str) -> StepError {
        self.context.mark_not_resumable(uuid);
        WaitReason::StartsOver(self.source.target_name.clone(), why.to_owned()).into()
    }

    pub(super) async fn read_cluster(&self) -> StepResult<Arc<ClusterView>> {
        self.batch
            .cluster_view
            .get(self.context.read_cluster(self.store_and_generation))
            .await
    }

    async fn identity(&self) -> StepResult<Option<CollectionIdentity>> {
        let all = self
            .batch
            .collection_identities
            .get(self.context.collection_identities())
            .await?;
        Ok(all.get(&self.source.target_name.0).cloned())
    }

    async fn start_optimizers(&self, uuid: &str) -> StepResult<()> {
        self.ensure_owned(uuid).await?;
        let (name, client) = (self.source.target_name, &self.context.client);
        let started = client.start_optimizers(&name.0, APPLY_SECS);
        started.await.map_err(|error| qdrant_error(name, &error))
    }

    async fn apply_strict_mode(&self, config: &Recreation, uuid: &str) -> StepResult<()> {
        self.ensure_owned(uuid).await?;
        let (name, client) = (self.source.target_name, &self.context.client);
        let applied = client.limit_collection(&name.0, config, APPLY_SECS);
        applied.await.map_err(|error| qdrant_error(name, &error))
    }

    /// Creates the empty collection and returns its uuid.
    async fn create(
        &self,
        config: &Recreation,
        description: &CollectionDescription,
    ) -> StepResult<String> {
        let (name, client) = (self.source.target_name, &self.context.client);
        retry_briefly(|| {
            self.context
                .ensure_same_term_and_record(self.record_at_step_start)
        })
        .await?;
        let holders = self.source.holders;
        let created = match holders.filter(|_| description.sharding == Sharding::Auto) {
            Some(holders) => {
                let placement = Vec::from_iter(
                    holders
                        .values()
                        .map(|it| it.iter().map(|peer| peer.0).collect()),
                );
                client
                    .create_placed_collection_from(&name.0, config, &placement, APPLY_SECS)
                    .await
            }
            None => {
                client
                    .create_collection_from(&name.0, config, APPLY_SECS)
                    .await
            }
        };
        created.map_err(|error| collection_creation_error(name, &error))?;
        let identity = retry_briefly(|| self.identity()).await?;
        // The name was unused when it was checked, so unless the leader has changed since, this is the collection that
        // was just created.
        self.context
            .ensure_same_term_and_record(self.record_at_step_start)
            .await?;
        let owned = identity.filter(|identity| has_job_token(identity, self.job_token));
        owned
            .and_then(|identity| identity.uuid)
            .ok_or_else(|| WaitReason::ReplacedAfterCreation(name.clone()).into())
    }

    /// Warns about settings of a newer release that Qdrant ignored. They do not fail the restore, because the data
    /// matters more.
    async fn report_ignored_settings(&self, recorded: &CollectionDescription) {
        let mut settings = Recreation::newer_settings(&recorded.config);
        if settings.is_empty() {
            return;
        }
        let (name, client) = (self.source.target_name, &self.context.client);
        let cause = match client.describe_collection(&name.0).await {
            Ok(created) => {
                settings
                    .retain(|path| created.config.pointer(path) != recorded.config.pointer(path));
                String::new()
            }
            Err(error) => format!(" ({error})"),
        };
        if !settings.is_empty() {
            tracing::warn!(
                event = events::WARNING,
                "Qdrant did not confirm these settings of the restored collection {name}{cause}: {}; check them, and set them again if needed",
                settings.join(", ")
            );
        }
    }

    /// Checks that the record and the Raft term are unchanged and that the collection still has this uuid; a former
    /// controller or a client may have replaced it. Transient errors are retried.
    pub(super) async fn ensure_still_owns_collection(&self, uuid: &str) -> StepResult<()> {
        retry_briefly(|| self.ensure_owned(uuid)).await
    }

    async fn ensure_owned(&self, uuid: &str) -> StepResult<()> {
        let found = self.identity().await?.and_then(|identity| identity.uuid);
        if found.as_deref() != Some(uuid) {
            let name = self.source.target_name;
            return Err(StepError::StateChangedConcurrently(format!(
                "{name} was deleted or replaced during its restore"
            )));
        }
        self.context
            .ensure_same_term_and_record(self.record_at_step_start)
            .await
    }

    async fn create_keys_and_indexes(
        &self,
        description: &CollectionDescription,
        uuid: &str,
    ) -> StepResult<()> {
        let (name, client) = (self.source.target_name, &self.context.client);
        if description.sharding == Sharding::Custom {
            self.create_shard_keys(description, uuid).await?;
        }
        for (field, index) in &description.payload_indexes {
            let index: PayloadIndex =
                serde_json::from_value(index.clone()).map_err(|why| WaitReason::InvalidIndex {
                    name: name.clone(),
                    field: field.clone(),
                    why: why.to_string(),
                })?;
            self.ensure_still_owns_collection(uuid).await?;
            let created = client
                .create_index(&name.0, field, &index.schema(), true, APPLY_SECS)
                .await;
            created.map_err(|error| collection_creation_error(name, &error))?;
        }
        Ok(())
    }

    /// Creates the shard keys so that their shards get their former ids.
    async fn create_shard_keys(
        &self,
        description: &CollectionDescription,
        uuid: &str,
    ) -> StepResult<()> {
        let (name, client) = (self.source.target_name, &self.context.client);
        let order = shard_keys::steps_to_recreate_shard_keys(&description.shard_keys).map_err(|key| {
            StepError::CollectionConfigRejected(format!(
                "the shards of {name} with the key {key:?} do not have consecutive ids, so Qdrant cannot recreate them"
            ))
        })?;
        let settings = self
            .context
            .backup_store
            .read_cluster_settings(self.source.manifest)
            .await;
        let more = settings
            .map_err(|error| transient(&error))?
            .replica_counts_above_factor
            .remove(&self.source.manifest_entry.name)
            .unwrap_or_default();
        // Suspend repair, which would replicate the temporary shards that are created only to skip unused shard ids.
        let is_exempt = self.source.holders.is_some();
        let _exempt = (!is_exempt).then(|| RepairExemption::new(&self.context.shared_state, name));
        for step in &order {
            self.ensure_still_owns_collection(uuid).await?;
            let (key, shards, replicas) = match step {
                ShardKeyStep::CreateOriginalKey(key, shards) => {
                    let own = description.shard_keys.iter().filter(|(_, of)| *of == key);
                    (
                        key,
                        *shards,
                        own.map(|(shard, _)| more.get(shard).copied())
                            .min()
                            .flatten(),
                    )
                }
                ShardKeyStep::CreateTemporaryKey(key, shards) => (key, *shards, Some(1)),
                ShardKeyStep::DeleteTemporaryKey(key) => {
                    let gone = client
                        .delete_shard_key(&name.0, &api_shard_key(key), APPLY_SECS)
                        .await;
                    gone.map_err(|error| qdrant_error(name, &error))?;
                    continue;
                }
            };
            let peers = self
                .chosen_peers_of(description, key)
                .filter(|it| replicas.is_none() && !it.is_empty());
            let key = api_shard_key(key);
            let made = client
                .create_shard_key_among(
                    &name.0,
                    &key,
                    (shards, replicas),
                    peers.as_deref(),
                    APPLY_SECS,
                )
                .await;
            made.map_err(|error| collection_creation_error(name, &error))?;
        }
        let placed = client.collection_cluster(&name.0).await;
        let got = placed.map_err(|error| transient(&error))?.shard_keys();
        let desired = description.shard_keys.iter();
        let desired: BTreeMap<_, _> = desired
            .map(|(shard, key)| (shard.0, api_shard_key(key)))
            .collect();
        match got == desired {
            true => Ok(()),
            false => Err(WaitReason::OtherShardIds(name.clone()).into()),
        }
    }

    /// The peers that were chosen for the shards of a key. Qdrant distributes several shards among them as it likes.
    fn chosen_peers_of(
        &self,
        description: &CollectionDescription,
        key: &ShardKey,
    ) -> Option<Vec<u64>> {
        let of_key = |(shard, _): &(&ShardId, _)| description.shard_keys.get(shard) == Some(key);
        let peers = self
            .source
            .holders?
            .iter()
            .filter(of_key)
            .flat_map(|(_, peers)| peers);
        Some(Vec::from_iter(BTreeSet::from_iter(
            peers.map(|peer| peer.0),
        )))
    }

    /// False also if that is unknown.
    async fn is_placed_on(&self, chosen: &ReplicaHolders) -> bool {
        let (name, entry) = (self.source.target_name, self.source.manifest_entry);
        self.read_cluster().await.is_ok_and(|view| {
            disaster_recovery::replica_holders_once_placed(&view, name, entry, Duration::ZERO)
                .is_ok_and(|holders| holders == *chosen)
        })
    }

    /// Waits until the controller has placed all replicas, because a replica must not move while it is loaded.
    async fn placed(&self) -> StepResult<ReplicaHolders> {
        let CollectionToRestore {
            target_name,
            manifest_entry,
            ..
        } = self.source;
        let began = Instant::now();
        let (mut placement, mut last_move) = (Vec::new(), began);
        let mut before: Option<(ReplicaHolders, Instant)> = None;
        loop {
            let observed_at = Instant::now();
            let view = self.read_cluster().await;
            // An earlier controller's loads can fail after this one has chosen to resume.
            if let (Ok(view), Some(uuid)) = (&view, self.uuid_to_resume) {
                replicas::every_shard_has_a_source(view, target_name)
                    .map_err(|why| self.mark_not_resumable(uuid, &why.to_string()))?;
            }
            let holders = view.and_then(|view| {
                // Any replica move in the batch counts as progress, because this collection may have to wait its turn.
                let now = self.batch_placement(&view);
                if now != placement {
                    (placement, last_move) = (now, observed_at);
                }
                // Repair does not remove peers once loading has begun, so wait here until it has removed the dead ones.
                if self.uuid_to_resume.is_some() {
                    replicas::dead_peers_are_removed(&view)?;
                }
                Ok(disaster_recovery::replica_holders_once_placed(
                    &view,
                    target_name,
                    manifest_entry,
                    last_move.elapsed(),
                )?)
            });
            let since = before.as_ref().map_or(began, |(_, at)| *at);
            let is_queued = self.waits_for_moves(last_move.elapsed());
            let why = match holders {
                // The first repair plan may predate the collection, so require the same placement after two plans.
                Ok(now) if !is_queued && self.context.repair_is_idle_since(since) => {
                    if before.is_some_and(|(seen, _)| seen == now) {
                        return Ok(now);
                    }
                    before = Some((now, observed_at));
                    "its replicas keep moving".to_owned()
                }
                Ok(_) => "the leader is moving replicas, or has no repair plan yet".to_owned(),
                Err(failed) => failed.into_message(),
            };
            if last_move.elapsed() > PLACEMENT_TIMEOUT {
                return Err(WaitReason::NotPlaced(target_name.clone(), why).into());
            }
            if is_queued || self.context.repair_is_active() {
                before = None;
            }
            self.context.wait_for_next_reconcile().await?;
            // Placement can take minutes, which a cancellation must not wait for.
            retry_briefly(|| {
                self.context
                    .ensure_same_term_and_record(self.record_at_step_start)
            })
            .await?;
        }
    }

    /// Whether repair may still move this collection's empty replicas once its current transfer has ended.
    fn waits_for_moves(&self, since_last_move: Duration) -> bool {
        let files = &self.source.manifest_entry.files;
        let shared_state = self.context.shared_state.borrow();
        let planned_from = shared_state.signals.controller.cluster.as_deref();
        self.uuid_to_resume.is_none()
            && planned_from.is_some_and(|cluster| {
                replicas::should_wait_for_replica_moves(&cluster.view, files, since_last_move)
            })
    }

    fn batch_placement(&self, view: &ClusterView) -> Vec<(ShardId, PeerId)> {
        let collections = self.batch.collections.iter();
        let collections = collections
            .filter_map(|source| view.collections.known()?.get(source.target_name)?.known());
        let shards = collections.flat_map(|collection| &collection.shards);
        shards
            .flat_map(|(id, shard)| shard.replicas.keys().map(|peer| (*id, *peer)))
            .collect()
    }
}

/// Repair ignores the collection for as long as this guard lives.
struct RepairExemption<'a>(&'a channel::Sender<SharedState>, &'a CollectionName);

impl<'a> RepairExemption<'a> {
    fn new(shared_state: &'a channel::Sender<SharedState>, name: &'a CollectionName) -> Self {
        shared_state.send_if_modified(|shared_state| {
            shared_state
                .signals
                .restore
                .loading_collections
                .insert(name.clone())
        });
        Self(shared_state, name)
    }
}

impl Drop for RepairExemption<'_> {
    fn drop(&mut self) {
        self.0.send_if_modified(|shared_state| {
            shared_state
                .signals
                .restore
                .loading_collections
                .remove(self.1)
        });
    }
}
