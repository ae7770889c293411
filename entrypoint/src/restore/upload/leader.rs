//! The calls of a receiver to the leader's queue. Each can be repeated, so they outlast an election.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use planner::ids::{PeerId, Token};
use planner::records::QueuedUpload;
use qdrant_api::{Client, Cluster};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::log::error_chain;
use crate::platform::discovery::Prober;
use crate::qdrant::other_qdrant::host_of_peer;
use crate::qdrant::probe_commit;
use crate::restore::request::RequestError;

pub(crate) const QUEUE_ROUTE: &str = "/v1/upload-queue";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long calls and reads may keep failing.
pub(super) const FAILURE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Each is answered with the upload that it is about, if the queue has that.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum QueueRequest {
    /// Looks for the upload that a client's request repeats. If there is none, queues the `new` one.
    Offer {
        content: String,
        /// How long ago the client's request began.
        age: Duration,
        waits: bool,
        new: Option<Box<QueuedUpload>>,
    },
    /// A client is being given the outcome.
    Answer { token: Token, is_browser: bool },
}

#[derive(Clone)]
pub(crate) struct LeaderLink {
    pub qdrant: Client,
    pub prober: Prober,
}

impl LeaderLink {
    /// `request` is built for each attempt, because it says how old it is.
    pub(super) async fn ask(
        &self,
        request: impl Fn() -> QueueRequest,
    ) -> Result<Option<Box<QueuedUpload>>, RequestError> {
        let began = Instant::now();
        loop {
            let why = match self.post(QUEUE_ROUTE, &request()).await {
                Ok((200, body)) => match serde_json::from_str(&body) {
                    Ok(upload) => return Ok(upload),
                    Err(why) => why.to_string(),
                },
                Ok((409, why)) => return Err(RequestError::Conflict(why)),
                Ok((_, why)) => why,
                Err(why) => format!("{why:#}"),
            };
            if began.elapsed() > FAILURE_TIMEOUT {
                let why = format!("cannot reach the leader's queue of uploads: {why}");
                return Err(RequestError::StateUnreadable(why));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until the local Qdrant has applied all that the leader has committed.
    pub(super) async fn catch_up(&self) -> Result<(), RequestError> {
        let began = Instant::now();
        while let Err(error) = probe_commit(&self.qdrant).await {
            if began.elapsed() > FAILURE_TIMEOUT {
                let why = format!("cannot reach the leader: {}", error_chain(&error));
                return Err(RequestError::StateUnreadable(why));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Returns the status and the body of the answer.
    async fn post(&self, route: &str, body: &impl Serialize) -> Result<(u16, String)> {
        let Cluster::Enabled(info) = self.qdrant.cluster().await? else {
            bail!("Qdrant is not in cluster mode");
        };
        let leader = PeerId(info.raft.leader.context("there is no leader")?);
        let (host, body) = (host_of_peer(&info, leader)?, serde_json::to_vec(body)?);
        let answer = self.prober.post(host, route, body, CALL_TIMEOUT).await?;
        let (code, body) = (answer.code(), answer.whole(MAX_RESPONSE_BYTES).await?);
        let body = body.context("the leader's response is too large")?;
        Ok((code, String::from_utf8_lossy(&body).trim().to_owned()))
    }
}
