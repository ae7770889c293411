//! Basic calls for writing, reading and counting points.
//!
//! Upstream: src/actix/api/update_api.rs:32, retrieve_api.rs:132-194, count_api.rs,
//! src/actix/api/read_params.rs, lib/collection/src/operations/types.rs:435-486.

use std::fmt;
use std::num::NonZeroU32;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::lenient;
use crate::request::Request;
use crate::{Client, Error};

/// The JSON fields that a point holds besides its vectors.
pub type Payload = serde_json::Map<String, Value>;

/// A point to write.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Point {
    /// The point's id. An existing point with the same id is replaced.
    pub id: PointId,
    /// The point's single unnamed vector.
    pub vector: Vec<f32>,
    /// The point's payload.
    pub payload: Payload,
}

/// The id of a point.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PointId {
    /// An integer id.
    Num(u64),
    /// A UUID in any of its text formats.
    Uuid(String),
}

/// A point as it was read, without its vector.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Record {
    /// The point's id.
    pub id: PointId,
    /// The point's payload, if it has one.
    #[serde(default)]
    pub payload: Option<Payload>,
}

/// One page of points.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Page {
    /// The points in order of their ids.
    pub points: Vec<Record>,
    /// The first id of the next page; `None` after the last page.
    #[serde(default)]
    pub next_page_offset: Option<PointId>,
}

/// Qdrant's write ordering guarantee, which selects the peer that orders a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrdering {
    /// Any node forwards the write, without ordering (Qdrant's default).
    Weak,
    /// The live replica with the highest peer id orders writes.
    Medium,
    /// The replica with the highest peer id orders writes, even if it is dead.
    Strong,
}

/// How many replicas a read queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Queries a majority, and returns the points that all of them have.
    Majority,
    /// Queries all replicas, and returns the points that a majority has.
    Quorum,
    /// Queries all replicas, and returns the points that all of them have.
    All,
    /// Queries this many replicas.
    Factor(NonZeroU32),
}

/// The result of a write.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct UpdateResult {
    /// The operation's number in one shard's WAL, if Qdrant reports it.
    #[serde(default)]
    pub operation_id: Option<u64>,
    /// Whether the write has been applied.
    pub status: UpdateStatus,
}

/// The progress of a write when Qdrant responded.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Value")]
pub enum UpdateStatus {
    /// Written to the WAL but not applied yet. This is the status without `wait`.
    Acknowledged,
    /// The write has been applied.
    Completed,
    /// Written to the WAL but not applied within the timeout.
    WaitTimeout,
    /// A status that this client does not recognize.
    Unknown(String),
}

impl Client {
    /// Writes `points`. With `wait`, [`UpdateStatus::Completed`] means that every writable replica has applied the
    /// write.
    ///
    /// # Errors
    /// [`Error`]; the write may have happened, on some or all replicas, after a 500 or a timeout.
    pub async fn upsert_points(
        &self,
        collection: &str,
        points: &[Point],
        wait: bool,
        ordering: Option<WriteOrdering>,
    ) -> Result<UpdateResult, Error> {
        let mut request = Request::new(Method::PUT, &["collections", collection, "points"])
            .query("wait", wait)
            .json(&Upsert { points });
        if let Some(ordering) = ordering {
            request = request.query("ordering", ordering);
        }
        self.ask(request).await
    }

    /// Counts the points in a collection. Without `exact`, the result is an estimate.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn count(
        &self,
        collection: &str,
        exact: bool,
        consistency: Option<ReadConsistency>,
    ) -> Result<u64, Error> {
        let request = read(&["collections", collection, "points", "count"], consistency);
        let counted: Counted = self.ask(request.json(&json!({ "exact": exact }))).await?;
        Ok(counted.count)
    }

    /// Counts the distinct points in this node's replica of a shard, without querying other nodes
    /// (src/actix/api/local_shard_api.rs:158). The node collects all point ids to do so.
    ///
    /// # Errors
    /// [`Error`]; 500 if the node holds no replica of the shard.
    pub async fn count_local(&self, collection: &str, shard: u32) -> Result<u64, Error> {
        self.count_copy(collection, shard, true).await
    }

    /// Like [`Client::count_local`], but returns an estimate unless `exact` is set.
    ///
    /// # Errors
    /// As [`Client::count_local`].
    pub async fn count_copy(
        &self,
        collection: &str,
        shard: u32,
        exact: bool,
    ) -> Result<u64, Error> {
        let request = Request::for_shard(Method::POST, collection, shard, &["points", "count"]);
        let counted: Counted = self.ask(request.json(&json!({ "exact": exact }))).await?;
        Ok(counted.count)
    }

    /// Reads the points with these ids; those that do not exist are left out.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn retrieve(
        &self,
        collection: &str,
        ids: &[PointId],
        consistency: Option<ReadConsistency>,
    ) -> Result<Vec<Record>, Error> {
        let body = json!({ "ids": ids, "with_payload": true, "with_vector": false });
        self.ask(read(&["collections", collection, "points"], consistency).json(&body))
            .await
    }

    /// Reads up to `limit` points (at least 1) in order of their ids, from `offset` on.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn scroll(
        &self,
        collection: &str,
        offset: Option<&PointId>,
        limit: NonZeroU32,
        consistency: Option<ReadConsistency>,
    ) -> Result<Page, Error> {
        let body = json!({
            "offset": offset, "limit": limit, "with_payload": true, "with_vector": false,
        });
        let request = read(
            &["collections", collection, "points", "scroll"],
            consistency,
        );
        self.ask(request.json(&body)).await
    }
}

/// Builds a read request with an optional consistency level.
fn read(segments: &[&str], consistency: Option<ReadConsistency>) -> Request {
    let request = Request::new(Method::POST, segments);
    match consistency {
        Some(consistency) => request.query("consistency", consistency),
        None => request,
    }
}

#[derive(Serialize)]
struct Upsert<'a> {
    points: &'a [Point],
}

#[derive(Deserialize)]
pub(crate) struct Counted {
    count: u64,
}

impl From<u64> for PointId {
    fn from(id: u64) -> Self {
        Self::Num(id)
    }
}

impl From<Value> for UpdateStatus {
    fn from(value: Value) -> Self {
        match value.as_str() {
            Some("acknowledged") => Self::Acknowledged,
            Some("completed") => Self::Completed,
            Some("wait_timeout") => Self::WaitTimeout,
            _ => Self::Unknown(lenient::unknown(&value)),
        }
    }
}

impl fmt::Display for WriteOrdering {
    /// Formats the value for Qdrant's query parameter.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Weak => "weak",
            Self::Medium => "medium",
            Self::Strong => "strong",
        })
    }
}

impl fmt::Display for ReadConsistency {
    /// Formats the value for Qdrant's query parameter.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority => f.write_str("majority"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
            Self::Factor(factor) => write!(f, "{factor}"),
        }
    }
}
