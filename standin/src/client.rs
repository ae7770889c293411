//! Calls to another stand-in's p2p port: JSON over HTTP/1.1 with the api key.

use std::time::Duration;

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
    Connect { uri: String, source: reqwest::Error },
    /// The response was missing or could not be parsed.
    #[error("no answer from {uri}: {source}")]
    Answer { uri: String, source: reqwest::Error },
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
pub(crate) fn new(connect: Duration) -> Result<reqwest::Client, reqwest::Error> {
    reqwest::Client::builder()
        .connect_timeout(connect)
        .no_proxy()
        .build()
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
    client: &reqwest::Client,
    settings: &Settings,
    uri: &str,
    path: &str,
    body: &T,
    timeout: Duration,
) -> Result<R, CallError> {
    let mut request = client
        .post(format!("{uri}{path}"))
        .json(body)
        .timeout(timeout);
    if let Some(key) = &settings.api_key {
        request = request.header("api-key", key);
    }
    let answered = |source| CallError::Answer {
        uri: uri.to_owned(),
        source,
    };
    let response = request.send().await.map_err(|source| {
        if source.is_connect() {
            CallError::Connect {
                uri: uri.to_owned(),
                source,
            }
        } else {
            answered(source)
        }
    })?;
    if response.status().is_success() {
        return response.json().await.map_err(answered);
    }
    let status = response.status().as_u16();
    let text = response.text().await.map_err(answered)?;
    let unreadable = |_| ApiError {
        status,
        message: text.clone(),
    };
    Err(CallError::Refused(
        serde_json::from_str(&text).unwrap_or_else(unreadable),
    ))
}
