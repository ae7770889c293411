//! HTTP requests to Qdrant, and the nodes that a client sends them to.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rand::seq::SliceRandom;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;

use crate::ecs::task::Task;
use crate::world::World;

/// In a healthy cluster, a node that takes longer than this to respond counts as hung.
pub(super) const HANG: Duration = Duration::from_secs(10);
/// How long an idle connection is kept. Qdrant closes it after five seconds, even if a request is in flight.
const KEEP_IDLE: Duration = Duration::from_secs(3);

/// A request failure. The request may still have taken effect.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Error {
    #[error("{0}: timeout")]
    Timeout(String),
    #[error("{0}: {1}")]
    Failed(String, String),
}

pub(super) struct Client {
    http: reqwest::Client,
}

impl Client {
    pub(super) fn new() -> anyhow::Result<Self> {
        let http = reqwest::Client::builder().no_proxy().timeout(HANG);
        let http = http.pool_idle_timeout(KEEP_IDLE).build();
        Ok(Self {
            http: http.context("build a client")?,
        })
    }

    pub(super) fn request(&self, task: &Task, method: Method, path: &str) -> RequestBuilder {
        let url = format!("http://{}:6333{path}", task.address);
        let request = self.http.request(method, url);
        request.header("api-key", &task.api_key)
    }

    pub(super) async fn get(&self, task: &Task, path: &str) -> Result<Value, Error> {
        result(self.request(task, Method::GET, path)).await
    }

    pub(super) async fn post(&self, task: &Task, path: &str, body: &Value) -> Result<Value, Error> {
        result(self.request(task, Method::POST, path).json(body)).await
    }
}

/// Sends a request and returns the `result` field of the response, or null if Qdrant only accepted the request.
pub(super) async fn result(request: RequestBuilder) -> Result<Value, Error> {
    let mut answer: Value = serde_json::from_slice(&body(request).await?)
        .map_err(|error| Error::Failed("invalid JSON".into(), error.to_string()))?;
    Ok(answer
        .get_mut("result")
        .map(Value::take)
        .unwrap_or_default())
}

/// Sends a request and returns the body of a successful response.
pub(super) async fn body(request: RequestBuilder) -> Result<Vec<u8>, Error> {
    let (http, request) = request.build_split();
    let request =
        request.map_err(|error| Error::Failed("invalid request".into(), error.to_string()))?;
    let what = format!("{} {}", request.method(), request.url());
    let failed = |error: reqwest::Error| match error.is_timeout() {
        true => Error::Timeout(what.clone()),
        false => {
            let cause = anyhow::Error::from(error).root_cause().to_string();
            Error::Failed(what.clone(), cause)
        }
    };
    let answer = http.execute(request).await.map_err(failed)?;
    let status = answer.status();
    let bytes = answer.bytes().await.map_err(failed)?;
    if !status.is_success() {
        let text: String = String::from_utf8_lossy(&bytes).chars().take(400).collect();
        return Err(Error::Failed(what, format!("{} {text}", status.as_u16())));
    }
    Ok(bytes.into())
}

/// Returns the nodes that a load balancer would use, shuffled. Frozen and partitioned nodes are still included.
pub(super) fn nodes(world: &World) -> Vec<Arc<Task>> {
    let sample = world.observer.latest();
    let listed = sample.running().filter(|view| view.ready() || view.paused);
    let tasks = listed.filter_map(|view| world.ecs.task(&view.id));
    let mut tasks: Vec<_> = tasks.filter(|task| task.stopping().is_none()).collect();
    tasks.shuffle(&mut rand::rng());
    tasks
}
