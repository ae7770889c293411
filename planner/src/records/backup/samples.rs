//! The points and searches that are noted of a shard, to compare a restored one with.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::records::backup::ids::Sha256;

/// What was noted of a shard, in the record of its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Samples {
    /// Points that were the same before and after.
    pub points: Vec<Sample>,
    /// Exact searches among exactly these points.
    pub searches: Vec<Search>,
    /// What the two lists hash to: one that has changed since must not speak against a file.
    pub sum: Sha256,
}

/// The id of a point.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SampleId {
    /// A number.
    #[display("{_0}")]
    Number(u64),
    /// A UUID.
    #[display("{_0}")]
    Uuid(String),
}

/// One point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sample {
    /// Its id.
    pub id: SampleId,
    /// What its payload hashes to.
    pub payload: Sha256,
    /// What its vectors hash to.
    pub vectors: Sha256,
}

/// One search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Search {
    /// The name of the vector; empty for the one that has none.
    pub vector: String,
    /// The point whose vector was searched with.
    pub by: SampleId,
    /// What was found, in the order of the ids.
    pub found: Vec<FoundPoint>,
}

/// A point that was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundPoint {
    /// Which.
    pub id: SampleId,
    /// How near.
    pub score: Score,
}

/// A score. JSON has no number that is not equal to itself.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Score(pub f64);

impl Eq for Score {}
