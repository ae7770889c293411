//! A stateless HTTP client that talks to any Qdrant directly, bypassing the entrypoint. It fills large collections with
//! generated points, and takes and recovers Qdrant's own snapshots.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use crate::http;
use crate::world::API_KEY;

/// Request timeout, longer than any operation here should take.
const LIMIT: Duration = Duration::from_secs(600);
/// Approximate size in bytes of one bulk upsert request.
const REQUEST: usize = 1 << 20;
/// Number of concurrent bulk upserts.
const AT_ONCE: usize = 4;
/// Point ids per scroll page.
const PAGE: usize = 20_000;

/// The size of each generated point.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Weight {
    pub dimensions: usize,
    /// Payload length in characters; 0 means no payload.
    pub payload: usize,
}

#[derive(Debug, Clone)]
pub(crate) struct Direct {
    client: reqwest::Client,
}

impl Direct {
    pub(crate) fn new() -> Result<Self> {
        let client = http::client(LIMIT).context("build a client")?;
        Ok(Self { client })
    }

    /// Sends the request and returns the `result` field of the response.
    async fn ask(&self, request: reqwest::RequestBuilder) -> Result<Value> {
        Ok(http::result(request, API_KEY).await?)
    }

    /// Sends a GET to `host` and returns the response's `result`.
    pub(crate) async fn get(&self, host: &str, path: &str) -> Result<Value> {
        self.ask(self.client.get(url(host, path))).await
    }

    /// Downloads the file at `path` from `host`.
    pub(crate) async fn download(&self, host: &str, path: &str) -> Result<Vec<u8>> {
        let request = self.client.get(url(host, path)).header("api-key", API_KEY);
        let answer = request.send().await?.error_for_status()?;
        Ok(answer.bytes().await?.into())
    }

    /// Sends a POST to `host` and returns the response's `result`.
    pub(crate) async fn post(&self, host: &str, path: &str, body: &Value) -> Result<Value> {
        self.ask(self.client.post(url(host, path)).json(body)).await
    }

    /// Sends a PUT to `host` and returns the response's `result`.
    pub(crate) async fn put(&self, host: &str, path: &str, body: &Value) -> Result<Value> {
        self.ask(self.client.put(url(host, path)).json(body)).await
    }

    /// Sends a DELETE to `host` and returns the response's `result`.
    pub(crate) async fn delete(&self, host: &str, path: &str) -> Result<Value> {
        self.ask(self.client.delete(url(host, path))).await
    }

    /// Creates a collection with indexing disabled, because indexing would saturate the CPU during the test.
    pub(crate) async fn create(
        &self,
        host: &str,
        name: &str,
        weight: Weight,
        shards: usize,
        copies: usize,
    ) -> Result<()> {
        let body = json!({
            "vectors": {"size": weight.dimensions, "distance": "Dot"},
            "shard_number": shards,
            "replication_factor": copies,
            "write_consistency_factor": copies.min(2),
            "optimizers_config": {"indexing_threshold": 0},
        });
        let path = format!("/collections/{name}?timeout=60");
        self.put(host, &path, &body).await.map(drop)
    }

    pub(crate) async fn change(&self, host: &str, name: &str, body: &Value) -> Result<()> {
        let url = url(host, &format!("/collections/{name}?timeout=60"));
        self.ask(self.client.patch(url).json(body)).await.map(drop)
    }

    /// Makes the optimizer seal full segments, as it does by default, but without building an HNSW graph.
    pub(crate) async fn seal(&self, host: &str, name: &str) -> Result<()> {
        let body =
            json!({"hnsw_config": {"m": 0}, "optimizers_config": {"indexing_threshold": 10_000}});
        self.change(host, name, &body).await
    }

    /// Waits up to [`LIMIT`] for a collection to reach `status`: `green` (idle) or `yellow` (optimizing).
    pub(crate) async fn until_status(&self, host: &str, name: &str, status: &str) -> Result<()> {
        let path = format!("/collections/{name}");
        let reached = async {
            while self
                .get(host, &path)
                .await?
                .get("status")
                .is_none_or(|is| is != status)
            {
                tokio::time::sleep(crate::timing::LOOK).await;
            }
            anyhow::Ok(())
        };
        let reached = tokio::time::timeout(LIMIT, reached).await;
        reached.with_context(|| format!("{name} is not {status}"))?
    }

    /// Upserts the points in batches, round-robin across `hosts`. Stops at the first error.
    pub(crate) async fn fill(
        &self,
        hosts: &[String],
        name: &str,
        ids: Range<u64>,
        weight: Weight,
    ) -> Result<()> {
        let each = weight.dimensions * 6 + weight.payload + 64;
        let batch = (REQUEST / each).max(1) as u64;
        let begins: Vec<u64> = (ids.start..ids.end)
            .step_by(usize::try_from(batch)?)
            .collect();
        let path = format!("/collections/{name}/points?wait=true");
        let sent = begins.into_iter().enumerate().map(|(at, from)| {
            let to = ids.end.min(from + batch);
            let host = hosts.get(at % hosts.len().max(1)).cloned();
            let (this, path) = (self.clone(), path.clone());
            async move {
                let host = host.context("no host to write to")?;
                let request = this.client.put(url(&host, &path));
                let request = request.header("content-type", "application/json");
                let body = points(from..to, weight);
                this.ask(request.body(body)).await.map(drop)
            }
        });
        futures::stream::iter(sent.collect::<Vec<_>>())
            .buffer_unordered(AT_ONCE)
            .try_collect()
            .await
    }

    /// Upserts one point and fails unless Qdrant reports the write as applied.
    pub(crate) async fn write(
        &self,
        host: &str,
        name: &str,
        id: u64,
        weight: Weight,
    ) -> Result<()> {
        self.upsert(host, name, id..id + 1, weight, "wait=true")
            .await
    }

    /// Upserts points in one request and fails unless they were applied. `query` must include `wait=true`.
    pub(crate) async fn upsert(
        &self,
        host: &str,
        name: &str,
        ids: Range<u64>,
        weight: Weight,
        query: &str,
    ) -> Result<()> {
        let path = format!("/collections/{name}/points?{query}");
        let request = self.client.put(url(host, &path));
        let request = request.header("content-type", "application/json");
        let result = self.ask(request.body(points(ids, weight))).await?;
        Ok(http::completed(result)?)
    }

    /// Upserts each point by an operation of its own, so that each is an entry of the log. Does not wait for them.
    pub(crate) async fn upsert_each(
        &self,
        host: &str,
        name: &str,
        ids: Range<u64>,
        weight: Weight,
    ) -> Result<()> {
        let each = |id| format!(r#"{{"upsert":{}}}"#, points(id..id + 1, weight));
        let operations = Vec::from_iter(ids.map(each)).join(",");
        let request = self
            .client
            .post(url(host, &format!("/collections/{name}/points/batch")));
        let request = request.header("content-type", "application/json");
        let body = format!(r#"{{"operations":[{operations}]}}"#);
        self.ask(request.body(body)).await.map(drop)
    }

    /// Scrolls through the collection on `host` and returns all point ids.
    pub(crate) async fn ids(&self, host: &str, name: &str) -> Result<BTreeSet<u64>> {
        let path = format!("/collections/{name}/points/scroll");
        let (mut found, mut offset) = (BTreeSet::new(), Value::Null);
        loop {
            let body = json!({
                "limit": PAGE, "offset": offset, "with_payload": false, "with_vector": false,
            });
            let page = self.post(host, &path, &body).await?;
            let points = page.get("points").and_then(Value::as_array);
            let points =
                points.with_context(|| format!("the scroll response has no points: {page}"))?;
            found.extend(points.iter().filter_map(|point| point.get("id")?.as_u64()));
            offset = page.get("next_page_offset").cloned().unwrap_or_default();
            if offset.is_null() {
                return Ok(found);
            }
        }
    }

    /// The exact point count of this host's local replica of a shard.
    pub(crate) async fn count_copy(&self, host: &str, name: &str, shard: u64) -> Result<u64> {
        let path = format!("/collections/{name}/shards/{shard}/points/count");
        let count = self.post(host, &path, &json!({"exact": true})).await?;
        let number = count.get("count").and_then(Value::as_u64);
        number.with_context(|| format!("the response has no count: {count}"))
    }

    /// The collection's replica placement, as `host` reports it.
    pub(crate) async fn copies(&self, host: &str, name: &str) -> Result<Copies> {
        let path = format!("/collections/{name}/cluster");
        let answer = self.get(host, &path).await?;
        Copies::read(&answer).with_context(|| format!("no replicas in {answer}"))
    }

    /// The shards that have a replica on `host`.
    pub(crate) async fn local_shards(&self, host: &str, name: &str) -> Result<Vec<u64>> {
        let path = format!("/collections/{name}/cluster");
        let answer = self.get(host, &path).await?;
        let rows = answer.get("local_shards").and_then(Value::as_array);
        let rows = rows.with_context(|| format!("no local shards in {answer}"))?;
        let shard = |row: &Value| row.get("shard_id").and_then(Value::as_u64);
        rows.iter()
            .map(shard)
            .collect::<Option<_>>()
            .with_context(|| format!("{answer}"))
    }

    /// Recovers the replica of a shard on `host` from the snapshot at `location`.
    pub(crate) async fn recover(
        &self,
        host: &str,
        name: &str,
        shard: u64,
        location: &str,
        sha256: Option<&str>,
    ) -> Result<()> {
        let path = format!("/collections/{name}/shards/{shard}/snapshots/recover?wait=true");
        let body = json!({
            "location": location, "priority": "no_sync", "checksum": sha256, "api_key": API_KEY,
        });
        self.put(host, &path, &body).await.map(drop)
    }

    /// Takes a collection snapshot, downloads it, and deletes it on the node.
    pub(crate) async fn snapshot(&self, host: &str, name: &str) -> Result<Vec<u8>> {
        let path = format!("/collections/{name}/snapshots");
        let taken = self.post(host, &path, &Value::Null).await?;
        let name = taken.get("name").and_then(Value::as_str);
        let path = format!("{path}/{}", name.context("the snapshot has no name")?);
        let file = self.download(host, &path).await?;
        self.delete(host, &path).await?;
        Ok(file)
    }

    /// Uploads a snapshot of the collection or shard at `path`.
    pub(crate) async fn upload(
        &self,
        host: &str,
        path: &str,
        query: &str,
        file: &[u8],
    ) -> Result<()> {
        let request = self
            .client
            .post(url(host, &format!("{path}/snapshots/upload?{query}")));
        let result = self.ask(with_snapshot(request, "upload", file)).await?;
        anyhow::ensure!(result != json!(false), "the snapshot lacks shards");
        Ok(())
    }

    /// Opens a streamed shard snapshot and returns the response with its body unread.
    pub(crate) async fn stream(
        &self,
        host: &str,
        name: &str,
        shard: u64,
    ) -> Result<reqwest::Response> {
        let path = format!("/collections/{name}/shards/{shard}/snapshot");
        let request = self.client.get(url(host, &path)).header("api-key", API_KEY);
        let answer = request.send().await.context("request a snapshot stream")?;
        answer
            .error_for_status()
            .context("request a snapshot stream")
    }
}

/// Adds the body that `curl --form snapshot=@NAME.snapshot` would send.
pub(crate) fn with_snapshot(
    request: reqwest::RequestBuilder,
    name: &str,
    file: &[u8],
) -> reqwest::RequestBuilder {
    const BOUNDARY: &str = "snapshot-boundary-5f1c0a7e";
    let head = format!(
        "--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"snapshot\"; \
         filename=\"{name}.snapshot\"\r\nContent-Type: application/octet-stream\r\n\r\n"
    );
    let tail = format!("\r\n--{BOUNDARY}--\r\n");
    request
        .header(
            "content-type",
            format!("multipart/form-data; boundary={BOUNDARY}"),
        )
        .body([head.as_bytes(), file, tail.as_bytes()].concat())
}

/// The replica placement of a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Copies {
    /// Shard id, peer id and whether the replica is Active; sorted.
    pub all: Vec<(u64, u64, bool)>,
    /// Whether a shard transfer is in progress.
    pub moving: bool,
}

impl Copies {
    fn read(answer: &Value) -> Option<Self> {
        let me = answer.get("peer_id")?.as_u64()?;
        let mut all = Vec::new();
        for rows in ["local_shards", "remote_shards"] {
            for row in answer.get(rows)?.as_array()? {
                let peer = row.get("peer_id").and_then(Value::as_u64).unwrap_or(me);
                let active = row.get("state")?.as_str()? == "Active";
                all.push((row.get("shard_id")?.as_u64()?, peer, active));
            }
        }
        all.sort_unstable();
        let moving = !answer.get("shard_transfers")?.as_array()?.is_empty();
        Some(Self { all, moving })
    }

    /// Whether there are exactly `wanted` replicas, all Active, and no transfer is running.
    #[must_use]
    pub(crate) fn settled(&self, wanted: usize) -> bool {
        let active = self.all.iter().all(|(.., active)| *active);
        self.all.len() == wanted && active && !self.moving
    }
}

fn url(host: &str, path: &str) -> String {
    format!("http://{host}:6333{path}")
}

/// Builds the upsert body for these points. The contents are pseudo-random, so that compression or deduplication cannot
/// distort a measurement.
fn points(ids: Range<u64>, weight: Weight) -> String {
    let mut text = String::with_capacity(REQUEST + REQUEST / 2);
    text.push_str("{\"points\":[");
    for id in ids.clone() {
        if id > ids.start {
            text.push(',');
        }
        let mut random = Random(id.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        text.push_str(&format!("{{\"id\":{id},\"vector\":["));
        for at in 0..weight.dimensions {
            text.push_str(if at == 0 { "0." } else { ",0." });
            random.digits(&mut text, 3);
        }
        text.push(']');
        if weight.payload > 0 {
            text.push_str(",\"payload\":{\"text\":\"");
            random.digits(&mut text, weight.payload);
            text.push_str("\"}");
        }
        text.push('}');
    }
    text.push_str("]}");
    text
}

struct Random(u64);

impl Random {
    /// Appends random digits to `text`; `left` is the number of digits.
    fn digits(&mut self, text: &mut String, mut left: usize) {
        while left > 0 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            let mut word = self.0 >> 8;
            for _ in 0..left.min(16) {
                text.push(char::from(b'0' + (word % 10) as u8));
                word /= 10;
            }
            left -= left.min(16);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_json_and_differ() {
        let weight = Weight {
            dimensions: 5,
            payload: 40,
        };
        let body: Value = serde_json::from_str(&points(7..10, weight)).unwrap();
        let points = body["points"].as_array().unwrap();
        assert_eq!(points.len(), 3);
        assert_eq!(points[0]["id"], 7);
        assert_eq!(points[0]["vector"].as_array().unwrap().len(), 5);
        assert_eq!(points[0]["payload"]["text"].as_str().unwrap().len(), 40);
        assert_ne!(points[0]["payload"], points[1]["payload"]);
    }

    #[test]
    fn replicas_are_settled_when_all_exist_and_are_active() {
        let answer = json!({
            "peer_id": 4,
            "local_shards": [{"shard_id": 0, "state": "Active"}],
            "remote_shards": [{"shard_id": 0, "peer_id": 2, "state": "Dead"}],
            "shard_transfers": [],
        });
        let copies = Copies::read(&answer).unwrap();
        assert_eq!(copies.all, [(0, 2, false), (0, 4, true)]);
        assert!(!copies.settled(2) && !copies.settled(1));
        assert_eq!(Copies::read(&json!({"peer_id": 4})), None);
    }
}
