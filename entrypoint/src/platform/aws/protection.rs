//! A client for the ECS agent's task protection endpoint.
//!
//! The endpoint rejects a request body with unknown keys. It responds with `protection` (success), `failure` (from ECS)
//! or `error` (the API call failed). Only a completely read `protection` response counts as a confirmation.
//! <https://docs.aws.amazon.com/AmazonECS/latest/developerguide/task-scale-in-protection-endpoint.html>

use std::time::Duration;

use axum::http::{Request, header::CONTENT_TYPE};
use bytes::Bytes;
use qdrant_api::wire::{Broken, Wire};
use serde::Deserialize;
use url::Url;

use crate::config::LogSafeText;
use crate::log::error_chain;

/// The request timeout. It is short because the agent forwards the call to the ECS API, which may be throttled or
/// unreachable.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The size limit for a response from the ECS agent, far above any real response.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// The failure reason that ECS returns when protected tasks are blocking a deployment.
const BLOCKED: &str = "DEPLOYMENT_BLOCKED";

/// This task's protection endpoint on the ECS agent.
#[derive(Clone, Debug)]
pub(crate) struct AgentEndpoint {
    http: Wire,
    url: String,
}

/// Why a task protection request failed. Every variant prints as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtectionError {
    /// There was no complete response, so ECS may or may not have applied the request.
    #[error("no response from the ECS task protection endpoint: {0}")]
    Unreachable(String),
    /// ECS definitely did not apply the request.
    #[error("ECS rejected the request: {code}{detail}")]
    Refused {
        /// The ECS error code, such as `DEPLOYMENT_BLOCKED` or `AccessDeniedException`.
        code: String,
        /// The error detail prefixed with a colon, or empty if there is none.
        detail: String,
    },
    /// The response matches none of the documented formats.
    #[error("unexpected response from the ECS agent (HTTP {status}): {what}")]
    UnexpectedResponse { status: u16, what: String },
}

impl ProtectionError {
    /// Whether ECS reported that protected tasks are blocking a deployment.
    pub(crate) fn is_deployment_blocked(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code == BLOCKED)
    }
}

#[derive(Debug, Deserialize)]
struct Answer {
    protection: Option<Confirmed>,
    failure: Option<Failure>,
    error: Option<CallError>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Confirmed {
    protection_enabled: bool,
    /// When task protection expires. Absent if protection is off.
    expiration_date: Option<jiff::Timestamp>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Failure {
    reason: String,
    detail: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CallError {
    code: String,
    message: Option<String>,
}

/// The task protection API, as a trait so that tests can script its responses.
pub(crate) trait ProtectionApi: Send + Sync + 'static {
    /// Requests protection for `minutes` from now.
    fn protect(&self, minutes: u32) -> impl Future<Output = Result<(), ProtectionError>> + Send;

    /// Disables protection, which allows ECS to stop the task.
    fn release(&self) -> impl Future<Output = Result<(), ProtectionError>> + Send;
}

impl ProtectionApi for AgentEndpoint {
    async fn protect(&self, minutes: u32) -> Result<(), ProtectionError> {
        self.request(Some(minutes)).await
    }

    async fn release(&self) -> Result<(), ProtectionError> {
        self.request(None).await
    }
}

impl AgentEndpoint {
    /// The endpoint under `$ECS_AGENT_URI`.
    pub(crate) fn new(agent: &Url, http: Wire) -> Self {
        let base = agent.as_str().trim_end_matches('/');
        let url = format!("{base}/task-protection/v1/state");
        Self { http, url }
    }

    /// Enables protection for `minutes`, or disables it if `minutes` is `None`.
    async fn request(&self, minutes: Option<u32>) -> Result<(), ProtectionError> {
        let body = match minutes {
            Some(minutes) => {
                format!(r#"{{"ProtectionEnabled":true,"ExpiresInMinutes":{minutes}}}"#)
            }
            None => r#"{"ProtectionEnabled":false}"#.to_owned(),
        };
        let requested = async {
            let request = Request::put(&self.url).header(CONTENT_TYPE, "application/json");
            let request = request.body(Bytes::from(body)).map_err(Broken::Request)?;
            let answer = self.http.send(request, TIMEOUT).await?;
            Ok((answer.code(), answer.whole(MAX_RESPONSE_BYTES).await?))
        };
        let (status, body) = requested.await.map_err(|error| self.unreachable(&error))?;
        let body = body.ok_or_else(|| unexpected(status, "the body is too large"))?;
        read(status, &body, minutes.is_some())
    }

    fn unreachable(&self, error: &Broken) -> ProtectionError {
        let why = format!("{}: {}", self.url, error_chain(error));
        ProtectionError::Unreachable(LogSafeText::new(&why).as_str().to_owned())
    }
}

/// Interprets the response to a request that turned protection `on` or off. Exactly one result field must be present.
fn read(status: u16, body: &[u8], on: bool) -> Result<(), ProtectionError> {
    // The agent timed out waiting for ECS, which may still have applied the request.
    if status == 504 {
        return Err(ProtectionError::Unreachable(
            "the agent's call to the ECS API timed out".to_owned(),
        ));
    }
    let answer: Answer =
        serde_json::from_slice(body).map_err(|error| unexpected(status, &error.to_string()))?;
    match answer {
        Answer {
            protection: Some(confirmed),
            failure: None,
            error: None,
        } => {
            if status != 200 {
                return Err(unexpected(
                    status,
                    "the body confirms the request, but the status is not 200",
                ));
            }
            if confirmed.protection_enabled != on {
                return Err(unexpected(
                    status,
                    "the body reports the opposite of the requested protection state",
                ));
            }
            if on && confirmed.expiration_date.is_none() {
                return Err(unexpected(
                    status,
                    "the body confirms protection without an expiration date",
                ));
            }
            Ok(())
        }
        Answer {
            protection: None,
            failure: Some(failure),
            error: None,
        } => Err(refused(&failure.reason, failure.detail.as_deref())),
        Answer {
            protection: None,
            failure: None,
            error: Some(error),
        } => Err(refused(&error.code, error.message.as_deref())),
        _ => Err(unexpected(
            status,
            "the body is neither a confirmation nor an error",
        )),
    }
}

fn refused(code: &str, detail: Option<&str>) -> ProtectionError {
    let detail = detail.filter(|detail| !detail.is_empty());
    ProtectionError::Refused {
        code: LogSafeText::new(code).as_str().to_owned(),
        detail: detail.map_or_else(String::new, |detail| {
            format!(": {}", LogSafeText::new(detail).as_str())
        }),
    }
}

fn unexpected(status: u16, what: &str) -> ProtectionError {
    ProtectionError::UnexpectedResponse {
        status,
        what: LogSafeText::new(what).as_str().to_owned(),
    }
}

#[cfg(test)]
#[path = "protection_tests.rs"]
mod tests;
