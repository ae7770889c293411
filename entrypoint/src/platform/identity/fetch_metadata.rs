//! Polls the ECS task metadata endpoint until it returns a usable response.

use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use qdrant_api::wire::{Broken, Wire};
use tokio::time::{Instant, sleep};
use url::Url;

use crate::platform::identity::metadata::{
    MetadataError, TaskMetadata, parse_own_docker_id, parse_task_metadata,
};
use crate::platform::identity::{Identity, IdentityError};

/// The size limit for a metadata response. A task has at most ten containers, each described in a few kilobytes.
const MAX_RESPONSE_BYTES: usize = 512 * 1024;

/// The timeout for one request. It is short, because the metadata endpoint is on the same machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before the first retry. It doubles with each further retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// The maximum delay between retries. Backoff is needed because the endpoint is rate limited.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// Retries until `read` accepts the response, a permanent error occurs, or `limit` elapses.
pub(crate) async fn fetch_until_usable(
    http: &Wire,
    uri: &Url,
    limit: Duration,
    read: impl Fn(&TaskMetadata) -> Result<Identity, MetadataError>,
) -> Result<Identity, IdentityError> {
    let deadline = Instant::now() + limit;
    let base = uri.as_str().trim_end_matches('/');
    let mut backoff = INITIAL_BACKOFF;
    let mut tries = 0;
    let mut previous_error = None;
    loop {
        tries += 1;
        let answer = fetch(http, base, deadline)
            .await
            .and_then(|metadata| read(&metadata));
        let last = match (answer, previous_error) {
            (Ok(identity), _) => return Ok(identity),
            // If the deadline interrupted this attempt, the previous error is more informative.
            (Err(MetadataError::Request(_)), Some(previous_error))
                if Instant::now() >= deadline =>
            {
                previous_error
            }
            (Err(error), _) => error,
        };
        if !last.is_transient() || Instant::now() + backoff >= deadline {
            return Err(IdentityError::Metadata {
                url: format!("{base}/task"),
                tries,
                last,
            });
        }
        tracing::debug!(event = "identity.retry", tries, reason = %last, "The ECS task metadata is not usable yet; retrying");
        previous_error = Some(last);
        sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

/// Fetches the task metadata and, if the containers have different addresses, this container's own ID.
async fn fetch(http: &Wire, base: &str, deadline: Instant) -> Result<TaskMetadata, MetadataError> {
    let mut metadata = parse_task_metadata(&get(http, &format!("{base}/task"), deadline).await?)?;
    if metadata.container_addresses_differ() {
        metadata.own_docker_id = Some(parse_own_docker_id(&get(http, base, deadline).await?)?);
    }
    Ok(metadata)
}

async fn get(http: &Wire, url: &str, deadline: Instant) -> Result<Vec<u8>, MetadataError> {
    let within = deadline
        .saturating_duration_since(Instant::now())
        .min(REQUEST_TIMEOUT);
    let requested = async {
        let request = Request::get(url).body(Bytes::new());
        let answer = http.send(request.map_err(Broken::Request)?, within).await?;
        match answer.code() {
            200 => Ok(Ok(answer.whole(MAX_RESPONSE_BYTES).await?)),
            code => Ok(Err(MetadataError::HttpStatus(code))),
        }
    };
    let body = requested.await.map_err(failed)??;
    body.ok_or(MetadataError::TooLarge {
        limit: MAX_RESPONSE_BYTES,
    })
}

/// Reports only the root cause, which is the informative part (such as "connection refused").
fn failed(error: Broken) -> MetadataError {
    if error.is_timeout() {
        return MetadataError::Request("timed out".to_owned());
    }
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    MetadataError::Request(cause.to_string())
}

#[cfg(test)]
#[path = "fetch_metadata_tests.rs"]
mod tests;
