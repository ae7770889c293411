//! Calls for verifying a restored shard by sampling: reading full points from a node's local replica, and exact search
//! among given points.
//!
//! Upstream: src/actix/api/local_shard_api.rs (retrieve, scroll), src/actix/api/query_api.rs,
//! lib/api/src/rest/schema.rs (`ScoredPoint`, the only response that includes a point's version).

use std::num::NonZeroU32;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::points::Page;
use crate::request::Request;
use crate::{Client, Error, PointId, ShardKey};

/// A point with its payload and vectors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WholePoint {
    /// The point's id.
    pub id: PointId,
    /// The payload as Qdrant returns it; null if there is none.
    #[serde(default)]
    pub payload: Value,
    /// The vectors as Qdrant returns them: an array for the unnamed vector, otherwise an object keyed by name.
    #[serde(default)]
    pub vector: Value,
}

/// A search result.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Scored {
    /// The point's id.
    pub id: PointId,
    /// The score under the vector's distance metric.
    pub score: f64,
    /// The number of the last operation that changed the point on the responding replica.
    pub version: u64,
}

/// The parameters of an exact search.
#[derive(Debug, Clone, PartialEq)]
pub struct Nearest<'a> {
    /// The query vector.
    pub vector: &'a Value,
    /// The name of the vector to search; `None` for the unnamed vector.
    pub using: Option<&'a str>,
    /// The ids to which the search is restricted.
    pub among: &'a [PointId],
    /// The shard key to which the search is restricted, with custom sharding.
    pub key: Option<&'a ShardKey>,
}

impl Client {
    /// Reads points from this node's replica of a shard, omitting those that do not exist.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection, 500 when the node holds no replica of the shard.
    pub async fn retrieve_local(
        &self,
        collection: &str,
        shard: u32,
        ids: &[PointId],
    ) -> Result<Vec<WholePoint>, Error> {
        let body = json!({"ids": ids, "with_payload": true, "with_vector": true});
        self.ask(Request::for_shard(Method::POST, collection, shard, &["points"]).json(&body))
            .await
    }

    /// Returns up to `limit` point ids from this node's replica of a shard, in order, starting at `offset`.
    ///
    /// # Errors
    /// As [`Client::retrieve_local`].
    pub async fn ids_local(
        &self,
        collection: &str,
        shard: u32,
        offset: Option<&PointId>,
        limit: NonZeroU32,
    ) -> Result<Vec<PointId>, Error> {
        let body = json!({
            "offset": offset, "limit": limit, "with_payload": false, "with_vector": false,
        });
        let page: Page = self
            .ask(
                Request::for_shard(Method::POST, collection, shard, &["points", "scroll"])
                    .json(&body),
            )
            .await?;
        Ok(page.points.into_iter().map(|point| point.id).collect())
    }

    /// Runs an exact search, bypassing the index, among the given points. The node prefers its local replica.
    ///
    /// # Errors
    /// [`Error`]; 400 for a vector that the collection does not have, or where strict mode forbids it.
    pub async fn nearest(
        &self,
        collection: &str,
        what: &Nearest<'_>,
    ) -> Result<Vec<Scored>, Error> {
        let Nearest {
            vector,
            using,
            among,
            key,
        } = what;
        let mut body = json!({
            "query": vector,
            "filter": {"must": [{"has_id": among}]},
            "params": {"exact": true},
            "limit": among.len().max(1),
            "with_payload": false,
            "with_vector": false,
        });
        if let Some(fields) = body.as_object_mut() {
            if let Some(using) = using {
                fields.insert("using".into(), json!(using));
            }
            if let Some(key) = key {
                fields.insert("shard_key".into(), json!(key));
            }
        }
        let segments = ["collections", collection, "points", "query"];
        let found: Queried = self
            .ask(Request::new(Method::POST, &segments).json(&body))
            .await?;
        Ok(found.points)
    }
}

#[derive(Deserialize)]
struct Queried {
    points: Vec<Scored>,
}
