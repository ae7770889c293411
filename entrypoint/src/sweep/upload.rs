//! Plays Qdrant's part in an upload, over a collection with two shards, and checks that collection afterwards.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::http::{Method, Request};
use bytes::Bytes;
use serde_json::{Value, json};

use super::cluster::{Cluster, until};
use super::network::{CONTROL, Sender};
use crate::qdrant::UPLOADS_ROUTE;
use crate::qdrant::standins::{REST, address};

pub(super) const HALVES: &str = "halves";
/// The follower that faults hang and kill.
const RECEIVER: u8 = 3;
const FOLDER: &str = "upload-a1";
const POINTS: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(400);

impl Cluster {
    async fn write_halves(&self, version: &str) -> Result<Value> {
        let point = |id| json!({"id": id, "vector": [1.0], "payload": {"version": version}});
        let body = json!({"points": Vec::from_iter((0..POINTS).map(point))});
        self.qdrant(
            2,
            Method::PUT,
            &format!("/collections/{HALVES}/points?wait=true"),
            body,
        )
        .await
    }

    async fn payloads(&self, task: u8, shard: u32) -> Result<Vec<Value>> {
        let points = self.points_of(task, HALVES, shard).await?;
        Ok(points
            .iter()
            .map(|it| it["payload"]["version"].clone())
            .collect())
    }

    /// Creates the collection, leaves a snapshot of `shards` with the receiver, and then overwrites every point. Returns
    /// what Qdrant would tell its entrypoint.
    pub(super) async fn prepare_upload(&self, shards: &[u32]) -> Result<Value> {
        let path = format!("/collections/{HALVES}");
        let config = json!({"vectors": {"size": 1, "distance": "Dot"}, "shard_number": 2, "replication_factor": 3});
        self.qdrant(1, Method::PUT, &path, config).await?;
        self.write_halves("uploaded").await?;
        let folder = self.tasks[usize::from(RECEIVER - 1)]
            .storage
            .join("tmp")
            .join(FOLDER);
        fs::create_dir_all(&folder)?;
        let mut file = json!({"collection": HALVES, "folder": FOLDER});
        for shard in shards {
            let url = format!("http://{}:{REST}{path}/shards/{shard}/snapshot", address(1));
            let wire = self.network.wire(Sender::Client);
            let answer = wire
                .send(Request::get(url).body(Bytes::new())?, TIMEOUT)
                .await?;
            fs::write(
                folder.join(format!("{shard}.tar")),
                answer.whole(usize::MAX).await?.unwrap(),
            )?;
            file["points"][shard.to_string()] = self.payloads(1, *shard).await?.len().into();
        }
        if shards.len() > 1 {
            let info = self.qdrant(1, Method::GET, &path, Value::Null).await?;
            file["settings"] = json!({"config": info["config"], "indexes": {}, "shard_keys": {}});
        }
        self.write_halves("live").await?;
        Ok(json!({"file": file}))
    }

    /// Returns the status of the answer, or `None` if the receiver is killed first.
    pub(super) async fn upload(&self, body: Value) -> Result<Option<u16>> {
        let request = Request::post(format!(
            "http://{}:{CONTROL}{UPLOADS_ROUTE}",
            address(RECEIVER)
        ));
        let request = request
            .header("content-type", "application/json")
            .body(body.to_string().into())?;
        let wire = self.network.wire(Sender::Client);
        let is_dead = || self.network.dead_for(RECEIVER).is_some();
        let answer = tokio::select! {
            biased;
            answer = wire.send(request, TIMEOUT) => answer?,
            dead = until("the upload's answer", Duration::from_secs(1), is_dead) => return dead.map(|()| None),
        };
        let (code, text) = (answer.code(), answer.whole(usize::MAX).await?.unwrap());
        self.network.script.note(format!(
            "the upload gets {code} {}",
            String::from_utf8_lossy(&text).trim()
        ));
        Ok(Some(code))
    }

    /// The shards that serve the uploaded data. Fails unless all others serve the live data, whole and open.
    pub(super) async fn uploaded_shards(&self) -> Result<Vec<u32>> {
        let (mut uploaded, mut points) = (Vec::new(), 0);
        for shard in 0..2 {
            let own = self.payloads(2, shard).await?;
            for task in self.living() {
                ensure!(
                    self.payloads(task.number, shard).await? == own,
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
        ensure!(points == POINTS, "{HALVES} has {points} points");
        self.write_halves("checked").await.map(|_| uploaded)
    }
}
