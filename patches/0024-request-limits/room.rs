//! Refuses a collection, shard key, payload index or named vector that this node has no room for.
//!
//! Raft hands the change to every node, and one that fails to apply it stops for good. This node's disk and memory
//! mappings stand for those of the others, because the tasks are alike and the replicas are balanced.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use collection::collection_state::State;
use collection::config::WalConfig;
use collection::operations::config_diff::DiffConfig;
use collection::shards::shard::PeerId;

use super::TableOfContent;
use crate::content_manager::collection_meta_ops::{CollectionMetaOperations, CreateCollection};
use crate::content_manager::errors::StorageResult;
use crate::request_limits::{self, refuse};

/// The most storages in one replica, and the most that one request creates on a node. Raft waits while they are created.
const MAX_STORAGES: u64 = 2048;

/// Upper estimates for an empty storage.
const STORAGE_BYTES: u64 = 1 << 20;
const STORAGE_MAPPINGS: u64 = 12;

/// The share of `vm.max_map_count` that new storages may fill. The rest is for the optimizer, snapshots and threads.
const MAPPINGS_PERCENT: u64 = 90;

/// The storages of the changes that this node has admitted and not yet applied.
static PENDING: AtomicU64 = AtomicU64::new(0);

/// Counts a change's storages as pending until it is dropped.
pub struct Admitted(u64);

impl Drop for Admitted {
    fn drop(&mut self) {
        PENDING.fetch_sub(self.0, Ordering::SeqCst);
    }
}

/// An empty replica. Each segment has a *storage* for the payloads, for each vector and for each payload index.
#[derive(Clone, Copy)]
struct Replica {
    segments: u64,
    storages_per_segment: u64,
    /// Qdrant accepts no write while less than this is free.
    log_bytes: u64,
}

impl Replica {
    fn new(segments: usize, vectors_and_indexes: usize, log: &WalConfig) -> Self {
        Self {
            segments: segments as u64,
            storages_per_segment: 1 + vectors_and_indexes as u64,
            log_bytes: (log.wal_capacity_mb as u64).saturating_mul(2 << 20),
        }
    }

    fn of(collection: &State) -> Self {
        let (config, params) = (&collection.config, &collection.config.params);
        let vectors = params.vectors.params_iter().count() + params.sparse_vectors.iter().flatten().count();
        let indexes = collection.payload_index_schema.schema.len();
        Self::new(config.optimizer_config.get_number_segments(), vectors + indexes, &config.wal_config)
    }

    fn storages(self) -> u64 {
        self.segments.saturating_mul(self.storages_per_segment)
    }
}

/// What a change creates on the node that gets the most.
struct Growth {
    /// A replica of the collection after the change.
    replica: Replica,
    new_replicas: u64,
    /// The existing replicas that get one more storage in each segment.
    extended_replicas: u64,
}

impl Growth {
    fn new_replicas(replica: Replica, new_replicas: u64) -> Self {
        Self { replica, new_replicas, extended_replicas: 0 }
    }

    fn one_more_storage(collection: &State) -> Self {
        let mut replica = Replica::of(collection);
        replica.storages_per_segment += 1;
        let holders = collection.shards.values().flat_map(|shard| shard.replicas.keys());
        Self { replica, new_replicas: 0, extended_replicas: most_on_one_peer(holders) }
    }

    fn check_limit(&self) -> StorageResult<()> {
        let Replica { segments, storages_per_segment, .. } = self.replica;
        let replicas = self.new_replicas.max(1);
        if replicas.saturating_mul(self.replica.storages()) <= MAX_STORAGES || request_limits::restores() {
            return Ok(());
        }
        Err(refuse(format!(
            "{replicas} replicas on a node × {segments} segments × {storages_per_segment} storages (the payloads, each \
             vector and each payload index) exceed the limit of {MAX_STORAGES}; use fewer shards, vectors or indexes, \
             or a lower default_segment_number",
        )))
    }

    fn new_storages(&self) -> u64 {
        let of_new_replicas = self.new_replicas.saturating_mul(self.replica.storages());
        let storages = of_new_replicas.saturating_add(self.extended_replicas.saturating_mul(self.replica.segments));
        storages.min(u32::MAX.into())
    }
}

fn most_on_one_peer<'a>(holders: impl Iterator<Item = &'a PeerId>) -> u64 {
    let mut counts = HashMap::new();
    holders.for_each(|peer| *counts.entry(peer).or_insert(0) += 1);
    counts.into_values().max().unwrap_or(0)
}

/// Passes on a system that does not report its mappings.
fn check_mappings(needed: u64) -> StorageResult<()> {
    let limit = fs_err::read_to_string("/proc/sys/vm/max_map_count").ok();
    let limit = limit.and_then(|limit| limit.trim().parse::<u64>().ok());
    let (Some(limit), Ok(mappings)) = (limit, fs_err::read("/proc/self/maps")) else {
        return Ok(());
    };
    let used = mappings.iter().filter(|byte| **byte == b'\n').count() as u64;
    if used + needed <= limit * MAPPINGS_PERCENT / 100 {
        return Ok(());
    }
    Err(refuse(format!(
        "not enough memory mappings: about {needed} are needed and {used} are in use, and the limit is \
         {MAPPINGS_PERCENT} % of {limit}; delete collections or indexes, or add nodes",
    )))
}

impl TableOfContent {
    /// Checks a change before it is proposed to Raft. Keep the result until the change is applied.
    pub(crate) async fn admit(&self, change: &CollectionMetaOperations) -> StorageResult<Admitted> {
        request_limits::check_change(change)?;
        let Some(growth) = self.growth(change).await else {
            return Ok(Admitted(0));
        };
        growth.check_limit()?;
        let admitted = Admitted(growth.new_storages());
        let storages = PENDING.fetch_add(admitted.0, Ordering::SeqCst) + admitted.0;
        if admitted.0 > 0 {
            let bytes = growth.replica.log_bytes.saturating_add(storages * STORAGE_BYTES);
            common::disk_reserve::check(self.storage_path(), bytes).map_err(refuse)?;
            check_mappings(storages * STORAGE_MAPPINGS)?;
        }
        Ok(admitted)
    }

    /// Returns `None` if the change creates nothing, also because its collection or index exists already.
    async fn growth(&self, change: &CollectionMetaOperations) -> Option<Growth> {
        match change {
            CollectionMetaOperations::CreateCollection(create) => {
                let exists = self.get_collection_unchecked(&create.collection_name).await.is_ok();
                (!exists).then(|| self.new_collection(&create.create_collection))
            }
            CollectionMetaOperations::UpdateCollection(update) => {
                let optimizers = update.update_collection.optimizers_config.as_ref()?;
                let segments = optimizers.default_segment_number? as u64;
                let replica = Replica::of(&self.state_of(&update.collection_name).await?);
                (segments > replica.segments).then(|| Growth::new_replicas(Replica { segments, ..replica }, 0))
            }
            CollectionMetaOperations::CreateShardKey(key) => {
                let replica = Replica::of(&self.state_of(&key.collection_name).await?);
                Some(Growth::new_replicas(replica, most_on_one_peer(key.placement.iter().flatten())))
            }
            CollectionMetaOperations::CreatePayloadIndex(index) => {
                let collection = self.state_of(&index.collection_name).await?;
                let exists = collection.payload_index_schema.schema.contains_key(&index.field_name);
                (!exists).then(|| Growth::one_more_storage(&collection))
            }
            CollectionMetaOperations::CreateNamedVector(vector) => {
                Some(Growth::one_more_storage(&self.state_of(&vector.collection_name).await?))
            }
            _ => None,
        }
    }

    async fn state_of(&self, collection: &str) -> Option<State> {
        Some(self.get_collection_unchecked(collection).await.ok()?.state().await)
    }

    fn new_collection(&self, create: &CreateCollection) -> Growth {
        let (config, peers) = (&self.storage_config, self.channel_service.id_to_address.read().len().max(1) as u32);
        let defaults = config.collection.as_ref();
        let shards = create.shard_number.or(defaults.map(|defaults| defaults.get_shard_number(peers)));
        // The entrypoint raises a lower factor to the default.
        let factor = create.replication_factor.max(defaults.and_then(|defaults| defaults.replication_factor));
        let replicas = u64::from(shards.unwrap_or(peers)) * u64::from(factor.unwrap_or(1).min(peers));
        let replica = Replica::new(
            config.optimizers.update_opt(create.optimizers_config.as_ref()).get_number_segments(),
            create.vectors.params_iter().count() + create.sparse_vectors.iter().flatten().count(),
            &config.wal.update_opt(create.wal_config.as_ref()),
        );
        Growth::new_replicas(replica, replicas.div_ceil(peers.into()))
    }
}
