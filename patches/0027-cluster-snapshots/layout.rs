//! Describes an unpacked collection snapshot.

use std::collections::BTreeSet;
use std::path::Path;

use collection::collection::payload_index_schema::PayloadIndexSchema;
use collection::config::{CollectionConfigInternal, ShardingMethod};
use collection::shards::local_shard::LocalShard;
use collection::shards::shard::ShardId;
use collection::shards::shard_holder::SHARD_KEY_MAPPING_FILE;
use collection::shards::shard_path;
use segment::types::ShardKey;
use serde::de::DeserializeOwned;
use shard::files::PAYLOAD_INDEX_CONFIG_FILE;

use crate::content_manager::errors::{StorageError, StorageResult};

/// More shards than any collection has. It bounds the work for a crafted file.
const MAX_SHARDS: u32 = 1 << 16;

pub struct Layout {
    pub config: CollectionConfigInternal,
    pub indexes: PayloadIndexSchema,
    /// The shard keys, in the order of their creation.
    pub keys: Vec<StoredKey>,
    /// The shards whose data the file holds.
    pub held: Vec<ShardId>,
}

#[derive(serde::Deserialize)]
pub struct StoredKey {
    pub key: ShardKey,
    pub shard_ids: BTreeSet<ShardId>,
}

impl Layout {
    /// Performs blocking IO.
    pub fn read(directory: &Path) -> StorageResult<Self> {
        let config = CollectionConfigInternal::load(directory).map_err(|_| {
            StorageError::bad_input("The file is not a collection snapshot, or was cut off: it has no valid config.json")
        })?;
        let mut keys: Vec<StoredKey> = read_or_default(&directory.join(SHARD_KEY_MAPPING_FILE))?;
        keys.sort_by_key(|it| it.shard_ids.first().copied());
        let shards: BTreeSet<_> = match config.params.sharding_method.unwrap_or_default() {
            ShardingMethod::Auto => (0..config.params.shard_number.get()).take(MAX_SHARDS as usize + 1).collect(),
            ShardingMethod::Custom => keys.iter().flat_map(|it| &it.shard_ids).copied().collect(),
        };
        if shards.last() >= Some(&MAX_SHARDS) {
            return Err(StorageError::bad_input(format!("The snapshot has more than {MAX_SHARDS} shards")));
        }
        let held = shards.into_iter().filter(|shard| LocalShard::check_data(&shard_path(directory, *shard))).collect();
        let indexes = read_or_default(&directory.join(PAYLOAD_INDEX_CONFIG_FILE))?;
        Ok(Self { config, indexes, keys, held })
    }
}

fn read_or_default<T: DeserializeOwned + Default>(file: &Path) -> StorageResult<T> {
    if !file.try_exists()? {
        return Ok(T::default());
    }
    serde_json::from_slice(&fs_err::read(file)?).map_err(|error| {
        let name = file.file_name().unwrap_or_default().display();
        StorageError::bad_input(format!(
            "The snapshot's {name} is invalid ({error}). It may be from a Qdrant version that is too old: open it in that \
             version, and copy its points with the tool qdrant/migration"
        ))
    })
}
