//! Gives the shard keys of a restored collection the shard numbers that they had. Qdrant routes a point to a shard of
//! its key by a hash of those numbers, so with other ones an update would land beside the restored point.

use std::collections::BTreeMap;

use crate::names::ShardId;
use crate::records::backup::ShardKey;

/// The most shards of one filler key. Two such keys exist at a time.
pub const FILLER_SHARDS: u32 = 4;

/// One request to Qdrant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Creates a key of the backup with so many shards.
    Create(ShardKey, u32),
    /// Creates a key that only uses up the numbers of so many deleted shards. One replica is enough.
    Filler(ShardKey, u32),
    /// Deletes a filler.
    Delete(ShardKey),
}

/// The steps by which keys get the shard numbers that they had: Qdrant gives a new key the
/// numbers after the highest one, beginning with 1 (lib/collection/src/collection/sharding_keys.rs).
///
/// # Errors
/// A key whose shards did not follow each other: no order gives it these numbers.
pub fn keys_in_order(had: &BTreeMap<ShardId, ShardKey>) -> Result<Vec<KeyStep>, ShardKey> {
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
        // Each filler goes once a higher number is taken, so that a gap of years needs no more disk than a short one.
        let mut filler = None;
        while next < first {
            let (name, taken) = (unlike(&shards, next), (first - next).min(FILLER_SHARDS));
            steps.push(KeyStep::Filler(name.clone(), taken));
            steps.extend(filler.replace(name).map(KeyStep::Delete));
            next += taken;
        }
        steps.push(KeyStep::Create(key.clone(), count));
        steps.extend(filler.map(KeyStep::Delete));
        next = first + count;
    }
    Ok(steps)
}

/// A key that is none of these.
fn unlike(keys: &BTreeMap<&ShardKey, Vec<u32>>, number: u32) -> ShardKey {
    let mut name = format!("entrypoint-filler-{number}");
    while keys.contains_key(&ShardKey::Word(name.clone())) {
        name.push('-');
    }
    ShardKey::Word(name)
}
