//! Reads and writes points with all their vectors as a client does, on all replicas of a collection.

use http::Method;
use serde_json::{Value, json};

use crate::request::Request;
use crate::{Client, Error, PointId, ShardKey, UpdateResult, WholePoint, WriteOrdering};

impl Client {
    /// Reads the points with these ids, omitting those that do not exist. `key` is for custom sharding.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn whole_points(
        &self,
        collection: &str,
        key: Option<&ShardKey>,
        ids: &[PointId],
    ) -> Result<Vec<WholePoint>, Error> {
        let body = json!({"ids": ids, "with_payload": true, "with_vector": true, "shard_key": key});
        let request = Request::new(Method::POST, &["collections", collection, "points"]);
        self.ask(request.json(&body).for_points(ids.len())).await
    }

    /// Upserts points in the same order on all replicas, and waits for the result. `key` is for custom sharding.
    ///
    /// # Errors
    /// As [`Client::upsert_points`].
    pub async fn upsert_whole_points(
        &self,
        collection: &str,
        key: Option<&ShardKey>,
        points: &[&WholePoint],
    ) -> Result<UpdateResult, Error> {
        let no_vectors = json!({});
        let points = points.iter().map(|point| {
            let vector = Some(&point.vector).filter(|vector| **vector != Value::Null);
            json!({"id": point.id, "payload": point.payload, "vector": vector.unwrap_or(&no_vectors)})
        });
        let body = json!({"points": points.collect::<Vec<_>>(), "shard_key": key});
        let request = Request::new(Method::PUT, &["collections", collection, "points"])
            .query("wait", true)
            .query("ordering", WriteOrdering::Medium);
        self.ask(request.json(&body)).await
    }
}
