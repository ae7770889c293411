//! Bounds how outdated a client's read can be, without a round trip for each read.
//!
//! The lease runs from the last moment at which this node is known to have been up to date. Raft renews it in the
//! background. While Raft cannot, the entrypoint does, for as long as the store shows that no other node has gone on.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::fresh_reads;
use crate::operations::types::{CollectionError, CollectionResult};

/// Set by the entrypoint. Without one, nothing could renew the lease of the survivors of a quorum loss.
const VARIABLE: &str = "QDRANT_READ_LEASE";

/// It outlasts an election, and leaves a read one second before its answer is ten seconds old.
const LEASE: Duration = Duration::from_secs(9);

/// Each renewal makes the leader send one more heartbeat to every peer.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a request waits for a renewal, as a node needs one after its start or a freeze.
const WAIT: Duration = Duration::from_secs(3);

static ON: AtomicBool = AtomicBool::new(false);

static OWN: LazyLock<Lease> = LazyLock::new(Lease::default);

/// Enables the lease if the variable is set, and returns whether it is. Call it only in cluster mode.
pub fn switch_on() -> bool {
    let on = std::env::var_os(VARIABLE).is_some();
    ON.store(on, Ordering::Relaxed);
    on
}

/// Renews the lease whenever Raft confirms that this node is up to date.
pub async fn renew_through_raft() {
    loop {
        let asked_at = Instant::now();
        fresh_reads::confirmed().await;
        OWN.renew(asked_at);
        sleep_until(asked_at + RENEWAL_INTERVAL).await;
    }
}

/// Records that this node was up to date `age` ago.
pub fn renew(age: Duration) {
    if let Some(confirmed_at) = Instant::now().checked_sub(age) {
        OWN.renew(confirmed_at);
    }
}

/// The time until the lease expires.
pub fn remaining() -> Duration {
    time_left(*OWN.expires_at.borrow())
}

/// Returns at once if the lease holds or is disabled.
///
/// # Errors
/// It has expired, and is not renewed in time.
pub async fn hold() -> CollectionResult<()> {
    if !ON.load(Ordering::Relaxed) || OWN.holds_soon().await {
        return Ok(());
    }
    Err(CollectionError::shard_unavailable(
        "this node cannot confirm that its data is up to date. Please retry, on another node if possible",
    ))
}

#[derive(Default)]
struct Lease {
    expires_at: watch::Sender<Option<Instant>>,
}

impl Lease {
    fn renew(&self, confirmed_at: Instant) {
        let renewed = Some(confirmed_at + LEASE);
        self.expires_at.send_modify(|expires_at| *expires_at = renewed.max(*expires_at));
    }

    async fn holds_soon(&self) -> bool {
        let holds = |expires_at: &Option<Instant>| !time_left(*expires_at).is_zero();
        if holds(&self.expires_at.borrow()) {
            return true;
        }
        let mut expires_at = self.expires_at.subscribe();
        let renewed = async { expires_at.wait_for(holds).await.is_ok() };
        timeout(WAIT, renewed).await.unwrap_or(false)
    }
}

fn time_left(expires_at: Option<Instant>) -> Duration {
    expires_at.map_or(Duration::ZERO, |expires_at| expires_at.saturating_duration_since(Instant::now()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn only_a_recent_confirmation_lets_a_read_pass() {
        let lease = Lease::default();
        let mut read = pin!(lease.holds_soon());
        assert!(poll!(&mut read).is_pending(), "a new process has no lease");
        lease.renew(Instant::now() - LEASE);
        assert!(poll!(&mut read).is_pending(), "the confirmation has arrived too late");
        lease.renew(Instant::now());
        lease.renew(Instant::now() - LEASE);
        assert!(read.await, "a late confirmation does not shorten the lease");
    }
}
