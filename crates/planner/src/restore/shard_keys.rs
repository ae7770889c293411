//! Recreates the shard keys of a restored collection with their original shard ids. Qdrant routes a point by a hash
//! ring of those ids, so with other ids an update would go to a different shard than the restored point.

use std::collections::BTreeMap;

use crate::names::ShardId;
use crate::records::backup::ShardKey;

/// The maximum number of shards in a filler key, a temporary shard key that is created only to skip shard ids. At most
/// two such keys exist at once.
pub const MAX_SHARDS_PER_TEMPORARY_KEY: u32 = 4;

/// One request to Qdrant in the sequence that recreates a collection's shard keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardKeyStep {
    /// Creates a key from the backup with this many shards.
    CreateOriginalKey(ShardKey, u32),
    /// Creates a temporary shard key to skip the ids of this many deleted shards. One replica is enough.
    CreateTemporaryKey(ShardKey, u32),
    /// Deletes a temporary shard key that [`ShardKeyStep::CreateTemporaryKey`] created.
    DeleteTemporaryKey(ShardKey),
}

/// The steps that give each shard key its original shard ids. Qdrant gives a new key the ids after the highest existing
/// one, starting at 1 (lib/collection/src/collection/sharding_keys.rs).
///
/// # Errors
/// Returns a key whose shard ids are not consecutive, which no sequence of steps can reproduce.
pub fn steps_to_recreate_shard_keys(
    had: &BTreeMap<ShardId, ShardKey>,
) -> Result<Vec<ShardKeyStep>, ShardKey> {
    let mut shards: BTreeMap<&ShardKey, Vec<u32>> = BTreeMap::new();
    for (shard, key) in had {
        shards.entry(key).or_default().push(shard.0);
    }
    let mut ranges = Vec::new();
    for (key, ids) in &shards {
        let (first, last) = (ids.first().copied(), ids.last().copied());
        let (first, last) = (first.unwrap_or(0), last.unwrap_or(0));
        let count = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        if first == 0 || last - first != count - 1 {
            return Err((*key).clone());
        }
        ranges.push((first, count, *key));
    }
    ranges.sort_unstable();
    let mut steps = Vec::new();
    let mut next = 1;
    for (first, count, key) in ranges {
        // Delete each temporary shard key once a higher shard id is in use, so that skipping many ids needs no more
        // disk space than skipping a few.
        let mut filler = None;
        while next < first {
            let (name, taken) = (
                unlike(&shards, next),
                (first - next).min(MAX_SHARDS_PER_TEMPORARY_KEY),
            );
            steps.push(ShardKeyStep::CreateTemporaryKey(name.clone(), taken));
            steps.extend(filler.replace(name).map(ShardKeyStep::DeleteTemporaryKey));
            next += taken;
        }
        steps.push(ShardKeyStep::CreateOriginalKey(key.clone(), count));
        steps.extend(filler.map(ShardKeyStep::DeleteTemporaryKey));
        next = first + count;
    }
    Ok(steps)
}

/// A name for a temporary (filler) shard key that does not collide with any of `keys`.
fn unlike(keys: &BTreeMap<&ShardKey, Vec<u32>>, number: u32) -> ShardKey {
    let mut name = format!("entrypoint-filler-{number}");
    while keys.contains_key(&ShardKey::Text(name.clone())) {
        name.push('-');
    }
    ShardKey::Text(name)
}
