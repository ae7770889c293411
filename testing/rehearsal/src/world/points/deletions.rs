//! A workload that writes batches of points through one task and deletes them by filter through another. The main
//! workload's audit then checks that none of them remain and that no other point was deleted.

use std::sync::Arc;

use anyhow::{Context, Result};
use reqwest::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::workers::Shared;
use crate::ecs::task::Task;
use crate::http::completed;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;

/// First point id; no other workload uses ids this high.
const FIRST: u64 = 1_000_000_000;
/// The number of points in each batch.
const BATCH: u64 = 20;

/// A running workload that writes batches of points and deletes them by filter.
pub(crate) struct Deletions {
    stop: CancellationToken,
    /// Ends with the number of deleted points.
    work: AbortOnDropHandle<u64>,
}

impl Deletions {
    /// Starts the workload on this collection.
    ///
    /// # Errors
    /// When the HTTP client cannot be built.
    pub(crate) fn start(world: &World, collection: &str) -> Result<Self> {
        let shared = Shared::new(world, collection.into()).context("build the HTTP client")?;
        let stop = CancellationToken::new();
        let work = AbortOnDropHandle::new(tokio::spawn(run(shared, stop.clone())));
        Ok(Self { stop, work })
    }

    /// Stops after the current batch is deleted and returns the number of deleted points.
    ///
    /// # Errors
    /// When the final deletions time out.
    pub(crate) async fn end(self) -> Result<u64, Failure> {
        self.stop.cancel();
        let late = |_| Failure::new("points can be deleted", "deleting the last batch timed out");
        let ended = tokio::time::timeout(timing::REST, self.work).await;
        Ok(ended.map_err(late)?.context("delete points")?)
    }
}

async fn run(shared: Shared, stop: CancellationToken) -> u64 {
    let (mut batches, mut retried) = (0, Vec::new());
    while !stop.is_cancelled() {
        if !write_and_delete(&shared, batches).await {
            retried.push(batches);
        }
        batches += 1;
        tokio::time::sleep(timing::LOOK).await;
    }
    // An unanswered write may have been applied after the deletion of its batch.
    for batch in retried {
        let ids = json!({"points": ids(batch)});
        change(&shared, Method::POST, "points/delete", &ids).await;
    }
    batches * BATCH
}

fn ids(batch: u64) -> Vec<u64> {
    let first = FIRST + batch * BATCH;
    (first..first + BATCH).collect()
}

/// Returns whether both requests succeeded at their first attempt.
async fn write_and_delete(shared: &Shared, batch: u64) -> bool {
    let payload = json!({"version": 0, "batch": batch});
    let point = |id: u64| json!({"id": id, "vector": [0.1, 0.5, 0.25, 1.0], "payload": payload});
    let points = json!({"points": Vec::from_iter(ids(batch).into_iter().map(point))});
    let deletion = json!({"filter": {"must": [{"key": "batch", "match": {"value": batch}}]}});
    let written = change(shared, Method::PUT, "points", &points).await;
    let deleted = change(shared, Method::POST, "points/delete", &deletion).await;
    written && deleted
}

/// Returns whether the first attempt succeeded.
async fn change(shared: &Shared, method: Method, route: &str, body: &Value) -> bool {
    let path = &format!(
        "/collections/{}/{route}?wait=true",
        shared.target.collection
    );
    let send = |task: Arc<Task>| {
        let method = method.clone();
        async move { completed(shared.rest.request(&task, method, path, body).await?) }
    };
    shared.until_acknowledged(send).await
}
