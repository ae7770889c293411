//! The client for the control port: this task's, or with `--url` that of any task.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use bytes::Bytes;
use qdrant_api::wire::{Answer, Connections, Wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::remote::RemoteClusterClient;
use crate::config::Config;

/// The timeout for routes that are served from memory. An ECS health check timeout can be as short as two seconds.
pub(super) const IN_MEMORY_ROUTE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for writes through consensus, which may have to wait for an election.
pub(super) const RAFT_COMMIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for routes that read the records of every backup. The store may be slow.
pub(super) const CATALOG_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a request waits in total for a rate limit. The limits are per minute.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(60);
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The `body` argument for a request without a body.
pub(super) const NO_BODY: Option<&()> = None;

pub(super) enum ControlPort {
    Local(Box<Config>),
    Remote(Box<RemoteClusterClient>),
}

/// A response that is not a success.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct ErrorResponse {
    code: StatusCode,
    text: String,
}

/// Whether `error` is a response with this status.
pub(super) fn has_status(error: &anyhow::Error, code: StatusCode) -> bool {
    error
        .downcast_ref::<ErrorResponse>()
        .is_some_and(|response| response.code == code)
}

impl ControlPort {
    /// Returns the response once its headers have arrived, whether or not it is a success.
    async fn open(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<Answer> {
        let body = body.map(serde_json::to_vec).transpose()?.map(Bytes::from);
        let config = match self {
            Self::Local(config) => config,
            Self::Remote(remote) => {
                return remote.send_with_retries(&method, path, body, timeout).await;
            }
        };
        let host = match config.bind {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        };
        let url = format!(
            "http://{}{path}",
            SocketAddr::new(host, config.control_port)
        );
        let mut request = Request::builder().method(method).uri(&url);
        if let Some(key) = &config.qdrant.api_key {
            request = request.header("api-key", key.expose());
        }
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let wire = Wire::new(Connections::single(), None)?;
        let answer = wire
            .send(request.body(body.unwrap_or_default())?, timeout)
            .await;
        answer.with_context(|| format!("request to {url} failed (outside a node, add --url)"))
    }

    /// Returns a successful response with its body unread. Any other is an [`ErrorResponse`].
    pub(super) async fn stream(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<Answer> {
        let mut wait_left = RATE_LIMIT_WAIT;
        let answer = loop {
            let answer = self.open(method.clone(), path, body, timeout).await?;
            let Some(delay) = rate_limit_delay(&answer).filter(|delay| *delay <= wait_left) else {
                break answer;
            };
            drop(answer);
            wait_left -= delay;
            tokio::time::sleep(delay).await;
        };
        let code = StatusCode::from_u16(answer.code()).unwrap_or(StatusCode::BAD_GATEWAY);
        if code.is_success() {
            return Ok(answer);
        }
        let text = read(answer).await?;
        let mut text = match self {
            Self::Local(_) => text.trim().to_owned(),
            Self::Remote(remote) => remote.explain_error_response(path, code.as_u16(), &text),
        };
        if method != Method::GET && matches!(code.as_u16(), 502 | 504) {
            text += "; the request may still take effect, so check `entrypoint status` before you repeat it";
        }
        bail!(ErrorResponse { code, text })
    }

    /// Returns the body of a successful response. For any other status, the body becomes the error message.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<String> {
        read(self.stream(method, path, body, timeout).await?).await
    }

    /// Returns only the status of the response.
    pub(super) async fn probe_http_status(&self, path: &str) -> Result<StatusCode> {
        let answer = self
            .open(Method::GET, path, NO_BODY, IN_MEMORY_ROUTE_TIMEOUT)
            .await?;
        Ok(StatusCode::from_u16(answer.code())?)
    }

    /// Returns a JSON response both as raw text and parsed.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(String, T)> {
        let text = self
            .request(Method::GET, path, NO_BODY, IN_MEMORY_ROUTE_TIMEOUT)
            .await;
        let text = text.map_err(|error| match error.downcast_ref::<ErrorResponse>() {
            Some(ErrorResponse { code, text }) => anyhow!("{path} returned {code}: {text}"),
            None => error,
        })?;
        let parsed = serde_json::from_str(&text)
            .with_context(|| format!("cannot parse the response of {path}"))?;
        Ok((text, parsed))
    }

    pub(super) fn is_remote(&self) -> bool {
        matches!(self, Self::Remote(_))
    }
}

/// Adds the user's name for the change log to a route that has no body.
pub(super) fn with_operator_name_query(path: &str) -> String {
    format!("{path}?owner={}", super::download::escaped(&super::user()))
}

/// How long to wait before repeating a request that a rate limit refused. Such a request had no effect.
fn rate_limit_delay(answer: &Answer) -> Option<Duration> {
    let header = answer
        .header("retry-after")
        .filter(|_| answer.code() == 429)?;
    let seconds: u64 = str::from_utf8(header).ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds.max(1)))
}

async fn read(answer: Answer) -> Result<String> {
    let body = answer
        .whole(MAX_RESPONSE_BYTES)
        .await
        .context("cannot read the response")?;
    let body = body.context("the response is too large")?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Parses a JSON response. The error includes the body.
pub(super) fn parse_json_response<T: DeserializeOwned>(text: String) -> Result<T> {
    serde_json::from_str(&text).map_err(|error| anyhow!("{text}: {error}"))
}
