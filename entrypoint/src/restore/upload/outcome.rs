//! Tells a waiting client how its upload has ended. The restore does not depend on this, which ends when the client leaves.

use std::time::Duration;

use planner::records::{OperationPhase, QueuedUpload};
use qdrant_api::Client;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::leader::{FAILURE_TIMEOUT, LeaderLink, QueueRequest};
use crate::events;
use crate::log::error_chain;
use crate::restore::request::RequestError;
use crate::runtime::operation_records;

const POLL: Duration = Duration::from_millis(250);
/// How long the answer waits for the leader to note it. The client's next upload must not pass for a repeat.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// What Qdrant gets for a file, and gives back to ask for the outcome.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Receipt {
    /// The request asks for nothing that the collection lacks.
    Unchanged {
        is_whole: bool,
    },
    Queued(Box<QueuedUpload>),
}

/// Returns whether the file was whole, once its restore has finished.
pub(crate) async fn outcome(
    leader: LeaderLink,
    receipt: Receipt,
    is_browser: bool,
) -> Result<bool, RequestError> {
    let upload = match receipt {
        Receipt::Unchanged { is_whole } => return Ok(is_whole),
        Receipt::Queued(upload) => upload,
    };
    let failure = match &upload.end {
        Some(end) => end.failure.clone(),
        None => failure_at_end(&leader.qdrant, &upload).await?,
    };
    let (token, name) = (upload.token.clone(), upload.collection.clone());
    let noting = tokio::spawn(async move {
        let answer = || QueueRequest::Answer {
            token: token.clone(),
            is_browser,
        };
        if let Err(why) = leader.ask(answer).await {
            tracing::warn!(
                event = events::RESTORE_WAITS,
                "For 15 minutes, the same snapshot for {name} counts as a repeat, and is not restored again: {why}"
            );
        }
    });
    // It goes on after the timeout, and reports its own failure.
    drop(tokio::time::timeout(NOTE_TIMEOUT, noting).await);
    failure.map_or(Ok(upload.is_whole), |why| Err(RequestError::Conflict(why)))
}

async fn failure_at_end(
    qdrant: &Client,
    upload: &QueuedUpload,
) -> Result<Option<String>, RequestError> {
    let mut last_read = Instant::now();
    let why = loop {
        match operation_records::read(qdrant, &upload.token).await {
            Ok(Some(end)) if end.has_ended() => {
                return Ok((end.phase == OperationPhase::Failed).then_some(end.outcome));
            }
            Ok(_) => last_read = Instant::now(),
            Err(error) if last_read.elapsed() > FAILURE_TIMEOUT => break error_chain(&error),
            Err(_retried) => {}
        }
        tokio::time::sleep(POLL).await;
    };
    Err(RequestError::StateUnreadable(format!(
        "the snapshot is stored as backup {} and will be restored, but the end of that is unknown: {why}; see `entrypoint status`",
        upload.backup
    )))
}
