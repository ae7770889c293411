//! Sample points and search results, recorded at backup time to verify a restored shard.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::records::backup::ids::Sha256;

/// The samples stored in a shard's result record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationSamples {
    /// Points that were identical before and after the snapshot.
    pub points: Vec<SampledPointFingerprint>,
    /// Exact searches restricted to the sample points.
    pub searches: Vec<SampledSearch>,
    /// A checksum of both lists, so that corrupt samples cannot make a valid snapshot fail verification.
    #[serde(rename = "sum")]
    pub checksum: Sha256,
}

#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SampledPointId {
    #[display("{_0}")]
    Number(u64),
    #[display("{_0}")]
    Uuid(String),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SampledPointFingerprint {
    pub id: SampledPointId,
    #[serde(rename = "payload")]
    pub payload_hash: Sha256,
    #[serde(rename = "vectors")]
    pub vectors_hash: Sha256,
}

/// A sample search and its results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledSearch {
    /// The vector name; empty for the default vector.
    #[serde(rename = "vector")]
    pub vector_name: String,
    /// The point whose vector was the query.
    #[serde(rename = "by")]
    pub query_point: SampledPointId,
    /// The results, sorted by id.
    #[serde(rename = "found")]
    pub hits: Vec<SearchHit>,
}

/// One result of a sample search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchHit {
    pub id: SampledPointId,
    /// The point's similarity to the query.
    pub score: SimilarityScore,
}

/// A search score. It can implement `Eq` because JSON cannot represent NaN.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SimilarityScore(pub f64);

impl Eq for SimilarityScore {}
