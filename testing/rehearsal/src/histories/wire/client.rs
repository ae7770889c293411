//! HTTP requests to Qdrant, and the nodes that a client sends them to.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rand::seq::SliceRandom;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::Value;

use super::grpc::Grpc;
use super::rest;
use crate::ecs::task::Task;
use crate::histories::model::point::Id;
use crate::world::World;

/// In a healthy cluster, a node that takes longer than this to respond counts as hung.
pub(crate) const HANG: Duration = Duration::from_secs(10);

/// A request failure. After `Timeout` or `Failed`, the request may still take effect.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}: timeout")]
    Timeout(String),
    #[error("{0}: {1}")]
    Failed(String, String),
    /// A status that blames the request, such as 400 or `NOT_FOUND`.
    #[error("{0}: {1}")]
    Refused(String, String),
    /// No connection was made, so the request was not sent.
    #[error("{0}: cannot connect")]
    NotSent(String),
}

impl Error {
    pub(super) fn of_transport(what: &str, error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::Timeout(what.into());
        }
        if error.is_connect() {
            return Self::NotSent(what.into());
        }
        let cause = anyhow::Error::from(error).root_cause().to_string();
        Self::Failed(what.into(), cause)
    }

    /// The point that is named, if the status is 404, or `NOT_FOUND` in gRPC.
    pub(crate) fn missing_point(&self) -> Option<Id> {
        match self {
            Self::Refused(_, why) if why.starts_with("404 ") || why.starts_with("status 5 ") => {
                let (id, _) = why.split_once("No point with id ")?.1.split_once(' ')?;
                id.parse().ok().or_else(|| rest::parse_uuid(id))
            }
            _ => None,
        }
    }
}

pub(crate) struct Client {
    http: reqwest::Client,
    pub(super) grpc: Grpc,
}

impl Client {
    pub(crate) fn new() -> anyhow::Result<Self> {
        Ok(Self {
            http: crate::http::client(HANG).context("build a client")?,
            grpc: Grpc::new()?,
        })
    }

    pub(crate) fn request(&self, task: &Task, method: Method, path: &str) -> RequestBuilder {
        let url = format!("http://{}:6333{path}", task.address);
        let request = self.http.request(method, url);
        request.header("api-key", &task.api_key)
    }

    pub(crate) async fn get(&self, task: &Task, path: &str) -> Result<Value, Error> {
        result(self.request(task, Method::GET, path)).await
    }

    pub(crate) async fn post(&self, task: &Task, path: &str, body: &Value) -> Result<Value, Error> {
        result(self.request(task, Method::POST, path).json(body)).await
    }
}

/// Sends a request and returns the `result` field of the response, or null if Qdrant only accepted the request.
pub(crate) async fn result(request: RequestBuilder) -> Result<Value, Error> {
    let mut answer: Value = serde_json::from_slice(&body(request).await?)
        .map_err(|error| Error::Failed("invalid JSON".into(), error.to_string()))?;
    Ok(answer
        .get_mut("result")
        .map(Value::take)
        .unwrap_or_default())
}

/// Sends a request and returns the body of a successful response.
pub(crate) async fn body(request: RequestBuilder) -> Result<Vec<u8>, Error> {
    let (http, request) = request.build_split();
    let request =
        request.map_err(|error| Error::Failed("invalid request".into(), error.to_string()))?;
    let what = format!("{} {}", request.method(), request.url());
    let failed = |error| Error::of_transport(&what, error);
    let answer = http.execute(request).await.map_err(failed)?;
    let status = answer.status();
    let bytes = answer.bytes().await.map_err(failed)?;
    if !status.is_success() {
        let text: String = String::from_utf8_lossy(&bytes).chars().take(400).collect();
        let why = format!("{} {text}", status.as_u16());
        return Err(
            match status.is_client_error() && status != StatusCode::REQUEST_TIMEOUT {
                true => Error::Refused(what, why),
                false => Error::Failed(what, why),
            },
        );
    }
    Ok(bytes.into())
}

/// Returns the nodes that a load balancer would use, oldest first. Frozen and partitioned nodes are still included.
pub(crate) fn serving(world: &World) -> Vec<Arc<Task>> {
    let sample = world.observer.latest();
    let listed = sample.running().filter(|view| view.ready() || view.paused);
    let tasks = listed.filter_map(|view| world.ecs.task(&view.id));
    tasks.filter(|task| task.stopping().is_none()).collect()
}

/// Like [`serving`], but shuffled.
pub(crate) fn nodes(world: &World) -> Vec<Arc<Task>> {
    let mut tasks = serving(world);
    tasks.shuffle(&mut rand::rng());
    tasks
}
