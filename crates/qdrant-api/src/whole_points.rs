//! Reads and writes points with all their vectors as a client does, on all replicas of a collection.

use http::Method;
use serde_json::{Map, Value, json};

use crate::request::Request;
use crate::{Client, Error, Page, PointId, ShardKey, UpdateResult, WholePoint, WriteOrdering};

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
        self.ask(write(collection, &upsert(key, points))).await
    }

    /// Like [`Client::upsert_whole_points`], but a point that exists stays as it is.
    ///
    /// # Errors
    /// As [`Client::upsert_points`].
    pub async fn insert_whole_points(
        &self,
        collection: &str,
        key: Option<&ShardKey>,
        points: &[&WholePoint],
    ) -> Result<UpdateResult, Error> {
        let mut body = upsert(key, points);
        body.insert("update_mode".to_owned(), "insert_only".into());
        self.ask(write(collection, &body)).await
    }

    /// Reads up to `limit` ids in their order, from `offset` on. The points of the page have no payload.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn scroll_ids(
        &self,
        collection: &str,
        key: Option<&ShardKey>,
        offset: Option<&PointId>,
        limit: usize,
    ) -> Result<Page, Error> {
        let body =
            json!({"offset": offset, "limit": limit, "with_payload": false, "shard_key": key});
        let path = ["collections", collection, "points", "scroll"];
        self.ask(Request::new(Method::POST, &path).json(&body))
            .await
    }

    /// Returns those of the ids that a point has. It scrolls, because a read rate limit counts each id of a retrieval.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn existing_ids(
        &self,
        collection: &str,
        key: Option<&ShardKey>,
        ids: &[PointId],
    ) -> Result<Vec<PointId>, Error> {
        let body = json!({
            "filter": {"must": [{"has_id": ids}]},
            "limit": ids.len().max(1),
            "with_payload": false,
            "shard_key": key,
        });
        let path = ["collections", collection, "points", "scroll"];
        let found: Page = self
            .ask(Request::new(Method::POST, &path).json(&body))
            .await?;
        Ok(found.points.into_iter().map(|it| it.id).collect())
    }
}

fn upsert(key: Option<&ShardKey>, points: &[&WholePoint]) -> Map<String, Value> {
    let no_vectors = json!({});
    let points = points.iter().map(|point| {
        let vector = Some(&point.vector).filter(|vector| **vector != Value::Null);
        json!({"id": point.id, "payload": point.payload, "vector": vector.unwrap_or(&no_vectors)})
    });
    Map::from_iter([
        ("points".to_owned(), points.collect()),
        ("shard_key".to_owned(), json!(key)),
    ])
}

fn write(collection: &str, body: &Map<String, Value>) -> Request {
    Request::new(Method::PUT, &["collections", collection, "points"])
        .query("wait", true)
        .query("ordering", WriteOrdering::Medium)
        .json(body)
}
