//! Sample points and search results, recorded at backup time to verify a restored shard.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::records::backup::ids::Sha256;

/// The samples stored in a shard's result record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Samples {
    /// Points that were identical before and after the snapshot.
    pub points: Vec<Sample>,
    /// Exact searches restricted to the sample points.
    pub searches: Vec<Search>,
    /// A checksum of both lists, so that corrupt samples cannot make a valid snapshot fail verification.
    #[serde(rename = "sum")]
    pub checksum: Sha256,
}

/// The id of a point.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SampleId {
    /// A numeric point id.
    #[display("{_0}")]
    Number(u64),
    /// A point id that is a UUID.
    #[display("{_0}")]
    Uuid(String),
}

/// The fingerprint of one sample point.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sample {
    /// The point's id.
    pub id: SampleId,
    /// The hash of the point's payload.
    pub payload: Sha256,
    /// The hash of the point's vectors.
    pub vectors: Sha256,
}

/// A sample search and its results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Search {
    /// The vector name; empty for the default vector.
    pub vector: String,
    /// The point whose vector was the query.
    pub by: SampleId,
    /// The results, sorted by id.
    pub found: Vec<FoundPoint>,
}

/// One result of a sample search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FoundPoint {
    /// The point's id.
    pub id: SampleId,
    /// The point's similarity to the query.
    pub score: Score,
}

/// A search score. It can implement `Eq` because JSON cannot represent NaN.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Score(pub f64);

impl Eq for Score {}
