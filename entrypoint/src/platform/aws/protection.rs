//! Calls the endpoint of the ECS agent for task protection.
//!
//! The endpoint refuses a body with any key beside its own, and answers with a success, a failure
//! of ECS or an error of the call. Only the first, read whole, is a confirmation.
//! <https://docs.aws.amazon.com/AmazonECS/latest/developerguide/task-scale-in-protection-endpoint.html>

use std::time::Duration;

use axum::http::{Request, header::CONTENT_TYPE};
use bytes::Bytes;
use qdrant_api::wire::{Broken, Wire};
use serde::Deserialize;
use url::Url;

use crate::config::Printable;
use crate::log::chain;

/// The call goes through the agent to the API of ECS, which may throttle or be unreachable; whoever
/// waits for it must not wait long.
const LIMIT: Duration = Duration::from_secs(4);
/// No answer is nearly that long.
const LONGEST: usize = 64 * 1024;
/// The reason with which ECS says that protected tasks hold up a deployment.
const BLOCKED: &str = "DEPLOYMENT_BLOCKED";

/// The endpoint of this task.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    http: Wire,
    url: String,
}

/// Why ECS has not done what was asked. Every variant prints as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtectionError {
    /// No answer, or a part of one.
    #[error("the agent's endpoint does not answer: {0}")]
    Unreachable(String),
    /// ECS said no.
    #[error("ECS refuses: {code}{detail}")]
    Refused {
        /// Its word for it, such as `DEPLOYMENT_BLOCKED` or `AccessDeniedException`.
        code: String,
        /// What it says besides, after a colon; empty when nothing.
        detail: String,
    },
    /// An answer that is none of the three.
    #[error("an answer with status {status} that cannot be understood: {what}")]
    Strange {
        /// Its status.
        status: u16,
        /// What is wrong with it.
        what: String,
    },
}

impl ProtectionError {
    /// ECS says that protected tasks hold up a deployment.
    pub(crate) fn is_blocked(&self) -> bool {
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
    /// Absent when protection is off.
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

/// Whom the protection keeper asks: the endpoint, or a script in tests.
pub(crate) trait Asks: Send + Sync + 'static {
    /// Asks for protection for so many minutes from now on.
    fn protect(&self, minutes: u32) -> impl Future<Output = Result<(), ProtectionError>> + Send;

    /// Gives protection back.
    fn release(&self) -> impl Future<Output = Result<(), ProtectionError>> + Send;
}

impl Asks for Endpoint {
    async fn protect(&self, minutes: u32) -> Result<(), ProtectionError> {
        self.ask(Some(minutes)).await
    }

    async fn release(&self) -> Result<(), ProtectionError> {
        self.ask(None).await
    }
}

impl Endpoint {
    /// The endpoint under `$ECS_AGENT_URI`.
    pub(crate) fn new(agent: &Url, http: Wire) -> Self {
        let base = agent.as_str().trim_end_matches('/');
        let url = format!("{base}/task-protection/v1/state");
        Self { http, url }
    }

    /// Asks for protection for so many minutes, or for none.
    async fn ask(&self, minutes: Option<u32>) -> Result<(), ProtectionError> {
        let body = match minutes {
            Some(minutes) => {
                format!(r#"{{"ProtectionEnabled":true,"ExpiresInMinutes":{minutes}}}"#)
            }
            None => r#"{"ProtectionEnabled":false}"#.to_owned(),
        };
        let asked = async {
            let request = Request::put(&self.url).header(CONTENT_TYPE, "application/json");
            let request = request.body(Bytes::from(body)).map_err(Broken::Request)?;
            let answer = self.http.send(request, LIMIT).await?;
            Ok((answer.code(), answer.whole(LONGEST).await?))
        };
        let (status, body) = asked.await.map_err(|error| self.unreachable(&error))?;
        let body = body.ok_or_else(|| strange(status, "it is too long"))?;
        read(status, &body, minutes.is_some())
    }

    fn unreachable(&self, error: &Broken) -> ProtectionError {
        let why = format!("{}: {}", self.url, chain(error));
        ProtectionError::Unreachable(Printable::new(&why).as_str().to_owned())
    }
}

/// What an answer says to a wish. Exactly one of the three shapes may be there.
fn read(status: u16, body: &[u8], on: bool) -> Result<(), ProtectionError> {
    // The agent has asked ECS and heard nothing: ECS may have done it.
    if status == 504 {
        return Err(ProtectionError::Unreachable(
            "the API of ECS has not answered the agent in time".to_owned(),
        ));
    }
    let answer: Answer =
        serde_json::from_slice(body).map_err(|error| strange(status, &error.to_string()))?;
    match answer {
        Answer {
            protection: Some(confirmed),
            failure: None,
            error: None,
        } => {
            if status != 200 {
                return Err(strange(status, "a confirmation with this status"));
            }
            if confirmed.protection_enabled != on {
                return Err(strange(status, "it confirms the opposite"));
            }
            if on && confirmed.expiration_date.is_none() {
                return Err(strange(status, "a confirmation without an end"));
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
        _ => Err(strange(status, "neither a confirmation nor a refusal")),
    }
}

fn refused(code: &str, detail: Option<&str>) -> ProtectionError {
    let detail = detail.filter(|detail| !detail.is_empty());
    ProtectionError::Refused {
        code: Printable::new(code).as_str().to_owned(),
        detail: detail.map_or_else(String::new, |detail| {
            format!(": {}", Printable::new(detail).as_str())
        }),
    }
}

fn strange(status: u16, what: &str) -> ProtectionError {
    ProtectionError::Strange {
        status,
        what: Printable::new(what).as_str().to_owned(),
    }
}

#[cfg(test)]
#[path = "protection_tests.rs"]
mod tests;
