//! A REST client that sends point requests as an ordinary application would.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::ledger::Write;
use crate::ecs::task::Task;
use crate::http::{self, RestError, completed};
use crate::verdict::repaired::Wanted;

/// The request timeout, which is longer than a Raft election. A write that times out is retried on another task.
const LIMIT: Duration = Duration::from_secs(10);
/// Points per scroll page.
const PAGE: usize = 1000;
/// Seconds that Qdrant may wait for all peers when it creates a collection.
const CREATE_SECS: u64 = 5;

/// Where points are written and read: a collection, or one of its shard keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    pub collection: String,
    /// The shard key, with custom sharding.
    pub key: Option<String>,
}

impl From<&str> for Target {
    fn from(collection: &str) -> Self {
        Self {
            collection: collection.to_owned(),
            key: None,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.key {
            None => f.write_str(&self.collection),
            Some(key) => write!(f, "{}[{key}]", self.collection),
        }
    }
}

impl Target {
    /// Adds the shard key, if any, to a request body.
    fn body(&self, mut body: Value) -> Value {
        if let (Some(key), Some(fields)) = (&self.key, body.as_object_mut()) {
            fields.insert("shard_key".into(), json!(key));
        }
        body
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Rest {
    client: reqwest::Client,
}

impl Rest {
    pub(crate) fn new() -> reqwest::Result<Self> {
        let client = http::client(LIMIT)?;
        Ok(Self { client })
    }

    /// Creates a collection with the given write consistency factor, or with no replication settings at all.
    ///
    /// # Errors
    /// [`RestError`]; 409 if it already exists.
    pub(crate) async fn create(
        &self,
        task: &Task,
        name: &str,
        asked: Option<Wanted>,
        least: usize,
    ) -> Result<(), RestError> {
        let vectors = json!({"size": 4, "distance": "Dot"});
        let body = match asked {
            None => json!({"vectors": vectors}),
            Some(asked) => json!({
                "vectors": vectors,
                "shard_number": asked.shards,
                "replication_factor": asked.copies,
                "write_consistency_factor": asked.copies.min(least),
            }),
        };
        let path = format!("/collections/{name}?timeout={CREATE_SECS}");
        let request = self.client.put(url(task, &path)).json(&body);
        send(task, request).await.map(drop)
    }

    /// Creates a collection with custom sharding, which has no shards yet.
    ///
    /// # Errors
    /// [`RestError`]; 409 if it already exists.
    pub(crate) async fn create_custom(
        &self,
        task: &Task,
        name: &str,
        copies: usize,
    ) -> Result<(), RestError> {
        let body = json!({
            "vectors": {"size": 4, "distance": "Dot"},
            "sharding_method": "custom",
            "replication_factor": copies,
            "write_consistency_factor": copies.min(2),
        });
        let path = format!("/collections/{name}?timeout={CREATE_SECS}");
        let request = self.client.put(url(task, &path)).json(&body);
        send(task, request).await.map(drop)
    }

    /// Creates a shard key. Without a replica count it inherits the collection's replication factor.
    ///
    /// # Errors
    /// [`RestError`]; 408 if a replica is not Active in time, 400 if the key already exists.
    pub(crate) async fn create_key(
        &self,
        task: &Task,
        target: &Target,
        shards: usize,
        copies: Option<usize>,
    ) -> Result<(), RestError> {
        let mut body = json!({"shard_key": target.key, "shards_number": shards});
        if let (Some(copies), Some(fields)) = (copies, body.as_object_mut()) {
            fields.insert("replication_factor".into(), json!(copies));
        }
        let name = &target.collection;
        let path = format!("/collections/{name}/shards?timeout={CREATE_SECS}");
        let request = self.client.put(url(task, &path)).json(&body);
        send(task, request).await.map(drop)
    }

    /// Writes or deletes points and waits until Qdrant has applied the changes.
    ///
    /// # Errors
    /// [`RestError`]; the write may still have been applied.
    pub(crate) async fn write(
        &self,
        task: &Task,
        target: &Target,
        points: &[Write],
    ) -> Result<(), RestError> {
        let (deletions, points): (Vec<Write>, _) = points.iter().partition(|w| w.deletes());
        if !deletions.is_empty() {
            let ids: Vec<u64> = deletions.iter().map(|write| write.id).collect();
            completed(self.delete(task, target, &ids).await?)?;
        }
        match points.is_empty() {
            true => Ok(()),
            false => completed(self.upsert(task, target, &points).await?),
        }
    }

    /// Deletes points with `wait=true`, and returns the response's `result`.
    pub(super) async fn delete(
        &self,
        task: &Task,
        target: &Target,
        ids: &[u64],
    ) -> Result<Value, RestError> {
        let path = format!("/collections/{}/points/delete?wait=true", target.collection);
        let body = target.body(json!({"points": ids}));
        send(task, self.client.post(url(task, &path)).json(&body)).await
    }

    /// Upserts each of these versions with `wait=true`, and returns the response's `result`.
    pub(super) async fn upsert(
        &self,
        task: &Task,
        target: &Target,
        points: &[Write],
    ) -> Result<Value, RestError> {
        let point = |write: &Write| {
            let part = (write.id % 97) as f32 / 97.0;
            json!({
                "id": write.id,
                "vector": [part, 0.5, 0.25, 1.0],
                "payload": {"version": write.version},
            })
        };
        let points: Vec<Value> = points.iter().map(point).collect();
        let path = format!("/collections/{}/points?wait=true", target.collection);
        let request = self.client.put(url(task, &path));
        let body = target.body(json!({"points": points}));
        send(task, request.json(&body)).await
    }

    /// The versions of those of these points that exist, at read consistency 1.
    ///
    /// # Errors
    /// [`RestError`].
    pub(super) async fn versions(
        &self,
        task: &Task,
        target: &Target,
        ids: &[u64],
    ) -> Result<BTreeMap<u64, u64>, RestError> {
        let path = format!("/collections/{}/points?consistency=1", target.collection);
        let body = target.body(json!({"ids": ids, "with_payload": true, "with_vector": false}));
        let result = send(task, self.client.post(url(task, &path)).json(&body)).await?;
        let found = result.as_array();
        let found = found.ok_or_else(|| RestError::Strange(result.to_string()))?;
        found.iter().map(id_and_version).collect()
    }

    /// Scrolls through all points and returns each point's version by id.
    ///
    /// # Errors
    /// [`RestError`].
    pub(crate) async fn all(
        &self,
        task: &Task,
        target: &Target,
    ) -> Result<BTreeMap<u64, u64>, RestError> {
        let path = format!("/collections/{}/points/scroll", target.collection);
        self.pages(task, &path, target).await
    }

    /// All points in this task's local replica of a shard.
    ///
    /// # Errors
    /// [`RestError`].
    pub(crate) async fn copy(
        &self,
        task: &Task,
        name: &str,
        shard: u32,
    ) -> Result<BTreeMap<u64, u64>, RestError> {
        let path = format!("/collections/{name}/shards/{shard}/points/scroll");
        self.pages(task, &path, &name.into()).await
    }

    async fn pages(
        &self,
        task: &Task,
        path: &str,
        target: &Target,
    ) -> Result<BTreeMap<u64, u64>, RestError> {
        let mut found = BTreeMap::new();
        let mut offset = Value::Null;
        loop {
            let body = json!({
                "limit": PAGE, "offset": offset, "with_payload": true, "with_vector": false,
            });
            let request = self.client.post(url(task, path)).json(&target.body(body));
            let result = send(task, request).await?;
            let points = result.get("points").and_then(Value::as_array);
            for point in points.ok_or_else(|| RestError::Strange(result.to_string()))? {
                let (id, version) = id_and_version(point)?;
                found.insert(id, version);
            }
            offset = result.get("next_page_offset").cloned().unwrap_or_default();
            if offset.is_null() {
                return Ok(found);
            }
        }
    }

    /// Sends any request with a JSON body, and returns the response's `result`.
    ///
    /// # Errors
    /// [`RestError`].
    pub(crate) async fn request(
        &self,
        task: &Task,
        method: reqwest::Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, RestError> {
        let request = self.client.request(method, url(task, path)).json(body);
        send(task, request).await
    }
}

async fn send(task: &Task, request: reqwest::RequestBuilder) -> Result<Value, RestError> {
    http::result(request, &task.api_key).await
}

fn url(task: &Task, path: &str) -> String {
    format!("http://{}:6333{path}", task.address)
}

fn id_and_version(point: &Value) -> Result<(u64, u64), RestError> {
    let number = |value: Option<&Value>| value.and_then(Value::as_u64);
    let version = point
        .get("payload")
        .and_then(|payload| payload.get("version"));
    number(point.get("id"))
        .zip(number(version))
        .ok_or_else(|| RestError::Strange(point.to_string()))
}
