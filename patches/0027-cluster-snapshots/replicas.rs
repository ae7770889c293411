//! Replaces all replicas of shards with the data of an unpacked snapshot, while clients use them.
//!
//! 1. One replica of each shard is taken out of service and loaded. If one fails, no client has seen a change.
//! 2. It is activated, and the other replicas are removed. They must not stay as Dead: Qdrant would revive them from
//!    the log, which brings only the latest writes and leaves the rest of their old data.
//! 3. Snapshot transfers create them again, and carry the writes that arrive in the meantime.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::time::Duration;

use collection::collection::Collection;
use collection::operations::snapshot_ops::SnapshotPriority;
use collection::shards::remote_shard::RemoteShard;
use collection::shards::replica_set::Change;
use collection::shards::replica_set::replica_set_state::ReplicaState::{self, Active, ManualRecovery};
use collection::shards::shard::{PeerId, ShardId};
use collection::shards::shard_path;
use collection::shards::transfer::{ShardTransfer, ShardTransferMethod};
use futures::{FutureExt as _, StreamExt as _};
use shard::snapshots::snapshot_data::SnapshotData;
use shard::snapshots::snapshot_manifest::RecoveryType;
use tokio::time::Instant;

use super::offers::ROUTE;
use super::peers::Peers;
use crate::content_manager::collection_meta_ops::{CollectionMetaOperations, UpdateCollectionOperation};
use crate::content_manager::consensus_ops::ConsensusOperations;
use crate::content_manager::errors::{StorageError, StorageResult};
use crate::content_manager::toc::TableOfContent;
use crate::dispatcher::Dispatcher;

/// How many shards are loaded or copied at once.
const AT_ONCE: usize = 4;
/// How often a change is proposed, and how often the creation of a replica is tried.
const TRIES: usize = 3;
/// How long earlier transfers may take to end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const STATE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);

pub struct Replacement<'a> {
    pub dispatcher: &'a Dispatcher,
    pub toc: &'a TableOfContent,
    pub collection: &'a Collection,
    pub peers: &'a Peers,
    pub alive: BTreeSet<PeerId>,
    pub unpacked: &'a Path,
}

struct Shard {
    id: ShardId,
    id_in_file: ShardId,
    /// The peer whose replica is loaded.
    first: PeerId,
    /// The live peers that had a replica.
    holders: Vec<PeerId>,
    /// Whether another replica serves while the first is loaded.
    has_stand_in: bool,
}

impl Replacement<'_> {
    pub async fn run(&self, sources: &BTreeMap<ShardId, ShardId>) -> StorageResult<()> {
        let name = self.collection.name();
        let failed = |what: &str, error| StorageError::service_error(format!("`{name}` {what}: {error}"));
        let shards = self.plan(sources).await.map_err(|error| failed("is unchanged", error))?;
        let (aside, in_place): (Vec<_>, Vec<_>) = shards.iter().partition(|shard| shard.has_stand_in);

        if let Err(error) = for_each(&aside, |shard| self.load_aside(shard)).await {
            // The controller finishes what fails here.
            if let Err(error) = for_each(&aside, |shard| self.discard(shard)).await {
                log::warn!("Cannot rebuild a replica of `{name}` after a failed snapshot recovery: {error}");
            }
            return Err(failed("is unchanged", error));
        }
        let loaded = for_each(&in_place, |shard| self.load_in_place(shard)).await;
        let switched = for_each(&aside, |shard| self.switch(shard)).await;
        let copied = for_each(&shards.iter().collect::<Vec<_>>(), |shard| self.replenish(shard)).await;
        loaded.and(switched).map_err(|error| failed("may be partly restored, so recover it again", error))?;
        self.start_optimizers().await.and(copied).map_err(|error| failed("is restored, but not on all its replicas yet", error))
    }

    async fn plan(&self, sources: &BTreeMap<ShardId, ShardId>) -> StorageResult<Vec<Shard>> {
        let began = Instant::now();
        let state = loop {
            let state = self.collection.state().await;
            let is_new = |(peer, state): (&PeerId, &ReplicaState)| *state == ReplicaState::Initializing && self.alive.contains(peer);
            let has_new_replicas = state.shards.values().flat_map(|shard| &shard.replicas).any(is_new);
            if state.transfers.is_empty() && state.resharding.is_none() && !has_new_replicas {
                break state;
            }
            if began.elapsed() > SETTLE_TIMEOUT {
                return Err(StorageError::timeout(SETTLE_TIMEOUT, "waiting for its transfers to end"));
            }
            tokio::time::sleep(POLL).await;
        };
        let plan = |(&id, &id_in_file): (&ShardId, &ShardId)| {
            let replicas = state.shards.get(&id).into_iter().flat_map(|shard| &shard.replicas);
            let mut replicas: Vec<_> = replicas.filter(|(peer, _)| self.alive.contains(peer)).collect();
            replicas.sort_by_key(|(peer, state)| (**state != Active, **peer != self.toc.this_peer_id, **peer));
            let (&first, _) = *replicas.first().ok_or_else(|| {
                StorageError::service_error(format!("no node with shard {id} answers; recover it under a new name"))
            })?;
            let has_stand_in = replicas.get(1).is_some_and(|(_, state)| **state == Active);
            Ok(Shard { id, id_in_file, first, holders: replicas.iter().map(|(peer, _)| **peer).collect(), has_stand_in })
        };
        sources.iter().map(plan).collect()
    }

    async fn load_aside(&self, shard: &Shard) -> StorageResult<()> {
        self.set_state(shard, Some(Active), ManualRecovery).await?;
        self.load(shard, SnapshotPriority::ShardTransfer).await
    }

    /// Loads the only serving replica, which Qdrant swaps in one step.
    async fn load_in_place(&self, shard: &Shard) -> StorageResult<()> {
        self.load(shard, SnapshotPriority::NoSync).await?;
        self.set_state(shard, None, Active).await?;
        self.remove(shard.id, |peer, _| peer != shard.first).await
    }

    async fn switch(&self, shard: &Shard) -> StorageResult<()> {
        self.set_state(shard, Some(ManualRecovery), Active).await?;
        self.remove(shard.id, |peer, _| peer != shard.first).await
    }

    async fn discard(&self, shard: &Shard) -> StorageResult<()> {
        self.remove(shard.id, |peer, state| peer == shard.first && state == ManualRecovery).await?;
        self.replenish(shard).await
    }

    /// With [`SnapshotPriority::ShardTransfer`], a peer refuses to load a replica that serves, and changes no state.
    async fn load(&self, shard: &Shard, priority: SnapshotPriority) -> StorageResult<()> {
        let (name, this_peer) = (self.collection.name(), self.toc.this_peer_id);
        let loaded = async {
            if shard.first == this_peer {
                return self.load_locally(shard).await;
            }
            let remote = RemoteShard::new(shard.id, name.to_owned(), shard.first, self.peers.channels.clone());
            if shard.has_stand_in {
                remote.wait_for_shard_state(name, shard.id, ManualRecovery, STATE_TIMEOUT).await?;
            }
            let url = self.peers.url(this_peer, &[ROUTE[0], ROUTE[1], name, &shard.id_in_file.to_string()]).await?;
            remote.recover_shard_snapshot_from_url(name, shard.id, &url, priority, self.peers.api_key()).await?;
            Ok(())
        };
        self.peers.while_alive(shard.first, loaded).await.map_err(|error| {
            StorageError::service_error(format!("shard {} cannot be loaded on peer {}: {error}", shard.id, shard.first))
        })
    }

    async fn load_locally(&self, shard: &Shard) -> StorageResult<()> {
        let _exclusive = self.collection.start_shard_recovery(shard.id).await?;
        let directory = tempfile::tempdir_in(self.unpacked)?;
        fs_err::tokio::rename(shard_path(self.unpacked, shard.id_in_file), directory.path()).await?;
        let (data, never) = (SnapshotData::Unpacked(directory), cancel::CancellationToken::new());
        let (this_peer, temporary) = (self.toc.this_peer_id, self.toc.optional_temp_or_storage_temp_path()?);
        let restore =
            self.collection.restore_shard_snapshot(shard.id, data, RecoveryType::Full, this_peer, true, &temporary, None, never);
        Ok(restore.await?.await?)
    }

    /// Copies the shard to its former holders.
    async fn replenish(&self, shard: &Shard) -> StorageResult<()> {
        let mut result = Ok(());
        for &to in &shard.holders {
            let mut copied = Ok(());
            for _ in 0..TRIES {
                copied = self.peers.while_alive(to, self.copy(shard, to)).await;
                if copied.is_ok() || self.peers.claims(to, "-").await.is_none() {
                    break;
                }
            }
            if copied.is_err() {
                // This also ends a transfer to a silent peer, which would block the next one.
                self.remove(shard.id, |peer, state| peer == to && state != Active).await?;
            }
            result = result.and(copied);
        }
        result
    }

    async fn copy(&self, shard: &Shard, to: PeerId) -> StorageResult<()> {
        // The controller counts a recovery on a transfer's target as part of that transfer.
        let telemetry = self.toc.snapshot_telemetry_collector(self.collection.name());
        let _running = (to == self.toc.this_peer_id).then(|| telemetry.running_snapshot_recovery.measure_scope());
        self.until_no_transfer(shard.id).await?;
        let replicas = self.replicas(shard.id).await;
        let active: BTreeSet<_> = replicas.iter().filter(|(_, state)| **state == Active).map(|(peer, _)| *peer).collect();
        if active.contains(&to) || active.len() >= shard.holders.len() {
            return Ok(());
        }
        let from = active.intersection(&self.alive).next().copied();
        let from = from.ok_or_else(|| StorageError::service_error(format!("shard {} has no Active replica", shard.id)))?;
        let (method, sync) = (Some(ShardTransferMethod::Snapshot), true);
        let transfer = ShardTransfer { shard_id: shard.id, to_shard_id: None, from, to, sync, method, filter: None };
        self.propose(ConsensusOperations::start_transfer(self.collection.name().to_owned(), transfer)).await?;
        self.peers.while_alive(from, self.until_no_transfer(shard.id)).await?;
        match self.replicas(shard.id).await.get(&to) {
            Some(Active) => Ok(()),
            _ => Err(StorageError::service_error(format!("the transfer of shard {} to peer {to} failed", shard.id))),
        }
    }

    async fn until_no_transfer(&self, shard: ShardId) -> StorageResult<()> {
        let (holder, began) = (self.collection.shards_holder(), Instant::now());
        while !holder.read().await.get_transfers(|transfer| transfer.shard_id == shard).is_empty() {
            if began.elapsed() > TRANSFER_TIMEOUT {
                return Err(StorageError::timeout(TRANSFER_TIMEOUT, format!("transfer of shard {shard}")));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// An empty change of the optimizers' settings starts them on every replica.
    async fn start_optimizers(&self) -> StorageResult<()> {
        let mut update = UpdateCollectionOperation::new_empty(self.collection.name().to_owned());
        update.update_collection.optimizers_config = Some(serde_json::from_str("{}")?);
        self.propose(ConsensusOperations::CollectionMeta(Box::new(CollectionMetaOperations::UpdateCollection(update)))).await
    }

    async fn set_state(&self, shard: &Shard, from: Option<ReplicaState>, to: ReplicaState) -> StorageResult<()> {
        let name = self.collection.name();
        self.propose_until_done(shard.id, |replicas| {
            let change = ConsensusOperations::set_replica_state(name.to_owned(), shard.id, shard.first, to, from);
            (replicas.get(&shard.first) != Some(&to)).then_some(change)
        })
        .await
    }

    /// Removes replicas in one Raft entry. Qdrant refuses to remove the last Active one.
    async fn remove(&self, shard: ShardId, is_chosen: impl Fn(PeerId, ReplicaState) -> bool) -> StorageResult<()> {
        self.propose_until_done(shard, |replicas| {
            let chosen = replicas.iter().filter(|(peer, state)| is_chosen(**peer, **state));
            let changes: Vec<_> = chosen.map(|(peer, _)| Change::Remove(shard, *peer)).collect();
            let keeps_active = replicas.iter().any(|(peer, state)| *state == Active && !is_chosen(*peer, *state));
            let mut update = UpdateCollectionOperation::new_empty(self.collection.name().to_owned());
            let is_needed = !changes.is_empty() && keeps_active;
            update.set_shard_replica_changes(changes);
            is_needed.then(|| ConsensusOperations::CollectionMeta(Box::new(CollectionMetaOperations::UpdateCollection(update))))
        })
        .await
    }

    /// Proposes what `needed` returns for the shard's current replicas, until that is nothing.
    async fn propose_until_done(
        &self,
        shard: ShardId,
        needed: impl Fn(&HashMap<PeerId, ReplicaState>) -> Option<ConsensusOperations>,
    ) -> StorageResult<()> {
        let mut result = Ok(());
        for _ in 0..TRIES {
            let Some(change) = needed(&self.replicas(shard).await) else {
                return Ok(());
            };
            result = self.propose(change).await;
        }
        result
    }

    async fn propose(&self, change: ConsensusOperations) -> StorageResult<()> {
        let consensus = self.dispatcher.consensus_state().ok_or_else(StorageError::standalone_mode)?;
        consensus.propose_consensus_op_with_await(change, None).await.map(drop)
    }

    async fn replicas(&self, shard: ShardId) -> HashMap<PeerId, ReplicaState> {
        let holder = self.collection.shards_holder();
        let replicas = holder.read().await.get_shard(shard).map(|replicas| replicas.peers());
        replicas.unwrap_or_default()
    }
}

/// Runs `step` for all shards, also after one has failed, and returns the first error.
async fn for_each<'a, F>(shards: &[&'a Shard], step: impl Fn(&'a Shard) -> F) -> StorageResult<()>
where
    F: Future<Output = StorageResult<()>> + Send + 'a,
{
    let mut steps = Vec::new();
    for shard in shards {
        steps.push(step(shard).boxed());
    }
    let results: Vec<_> = futures::stream::iter(steps).buffer_unordered(AT_ONCE).collect().boxed().await;
    results.into_iter().collect()
}
