//! The HTTP client of scenarios, write loads and benchmarks. It shares no code with the entrypoint's, so that a bug in
//! that client cannot affect the checks too.

use std::time::Duration;

use anyhow::{Context, bail};
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::ecs::task::Task;
use crate::timing;

/// How long idle connections are pooled: less than Qdrant's five-second `service.http_keep_alive_timeout_sec`, so that
/// Qdrant never closes a connection while a request is in flight.
const KEEP_IDLE: Duration = Duration::from_secs(3);
/// An error of Qdrant can repeat the whole request.
const ERROR_CHARACTERS: usize = 300;

/// Why a request to Qdrant failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestError {
    /// No complete response arrived; the request may still have been applied.
    #[error("no response")]
    Silent(#[from] reqwest::Error),
    /// An error response, with its status and body.
    #[error("{0}: {1}")]
    Refused(u16, String),
    /// An expected field is missing from the response.
    #[error("invalid response: {0}")]
    Strange(String),
}

/// The status of the response, if Qdrant has refused the request.
pub(crate) fn refusal(error: &anyhow::Error) -> Option<u16> {
    match error.downcast_ref()? {
        RestError::Refused(status, _) => Some(*status),
        RestError::Silent(_) | RestError::Strange(_) => None,
    }
}

/// A client whose requests time out after `timeout`.
pub(crate) fn client(timeout: Duration) -> reqwest::Result<Client> {
    Client::builder()
        .timeout(timeout)
        .no_proxy()
        .pool_idle_timeout(KEEP_IDLE)
        .build()
}

/// Sends a request to Qdrant, and returns the response's `result`. That is null if Qdrant has only accepted the request.
pub(crate) async fn result(request: RequestBuilder, api_key: &str) -> Result<Value, RestError> {
    let response = request.header("api-key", api_key).send().await?;
    let status = response.status();
    let text = response.text().await?;
    if !status.is_success() {
        let start = text.chars().take(ERROR_CHARACTERS).collect();
        return Err(RestError::Refused(status.as_u16(), start));
    }
    let Ok(mut body) = serde_json::from_str::<Value>(&text) else {
        return Err(RestError::Strange(text));
    };
    if body.get("status").is_some_and(|it| it == "accepted") {
        return Ok(Value::Null);
    }
    let result = body.get_mut("result").map(Value::take);
    result.ok_or(RestError::Strange(text))
}

/// With `wait=true`, any status but `completed` means that the write was not applied on every replica.
pub(crate) fn completed(result: Value) -> Result<(), RestError> {
    match result.get("status").and_then(Value::as_str) {
        Some("completed") => Ok(()),
        _ => Err(RestError::Strange(result.to_string())),
    }
}

/// Sends a request to a task's control port, and parses the response.
pub(crate) async fn control<T: DeserializeOwned>(
    task: &Task,
    method: Method,
    path: &str,
    body: Option<&impl Serialize>,
) -> anyhow::Result<T> {
    let url = format!("http://{}:6336{path}", task.address);
    let client = client(timing::REST).context("build the HTTP client")?;
    let mut request = client.request(method, url).header("api-key", &task.api_key);
    if let Some(body) = body {
        request = request.json(body);
    }
    let response = request.send().await;
    let response = response.with_context(|| format!("request {path}"))?;
    let status = response.status();
    let text = response.text().await?;
    if !matches!(status, StatusCode::OK | StatusCode::ACCEPTED) {
        bail!("{} returned {status}: {text}", task.name());
    }
    serde_json::from_str(&text).with_context(|| format!("parse {text}"))
}
