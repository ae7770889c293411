//! Limits how fast backups are read for verification. Reads slow down while a backup is running.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch as channel;
use tokio::time::Instant;

use crate::backup::worker::BackupAssignment;
use crate::clock::timed_size;

/// The read limit in bytes per second. Verification is not urgent, and all tasks share the store's throughput.
const RATE: u64 = 32 << 20;
/// More data is read within this time, or retention would delete its backup before its verification ends.
const LONGEST_READ: Duration = Duration::from_secs(90 * 60);
/// The limit beside a backup, which can take hours. Qdrant ends a download that pauses, and a verification's own timeout
/// assumes half of this.
const RATE_BESIDE_BACKUP: u64 = 2 << 20;
/// The maximum idle time that is credited to a reader, which limits how long it may exceed the rate in a burst.
const BURST: Duration = Duration::from_millis(100);

/// A rate limiter for reading backup files.
#[derive(Debug)]
pub(crate) struct ReadThrottle {
    /// Reports the running backup. If this field is `None`, throttling is disabled.
    calls: Option<channel::Receiver<Option<BackupAssignment>>>,
    rate: u64,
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
            rate: RATE,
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

    /// A throttle for reading `bytes`, which yields while `calls` holds a running backup.
    #[must_use]
    pub(crate) fn rate_limited(
        calls: channel::Receiver<Option<BackupAssignment>>,
        bytes: u64,
    ) -> Self {
        Self {
            calls: Some(calls),
            rate: RATE.max(timed_size(bytes) / LONGEST_READ.as_secs()),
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
        let Some(calls) = &self.calls else { return };
        let rate = match *calls.borrow() {
            Some(_) => RATE_BESIDE_BACKUP,
            None => self.rate,
        };
        let now = Instant::now();
        let took = Duration::from_secs_f64(timed_size(bytes as u64) as f64 / rate as f64);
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

    #[tokio::test(start_paused = true)]
    async fn reads_are_limited_by_their_size_and_by_a_running_backup() {
        let call = BackupAssignment {
            backup: "20260228T091500Z".parse().unwrap(),
            generation: GenerationId {
                number: 1,
                claim_token: "t".into(),
            },
            peer: PeerId(1),
        };
        for (call, total, seconds) in [(None, 0, 2), (None, 5400 << 26, 1), (Some(call), 0, 32)] {
            let (_calls, receiver) = channel::channel(call);
            let (mut throttle, began) =
                (ReadThrottle::rate_limited(receiver, total), Instant::now());
            for _ in 0..256 {
                throttle.acquire(256 * 1024).await;
            }
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
