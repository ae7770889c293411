//! Tells a write whether its client still waits for it.
//!
//! A write runs in its own task, which outlives the request. Once the client has stopped waiting, it may retry on
//! another node and go on to newer writes, which a write that started now would overwrite. For a first replica, the
//! client is the node that forwards the write.

use std::time::Duration;

use tokio::task::futures::TaskLocalFuture;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::freezes;
use crate::operations::types::{CollectionError, CollectionResult};

/// `timeout=0` means that the client does not wait for the result, not that the write has no time to start.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps the deadline from overflowing.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone)]
pub struct Client {
    deadline: Instant,
    gone: CancellationToken,
    /// The client is gone, or may be gone without this node seeing it.
    presumed_gone: CancellationToken,
    applied: CancellationToken,
}

tokio::task_local! {
    static CLIENT: Option<Client>;
}

fn current() -> Option<Client> {
    CLIENT.try_with(Option::clone).ok().flatten()
}

/// Passes the client of the current request to a write that is about to be spawned.
pub fn inherit<F: Future>(write: F) -> TaskLocalFuture<Option<Client>, F> {
    CLIENT.scope(current(), write)
}

/// The error for a write whose client no longer waits for it.
pub fn ended() -> CollectionError {
    CollectionError::cancelled("The write has timed out, its client has disconnected, or this node has lost its quorum")
}

impl Client {
    /// The client of a request that has just been read.
    pub fn new(timeout: Option<Duration>) -> Self {
        let gone = CancellationToken::new();
        Self {
            deadline: freezes::earliest_arrival() + timeout.unwrap_or(MAX_TIMEOUT).clamp(MIN_TIMEOUT, MAX_TIMEOUT),
            presumed_gone: gone.child_token(),
            gone,
            applied: CancellationToken::new(),
        }
    }

    /// The client of the current request. A write from within the process has only its timeout.
    pub fn of_request(timeout: Option<Duration>) -> Self {
        current().unwrap_or_else(|| Self::new(timeout))
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Runs a request's handler. The client is gone once this future is dropped, which the server does on a disconnect.
    pub async fn serve<F: Future>(&self, handler: F) -> F::Output {
        let _connected = self.gone.clone().drop_guard();
        // Let the server act on a disconnect that has arrived together with the request.
        tokio::task::yield_now().await;
        CLIENT.scope(Some(self.clone()), handler).await
    }

    /// Records that a disconnect may go unnoticed. The write is not sent or logged from now on, but if it is logged or
    /// on its way already, it has its place in the order and still gets its response.
    pub fn presume_gone(&self) {
        self.presumed_gone.cancel();
    }

    /// Checks that the write may be sent or logged now.
    ///
    /// # Errors
    /// The client is presumed gone, or the deadline has passed.
    pub async fn check(&self) -> CollectionResult<()> {
        freezes::until_input_is_read().await;
        if self.presumed_gone.is_cancelled() || Instant::now() >= self.deadline {
            return Err(ended());
        }
        Ok(())
    }

    /// Runs `work`, which must be cancel safe. Returns `None` if the client is gone first.
    pub async fn unless_gone<F: Future>(&self, work: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.gone.cancelled() => None,
        }
    }

    /// Runs `work`, which must be cancel safe.
    ///
    /// # Errors
    /// The client is presumed gone, or the deadline passes, before `work` is complete.
    pub async fn unless_ended<F: Future>(&self, work: F) -> CollectionResult<F::Output> {
        tokio::select! {
            biased;
            output = work => Ok(output),
            () = self.presumed_gone.cancelled() => Err(ended()),
            () = sleep_until(self.deadline) => Err(ended()),
        }
    }

    /// Records that the replicas of a shard have applied the write, which now waits only for their optimizers.
    pub fn set_applied(&self) {
        self.applied.cancel();
    }

    /// Waits for [`Self::set_applied`].
    pub async fn applied(&self) {
        self.applied.cancelled().await;
    }
}
