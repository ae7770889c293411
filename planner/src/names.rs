//! The names of collections, shards and zones.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A collection.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CollectionName(pub String);

/// An Availability Zone.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(pub String);

/// A shard of a collection. Unique in its collection, with custom shard keys too.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ShardId(pub u32);

/// A shard of the cluster.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[display("{collection}/{}", shard.0)]
pub struct ShardRef {
    /// Its collection.
    pub collection: CollectionName,
    /// Which of its shards.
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
