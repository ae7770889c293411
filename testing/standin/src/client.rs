//! Calls to another stand-in's p2p port: JSON over HTTP/1.1 with the api key.

use std::time::Duration;

use anyhow::Context;
use axum::body::Bytes;
use axum::http::{Request, StatusCode, request};
use qdrant_api::wire::{Broken, Connections, Wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::ApiError;
use super::node::Node;
use super::settings::Settings;

/// Why a call to another peer failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The connection to the peer could not be established.
    #[error("Failed to create timeout channel: {uri}")]
    Connect { uri: String },
    /// The response was missing or could not be parsed.
    #[error("no answer from {uri}: {why:#}")]
    Answer { uri: String, why: anyhow::Error },
    /// The peer returned an error.
    #[error("status: {0}")]
    Refused(ApiError),
}

impl CallError {
    /// Converts this into the error to return to the client. A write fence rejection is passed through unchanged.
    pub(crate) fn into_api(self) -> ApiError {
        match self {
            Self::Refused(why) if why.is_behind() => why,
            other => ApiError::service(other),
        }
    }
}

/// Builds the HTTP client for calls to peers, with the given connection timeout.
pub(crate) type Dial<'a> = &'a (dyn Fn(Duration) -> anyhow::Result<Wire> + Sync);

/// A [`Dial`] for the real network.
pub(crate) fn over_sockets(connect: Duration) -> anyhow::Result<Wire> {
    let options = Connections {
        connect,
        idle: Duration::from_secs(90),
        spare: usize::MAX,
        http2: false,
    };
    Ok(Wire::new(options, None)?)
}

/// Sends a request and reads the whole response.
pub(crate) async fn exchange(
    client: &Wire,
    (mut request, body): (request::Builder, Vec<u8>),
    key: Option<&String>,
    timeout: Duration,
) -> anyhow::Result<(StatusCode, Vec<u8>)> {
    if let Some(key) = key {
        request = request.header("api-key", key);
    }
    let answer = client
        .send(request.body(Bytes::from(body))?, timeout)
        .await?;
    let status = StatusCode::from_u16(answer.code())?;
    let body = answer.whole(usize::MAX).await?;
    Ok((status, body.context("the response is too large")?))
}

/// Calls a peer, using this node's HTTP client and API key.
pub(crate) async fn post<T: Serialize + ?Sized, R: DeserializeOwned>(
    node: &Node,
    uri: &str,
    path: &str,
    body: &T,
    timeout: Duration,
) -> Result<R, CallError> {
    post_with(&node.client, &node.settings, uri, path, body, timeout).await
}

/// Calls a peer before the [`Node`] exists.
pub(crate) async fn post_with<T: Serialize + ?Sized, R: DeserializeOwned>(
    client: &Wire,
    settings: &Settings,
    uri: &str,
    path: &str,
    body: &T,
    timeout: Duration,
) -> Result<R, CallError> {
    let failed = |why: anyhow::Error| {
        let uri = uri.to_owned();
        match why.downcast_ref() {
            Some(Broken::Connect(_)) => CallError::Connect { uri },
            _ => CallError::Answer { uri, why },
        }
    };
    let request = Request::post(format!("{uri}{path}")).header("content-type", "application/json");
    let body = serde_json::to_vec(body).map_err(|why| failed(why.into()))?;
    let answer = exchange(client, (request, body), settings.api_key.as_ref(), timeout);
    let (status, body) = answer.await.map_err(failed)?;
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|why| failed(why.into()));
    }
    let unreadable = |_| ApiError {
        status: status.as_u16(),
        message: String::from_utf8_lossy(&body).into_owned(),
    };
    Err(CallError::Refused(
        serde_json::from_slice(&body).unwrap_or_else(unreadable),
    ))
}
