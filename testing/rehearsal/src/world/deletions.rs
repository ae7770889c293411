//! A workload that writes batches of points through one task and deletes them by filter through another. The main
//! workload's audit then checks that none of them remain and that no other point was deleted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::World;
use crate::ecs::Ecs;
use crate::ecs::task::Task;
use crate::verdict::Failure;
use crate::{lock, timing};

/// First point id; no other workload uses ids this high.
const FIRST: u64 = 1_000_000_000;
/// The number of points in each batch.
const BATCH: u64 = 20;
/// The timeout of one request.
const LIMIT: Duration = Duration::from_secs(15);

/// A running workload that writes batches of points and deletes them by filter.
pub(crate) struct Deletions {
    shared: Arc<Shared>,
    stop: CancellationToken,
    work: AbortOnDropHandle<()>,
}

struct Shared {
    client: reqwest::Client,
    ecs: Arc<Ecs>,
    path: String,
    batches: AtomicU64,
    /// Batches in which a request was retried. An unanswered write may still be applied after the delete, so these
    /// batches are deleted again at the end.
    repeated: Mutex<Vec<u64>>,
}

impl Deletions {
    /// Starts the workload on this collection.
    ///
    /// # Errors
    /// When the HTTP client cannot be built.
    pub(crate) fn start(world: &World, collection: &str) -> Result<Self> {
        let client = reqwest::Client::builder().timeout(LIMIT).no_proxy();
        let shared = Arc::new(Shared {
            client: client.build().context("build the HTTP client")?,
            ecs: world.ecs.clone(),
            path: format!("/collections/{collection}/points"),
            batches: AtomicU64::new(0),
            repeated: Mutex::default(),
        });
        let stop = CancellationToken::new();
        let (ours, until) = (shared.clone(), stop.clone());
        let work = tokio::spawn(async move {
            while !until.is_cancelled() {
                ours.batch().await;
                tokio::time::sleep(timing::LOOK).await;
            }
        });
        Ok(Self {
            shared,
            stop,
            work: AbortOnDropHandle::new(work),
        })
    }

    /// Stops after the current batch is deleted and returns the number of deleted points.
    ///
    /// # Errors
    /// When the final deletions time out.
    pub(crate) async fn end(self) -> Result<u64, Failure> {
        self.stop.cancel();
        let late = |_| Failure::new("points can be deleted", "deleting the last batch timed out");
        let ended = tokio::time::timeout(timing::REST, self.work).await;
        ended.map_err(late)?.context("delete points")?;
        let again = std::mem::take(&mut *lock(&self.shared.repeated));
        for batch in again {
            let ids = json!({"points": ids(batch)});
            let deleted = self.shared.done("/delete", &ids, batch as usize);
            tokio::time::timeout(timing::REST, deleted)
                .await
                .map_err(late)?;
        }
        Ok(self.shared.batches.load(Ordering::Relaxed) * BATCH)
    }
}

fn ids(batch: u64) -> Vec<u64> {
    let first = FIRST + batch * BATCH;
    (first..first + BATCH).collect()
}

impl Shared {
    async fn batch(&self) {
        let batch = self.batches.load(Ordering::Relaxed);
        let point = |id: u64| json!({"id": id, "vector": [0.1, 0.5, 0.25, 1.0], "payload": {"version": 0, "batch": batch}});
        let points: Vec<Value> = ids(batch).into_iter().map(point).collect();
        let of_batch = json!({"key": "batch", "match": {"value": batch}});
        let deletion = json!({"filter": {"must": [of_batch]}});
        let turn = batch as usize;
        let written = self.done("", &json!({"points": points}), turn).await;
        let deleted = self.done("/delete", &deletion, turn + 1).await;
        if !(written && deleted) {
            lock(&self.repeated).push(batch);
        }
        self.batches.fetch_add(1, Ordering::Relaxed);
    }

    /// Retries a request on successive tasks until it succeeds. Returns whether the first attempt succeeded.
    async fn done(&self, what: &str, body: &Value, turn: usize) -> bool {
        let mut asked = 0;
        loop {
            let tasks = self.ecs.running();
            let usable = tasks.iter().filter(|task| task.stopping().is_none());
            let usable: Vec<&Arc<Task>> = usable.collect();
            let at = (turn + asked).checked_rem(usable.len());
            if let Some(task) = at.and_then(|at| usable.get(at))
                && self.ask(task, what, body).await
            {
                return asked == 0;
            }
            asked += 1;
            tokio::time::sleep(timing::LOOK).await;
        }
    }

    async fn ask(&self, task: &Task, what: &str, body: &Value) -> bool {
        let url = format!("http://{}:6333{}{what}?wait=true", task.address, self.path);
        let request = match what {
            "" => self.client.put(url),
            _ => self.client.post(url),
        };
        let answer = request.header("api-key", &task.api_key).json(body).send();
        let Ok(answer) = answer.await else {
            return false;
        };
        let good = answer.status().is_success();
        let body: Value = answer.json().await.unwrap_or_default();
        let status = body.get("result").and_then(|result| result.get("status"));
        good && status.and_then(Value::as_str) == Some("completed")
    }
}
