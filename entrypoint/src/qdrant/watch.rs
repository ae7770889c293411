//! Runs two slow checks of the local Qdrant in the background: whether it is ready, and whether Raft can commit.

use std::time::{Duration, Instant};

use planner::records::{FORMAT, RAFT_COMMIT_PROBE_KEY};
use qdrant_api::{Client, Error, Readiness};
use tokio::task::JoinHandle;

/// The timeout of a test write: longer than an election (2 to 4 s), but shorter than Qdrant's own 10 s timeout, after
/// which the result would be outdated (conformance.rs).
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for `/readyz`. Each request advances Qdrant's readiness check by one step, and blocks for half a second
/// if Qdrant is not ready (v1.19.0, `src/common/health.rs`), so retrying is faster than waiting.
const READY_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay between two readiness requests.
const READY_PAUSE: Duration = Duration::from_millis(25);
/// The delay after a successful test write. A failed one is retried immediately.
const COMMIT_PAUSE: Duration = Duration::from_secs(5);

/// Polls Qdrant's `/readyz` in the background until it returns 200. A ready Qdrant stays ready (conformance.rs).
#[derive(Debug, Default)]
pub(super) struct ReadyzPoller {
    polling: Option<JoinHandle<()>>,
}

impl ReadyzPoller {
    pub(super) fn poll(&mut self, client: &Client) -> bool {
        let polling = self.polling.get_or_insert_with(|| {
            let client = client.with_timeout(READY_TIMEOUT);
            tokio::spawn(async move {
                while !matches!(client.readyz().await, Ok(Readiness::Ready)) {
                    tokio::time::sleep(READY_PAUSE).await;
                }
            })
        });
        polling.is_finished()
    }
}

impl Drop for ReadyzPoller {
    fn drop(&mut self) {
        if let Some(polling) = &self.polling {
            polling.abort();
        }
    }
}

/// Makes a test write and waits for its commit, which is the only proof that Raft works (conformance.rs).
///
/// The value is unique, because Qdrant does not propose an operation while an identical one is pending (v1.19.0,
/// `consensus_manager.rs:854-872`). An operation forwarded to a leader that then dies stays pending for ten seconds,
/// even if its caller has gone (measured). Identical probes would wait on it and report a false failure.
pub(crate) async fn probe_commit(client: &Client) -> Result<(), Error> {
    let once = uuid::Uuid::new_v4().simple().to_string();
    let value = serde_json::json!({ "format": FORMAT, "once": once });
    client
        .with_timeout(COMMIT_TIMEOUT)
        .put_metadata_key(RAFT_COMMIT_PROBE_KEY, &value, true)
        .await
}

/// Makes test writes in the background while it is uncertain whether Raft can commit.
#[derive(Debug, Default)]
pub(super) struct CommitProbe {
    running: Option<JoinHandle<bool>>,
    last: Option<(bool, Instant)>,
}

impl CommitProbe {
    pub(super) fn poll(&mut self, client: &Client, desired: bool) -> Option<bool> {
        if let Some(task) = &mut self.running
            && task.is_finished()
        {
            let task = self.running.take()?;
            // The tokio task has finished, so its result is available without waiting.
            let committed = futures::FutureExt::now_or_never(task).and_then(Result::ok)?;
            self.last = Some((committed, Instant::now()));
        }
        if !desired {
            if self.running.is_none() {
                self.last = None;
            }
            return self.last.map(|(committed, _)| committed);
        }
        let due = self
            .last
            .is_none_or(|(committed, at)| !committed || at.elapsed() > COMMIT_PAUSE);
        if self.running.is_none() && due {
            let client = client.clone();
            self.running = Some(tokio::spawn(
                async move { probe_commit(&client).await.is_ok() },
            ));
        }
        self.last.map(|(committed, _)| committed)
    }
}
