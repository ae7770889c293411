//! The names of collections, shards and zones.

use derive_more::Display;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CollectionName(pub String);

/// An Availability Zone.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(pub String);

/// A shard's id. It is unique within its collection, even with custom shard keys.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ShardId(pub u32);

/// Identifies a shard across all collections.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[display("{collection}/{}", shard.0)]
pub struct ShardRef {
    pub collection: CollectionName,
    /// The shard's id within the collection.
    pub shard: ShardId,
}

impl From<&str> for CollectionName {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<&str> for Zone {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}
