//! Limits how fast backups are read for verification. Reads pause while a backup is running.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch as channel;

use crate::backup::worker::BackupAssignment;

/// The read limit in bytes per second. Verification is not urgent, and all tasks share the store's throughput.
const RATE: u64 = 32 << 20;
/// The maximum idle time that is credited to a reader, which limits how long it may exceed the rate in a burst.
const BURST: Duration = Duration::from_millis(100);

/// A rate limiter for reading backup files.
#[derive(Debug)]
pub(crate) struct ReadThrottle {
    /// Reports the running backup, during which reads pause. If this field is `None`, throttling is disabled.
    calls: Option<channel::Receiver<Option<BackupAssignment>>>,
    /// When the next read is allowed.
    next: Instant,
    /// Counts the bytes read, for a progress report.
    counter: Option<Arc<AtomicU64>>,
}

impl ReadThrottle {
    #[must_use]
    pub(crate) fn unlimited() -> Self {
        Self {
            calls: None,
            next: Instant::now(),
            counter: None,
        }
    }

    /// A throttle without any limit that adds the bytes read to `counter`.
    #[must_use]
    pub(crate) fn unlimited_with_counter(counter: Arc<AtomicU64>) -> Self {
        Self {
            counter: Some(counter),
            ..Self::unlimited()
        }
    }

    /// A throttle that enforces [`RATE`] and pauses while `calls` holds a running backup.
    #[must_use]
    pub(crate) fn rate_limited(calls: channel::Receiver<Option<BackupAssignment>>) -> Self {
        Self {
            calls: Some(calls),
            ..Self::unlimited()
        }
    }

    /// Accounts for `bytes` read, and waits until reading may continue.
    pub(crate) async fn acquire(&mut self, bytes: usize) {
        if let Some(counter) = &self.counter {
            counter.fetch_add(bytes as u64, Ordering::Relaxed);
            // Hashing shares its thread with the reconcile loop.
            tokio::task::yield_now().await;
        }
        let Some(calls) = &mut self.calls else { return };
        // A closed channel means that the reconcile loop has stopped, so no backup is running here.
        let _ = calls.wait_for(Option::is_none).await;
        let now = Instant::now();
        let took = Duration::from_secs_f64(bytes as f64 / RATE as f64);
        self.next = self.next.max(now.checked_sub(BURST).unwrap_or(now)) + took;
        if let Some(wait) = self.next.checked_duration_since(now) {
            tokio::time::sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use planner::ids::{GenerationId, PeerId};

    use super::*;

    #[tokio::test]
    async fn reads_are_limited_to_the_rate() {
        let (_calls, receiver) = channel::channel(None);
        let mut throttle = ReadThrottle::rate_limited(receiver);
        let began = Instant::now();
        for _ in 0..64 {
            throttle.acquire(256 * 1024).await;
        }
        let took = began.elapsed();
        assert!(took >= Duration::from_millis(390), "{took:?}");
    }

    #[tokio::test]
    async fn reads_pause_while_a_backup_is_running() {
        let call = BackupAssignment {
            backup: "20260228T091500Z".parse().unwrap(),
            generation: GenerationId {
                number: 1,
                claim_token: "t".into(),
            },
            peer: PeerId(1),
        };
        let (calls, receiver) = channel::channel(Some(call));
        let mut throttle = ReadThrottle::rate_limited(receiver);
        let held = tokio::time::timeout(Duration::from_millis(50), throttle.acquire(1)).await;
        assert!(held.is_err());
        calls.send_replace(None);
        throttle.acquire(1).await;
    }
}
