//! Custom sharding: creating, deleting and selecting shard keys, with Qdrant's validation (upstream
//! collection/sharding_keys.rs, shards/shard_holder/mod.rs).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::error::ApiError;
use super::model::{Collection, Effect, ReplicaState};

/// A shard key as the client sent it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum ShardKey {
    Keyword(String),
    Number(u64),
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keyword(word) => write!(f, "\"{word}\""),
            Self::Number(number) => write!(f, "{number}"),
        }
    }
}

/// The `shard_key` of a point request. Qdrant's third form, a key with a fallback, is not modeled.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(untagged)]
pub(crate) enum Selector {
    One(ShardKey),
    Many(Vec<ShardKey>),
}

impl Selector {
    /// The selected shard keys.
    pub(crate) fn keys(&self) -> &[ShardKey] {
        match self {
            Self::One(key) => std::slice::from_ref(key),
            Self::Many(keys) => keys,
        }
    }
}

impl Collection {
    /// Whether the collection uses custom sharding.
    pub(crate) fn is_custom(&self) -> bool {
        let method = self.params.get("sharding_method");
        method.and_then(|method| method.as_str()) == Some("custom")
    }

    fn of_key(&self, key: &ShardKey) -> Vec<u32> {
        let of = |(id, its): (&u32, &ShardKey)| (its == key).then_some(*id);
        self.keys.iter().filter_map(of).collect()
    }

    /// The shards across which the points of a write with this shard key are distributed.
    pub(crate) fn ring(&self, key: Option<&ShardKey>) -> Result<Vec<u32>, ApiError> {
        let Some(key) = key else {
            return match self.is_custom() {
                false => Ok(self.shards.keys().copied().collect()),
                true => Err(ApiError::bad_input("Shard key not specified")),
            };
        };
        match self.of_key(key) {
            shards if shards.is_empty() => {
                Err(ApiError::bad_input(format!("Shard key {key} not found")))
            }
            shards => Ok(shards),
        }
    }

    /// The shards that a read queries. Without a key, shards of a custom-sharded collection whose replicas are all
    /// unreadable are silently skipped. One without any is not (patch `whole-reads`).
    pub(crate) fn read_from(&self, keys: Option<&Selector>) -> Result<Vec<u32>, ApiError> {
        let Some(keys) = keys else {
            let is_active = |replica: (&u64, &ReplicaState)| *replica.1 == ReplicaState::Active;
            let shards = self.shards.iter();
            let readable = shards
                .filter(|(_, of)| !self.is_custom() || of.is_empty() || of.iter().any(is_active));
            return Ok(readable.map(|(id, _)| *id).collect());
        };
        let mut shards = Vec::new();
        for key in keys.keys() {
            match self.of_key(key) {
                none if none.is_empty() => {
                    return Err(ApiError::bad_request(format!("Shard key {key} not found")));
                }
                found => shards.extend(found),
            }
        }
        Ok(shards)
    }

    /// Whether every replica of this shard key's shards is Active.
    pub(crate) fn key_is_active(&self, key: &ShardKey) -> bool {
        let shards = self.of_key(key);
        let replicas = shards.iter().filter_map(|id| self.shards.get(id)).flatten();
        let mut states = replicas.map(|(_, state)| *state);
        states.all(|state| state == ReplicaState::Active)
    }

    /// Creates a shard key's shards. Shard ids start at 1 and continue after the highest existing id, so a new key can
    /// reuse the shard ids of a deleted key.
    pub(super) fn create_key(
        &mut self,
        name: &str,
        (key, state): (&ShardKey, ReplicaState),
        placement: &[Vec<u64>],
        me: u64,
    ) -> Result<Vec<Effect>, ApiError> {
        let refused = |why: &str| Err(ApiError::bad_request(why));
        if !self.is_custom() {
            let why = format!("Shard Key {key} cannot be created with Auto sharding method");
            return refused(&why);
        }
        if !self.of_key(key).is_empty() {
            return refused(&format!("Shard key {key} already exists"));
        }
        if placement.is_empty() {
            return refused(&format!("Shard key {key} placement cannot be empty"));
        }
        let first = self.keys.keys().max().copied().unwrap_or(0) + 1;
        let mut effects = Vec::new();
        for (shard_id, peers) in (first..).zip(placement) {
            let replicas = peers.iter().map(|peer| (*peer, state)).collect();
            self.shards.insert(shard_id, replicas);
            self.keys.insert(shard_id, key.clone());
            if peers.contains(&me) {
                effects.push(Effect::ClearShard {
                    collection: name.into(),
                    shard_id,
                });
            }
        }
        Ok(effects)
    }

    /// Deletes a shard key's shards. A missing key is not an error once the operation is committed. Transfers of these
    /// shards stay listed until their source aborts them.
    pub(super) fn drop_key(
        &mut self,
        name: &str,
        key: &ShardKey,
        me: u64,
    ) -> Result<Vec<Effect>, ApiError> {
        if !self.is_custom() {
            let why = format!("shard key {key} cannot be removed with Auto sharding method");
            return Err(ApiError::bad_request(why));
        }
        let mut effects = Vec::new();
        for shard_id in self.of_key(key) {
            self.keys.remove(&shard_id);
            let replicas = self.shards.remove(&shard_id).unwrap_or_default();
            if replicas.contains_key(&me) {
                effects.push(Effect::DropShard {
                    collection: name.into(),
                    shard_id,
                });
            }
        }
        Ok(effects)
    }
}
