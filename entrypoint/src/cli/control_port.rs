//! The client for this task's control port.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use qdrant_api::wire::{Connections, Wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config::Config;
use crate::runtime::status::Status;

/// The timeout for routes that are served from memory. An ECS health check timeout can be as short as two seconds.
pub(crate) const QUICK: Duration = Duration::from_millis(1500);
/// The timeout for writes through consensus, which may have to wait for an election.
pub(crate) const COMMIT: Duration = Duration::from_secs(15);
const LONGEST_BODY: usize = 64 << 20;

/// The `body` argument for a request without a body.
pub(crate) const EMPTY: Option<&()> = None;

pub(crate) struct ControlPort<'a>(pub &'a Config);

impl ControlPort<'_> {
    /// Returns the status code and body of the response, whether or not it is a success.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<(StatusCode, String)> {
        let host = match self.0.bind {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        };
        let url = format!(
            "http://{}{path}",
            SocketAddr::new(host, self.0.control_port)
        );
        let mut request = Request::builder().method(method).uri(&url);
        if let Some(key) = &self.0.qdrant.api_key {
            request = request.header("api-key", key.expose());
        }
        if body.is_some() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let body = body
            .map(serde_json::to_vec)
            .transpose()?
            .unwrap_or_default();
        let wire = Wire::new(Connections::single(), None)?;
        let answer = wire.send(request.body(body.into())?, timeout).await;
        let answer = answer.with_context(|| format!("request to {url} failed"))?;
        let code = StatusCode::from_u16(answer.code()).unwrap_or(StatusCode::BAD_GATEWAY);
        let body = answer
            .whole(LONGEST_BODY)
            .await
            .context("cannot read the response")?;
        let body = body.context("the response is too large")?;
        Ok((code, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Returns the body of a successful response. For any other status, the body becomes the error message.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
        timeout: Duration,
    ) -> Result<String> {
        let (code, text) = self.send(method, path, body, timeout).await?;
        ensure!(code.is_success(), "{}", text.trim());
        Ok(text)
    }

    /// Returns a JSON response both as raw text and parsed.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(String, T)> {
        let (code, text) = self.send(Method::GET, path, EMPTY, QUICK).await?;
        ensure!(code.is_success(), "{path} returned {code}: {}", text.trim());
        let parsed = serde_json::from_str(&text)
            .with_context(|| format!("cannot parse the response of {path}"))?;
        Ok((text, parsed))
    }

    pub(crate) async fn status(&self) -> Result<Status> {
        Ok(self.get("/v1/status").await?.1)
    }
}

/// Parses a JSON response. The error includes the body.
pub(crate) fn parse<T: DeserializeOwned>(text: String) -> Result<T> {
    serde_json::from_str(&text).map_err(|error| anyhow!("{text}: {error}"))
}
