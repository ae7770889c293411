//! Plays Qdrant's part in an upload, over a collection with two shards, and checks that collection afterwards.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::Router;
use axum::extract::Path;
use axum::http::{Method, Request};
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use standin::in_process::call;

use super::case::Case;
use super::cluster::{Cluster, until};
use super::network::{CONTROL, Network, Sender};
use crate::qdrant::UPLOADS_ROUTE;
use crate::qdrant::standins::address;

pub(super) const HALVES: &str = "halves";
/// The new collections of uploads whose client does not wait.
pub(super) const MIGRATED: [&str; 2] = ["first", "last"];
/// The note of a client's change of the settings, and the field that it sets.
pub(super) const CHANGED: &str = "changed_by_a_client";
pub(super) const OVERWRITTEN: &str = "a client has overwritten the uploaded points";
/// When the dashboard's load balancer gives up. A restore takes longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The follower that faults hang and kill.
const RECEIVER: u8 = 3;
const POINTS: u64 = 6;

/// Qdrant's route for the shards of a snapshot that it is handing over.
pub(super) fn routes(network: &Arc<Network>) -> Router {
    let network = Arc::clone(network);
    let shard = async move |Path(shard): Path<(String, u32)>| {
        let (points, stream) = network.uploaded.lock().unwrap()[&shard].clone();
        ([("x-points", points.to_string())], stream)
    };
    Router::new().route("/uploaded-snapshots/{id}/shards/{shard}", get(shard))
}

impl Case<'_> {
    /// Returns the receipt if the file is accepted.
    async fn offer(&self, cluster: &Cluster, task: u8, file: &Value) -> Result<Option<Value>> {
        let answer = cluster.tell(task, json!({"file": file})).await?;
        let Some((200, receipt)) = answer else {
            return Ok(None);
        };
        let name = file["collection"].as_str().unwrap().to_owned();
        self.told.lock().unwrap().uploads.insert(name);
        Ok(Some(receipt))
    }

    /// Returns the status of the outcome, if there is one.
    async fn hear(
        &self,
        cluster: &Cluster,
        task: u8,
        receipt: Value,
        is_browser: bool,
    ) -> Result<Option<u16>> {
        let question = json!({"outcome": {"receipt": receipt, "is_browser": is_browser}});
        let code = cluster.tell(task, question).await?.map(|(code, _)| code);
        self.told.lock().unwrap().outcome = code;
        Ok(code)
    }

    pub(super) async fn upload(&self, cluster: &Cluster, file: &Value) -> Result<()> {
        if let Some(receipt) = self.offer(cluster, RECEIVER, file).await? {
            self.hear(cluster, RECEIVER, receipt, false).await?;
        }
        Ok(())
    }

    /// Two uploads that do not wait, and between them one from the dashboard. That repeats a request three times after any
    /// error, and its balancer takes the tasks in turn.
    pub(super) async fn upload_several(&self, cluster: &Cluster, file: &Value) -> Result<()> {
        let [first, last] = MIGRATED.map(|name| {
            let mut file = file.clone();
            (file["collection"], file["waits"]) = (name.into(), false.into());
            file
        });
        self.offer(cluster, RECEIVER, &first).await?;
        let mut last = Some(last);
        for task in [RECEIVER, 2, RECEIVER, 2] {
            let receipt = self.offer(cluster, task, file).await?;
            if let Some(last) = last.take() {
                self.offer(cluster, 2, &last).await?;
            }
            let Some(receipt) = receipt else { continue };
            // Qdrant stops asking when its client leaves, but a request on this network would go on.
            let has_ended = || {
                let records = Cluster::operations(&cluster.tasks[usize::from(task - 1)]);
                records
                    .iter()
                    .any(|it| it.id.0 == receipt["queued"]["token"])
            };
            let end = until("the end of the upload", IDLE_TIMEOUT / 10, has_ended);
            if tokio::time::timeout(IDLE_TIMEOUT, end).await.is_ok()
                && self.hear(cluster, task, receipt, true).await? == Some(200)
            {
                break;
            }
        }
        Ok(())
    }
}

impl Cluster {
    async fn write_halves(&self, name: &str, version: &str) -> Result<Value> {
        let point = |id| json!({"id": id, "vector": [1.0], "payload": {"version": version}});
        let body = json!({"points": Vec::from_iter((0..POINTS).map(point))});
        self.qdrant(
            2,
            Method::PUT,
            &format!("/collections/{name}/points?wait=true"),
            body,
        )
        .await
    }

    async fn payloads(&self, task: u8, name: &str, shard: u32) -> Result<Vec<Value>> {
        let points = self.points_of(task, name, shard).await?;
        Ok(points
            .iter()
            .map(|it| it["payload"]["version"].clone())
            .collect())
    }

    /// Leaves the snapshot of a shard with every task, as a part of the upload `id`.
    pub(super) async fn keep_for_upload(&self, id: &str, name: &str, shard: u32) -> Result<()> {
        let request = Request::get(format!("/collections/{name}/shards/{shard}/snapshot"));
        let stream = call(
            self.tasks[0].qdrant.rest.clone(),
            request.body(Bytes::new())?,
        );
        let stream = stream.await.into_body();
        let points = self.points_of(1, name, shard).await?.len();
        let mut uploaded = self.network.uploaded.lock().unwrap();
        uploaded.insert((id.to_owned(), shard), (points, stream));
        Ok(())
    }

    async fn create_halves(&self) -> Result<Value> {
        let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 2, "replication_factor": 3});
        self.qdrant(1, Method::PUT, &format!("/collections/{HALVES}"), config)
            .await
    }

    /// Whether no restore has closed the name yet.
    fn is_before_closing(&self) -> bool {
        Self::job(&self.tasks[0]).is_none_or(|job| job.closed.is_empty() && !job.has_ended())
    }

    pub(super) async fn change_a_setting(&self) {
        if self.is_before_closing() {
            let path = format!("/collections/{HALVES}");
            let change = json!({"metadata": {CHANGED: true}});
            self.qdrant(1, Method::PATCH, &path, change).await.unwrap();
            self.network.script.note(CHANGED.to_owned());
        }
    }

    /// The name may close between the two requests, and then refuses the second.
    pub(super) async fn recreate_halves(&self) {
        if self.is_before_closing() {
            let path = format!("/collections/{HALVES}");
            self.qdrant(1, Method::DELETE, &path, Value::Null)
                .await
                .unwrap();
            let created = self.create_halves().await;
            self.network
                .script
                .note(format!("the collection is created again: {created:?}"));
        }
    }

    pub(super) async fn write_after_the_upload(&self) {
        if Self::job(&self.tasks[0]).is_some_and(|job| job.has_ended()) {
            self.write_halves(HALVES, "later").await.unwrap();
            self.network.script.note(OVERWRITTEN.to_owned());
        }
    }

    /// Creates the collection, leaves a snapshot of `shards` with every task, and then overwrites every point. Returns what
    /// Qdrant would tell its entrypoint.
    pub(super) async fn prepare_upload(&self, shards: &[u32]) -> Result<Value> {
        let path = format!("/collections/{HALVES}");
        self.create_halves().await?;
        self.write_halves(HALVES, "uploaded").await?;
        for shard in shards {
            self.keep_for_upload("a1", HALVES, *shard).await?;
        }
        let mut file = json!({
            "id": "a1", "collection": HALVES, "fingerprint": "f", "shards": shards, "waits": true, "age_ms": 0,
            "caller": {"address": "192.0.2.1:1", "headers": []},
        });
        if shards.len() > 1 {
            let info = self.qdrant(1, Method::GET, &path, Value::Null).await?;
            file["settings"] = json!({"config": info["config"], "indexes": {}, "shard_keys": {}});
        }
        self.write_halves(HALVES, "live").await?;
        Ok(file)
    }

    /// Tells a task what its Qdrant would. Returns the status and the body, or `None` if the task is killed first.
    pub(super) async fn tell(&self, task: u8, message: Value) -> Result<Option<(u16, Value)>> {
        let request = Request::post(format!("http://{}:{CONTROL}{UPLOADS_ROUTE}", address(task)));
        let request = request
            .header("content-type", "application/json")
            .body(message.to_string().into())?;
        let wire = self.network.wire(Sender::Client);
        let is_dead = || self.network.dead_for(task).is_some();
        let answer = tokio::select! {
            biased;
            answer = wire.send(request, self.longest_wait()) => answer?,
            dead = self.until("the upload's answer", is_dead) => return dead.map(|()| None),
        };
        let (code, body) = (answer.code(), answer.whole(usize::MAX).await?.unwrap());
        let text = String::from_utf8_lossy(&body);
        self.network
            .script
            .note(format!("an upload gets {code} {}", text.trim()));
        Ok(Some((
            code,
            serde_json::from_str(&text).unwrap_or_default(),
        )))
    }

    /// The shards that serve the uploaded data. Fails unless all others serve the live data, whole and open.
    pub(super) async fn uploaded_shards(&self, name: &str) -> Result<Vec<u32>> {
        let (mut uploaded, mut points) = (Vec::new(), 0);
        for shard in 0..2 {
            let own = self.payloads(2, name, shard).await?;
            for task in self.living() {
                ensure!(
                    self.payloads(task.number, name, shard).await? == own,
                    "the replicas of shard {shard} differ"
                );
            }
            ensure!(
                !own.is_empty() && own.iter().all(|it| *it == own[0]),
                "shard {shard} serves {own:?}"
            );
            uploaded.extend((own[0] == "uploaded").then_some(shard));
            points += own.len() as u64;
        }
        ensure!(points == POINTS, "{name} has {points} points");
        self.write_halves(name, "checked").await.map(|_| uploaded)
    }
}
