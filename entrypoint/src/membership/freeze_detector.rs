//! Detects that this process was frozen, for example by a paused microVM or by SIGSTOP.
//!
//! The reconcile loop cannot distinguish a freeze from waiting for a hung store. The difference matters: a waiting task
//! still responds to its peers, but a frozen one may be declared dead.
//!
//! A dedicated thread also detects long freezes and immediately suspends Qdrant, which resumed at the same moment. A
//! freeze that also stopped the clock is not detected here; in that case the task learns from its peers that it was
//! removed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;

/// How often the async timer checks for a freeze. The interval is far below half of any reasonable loss timeout, yet
/// long enough to be cheap.
const TICK: Duration = Duration::from_millis(250);
/// The dedicated thread sleeps for this fraction of a long freeze. Its timer expires during such a freeze, so the thread
/// runs as soon as the process resumes. The length of the sleep only limits the precision.
const THREAD_TICKS: u32 = 40;

/// The freeze detector for this process.
#[derive(Debug)]
pub(crate) struct FreezeDetector {
    /// The longest freeze since the last call of `longest_freeze`, in milliseconds.
    longest: Arc<AtomicU64>,
    _watch: AbortOnDropHandle<()>,
}

impl FreezeDetector {
    /// Starts the detector, which calls `woken` right after a freeze of at least `long`. Needs a tokio runtime.
    pub(crate) fn watch(long: Duration, woken: impl Fn() + Send + 'static) -> io::Result<Self> {
        let longest = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&longest);
        let quick = Arc::downgrade(&longest);
        std::thread::Builder::new()
            .name("wakefulness".into())
            .stack_size(128 << 10)
            .spawn(move || {
                while let Some(seen) = quick.upgrade() {
                    // The freeze may have begun with the sleep, so all of the time counts.
                    let slept = timed_sleep(long / THREAD_TICKS);
                    if slept >= long {
                        note(&seen, slept);
                        woken();
                    }
                }
            })?;
        let watch = tokio::spawn(async move {
            loop {
                let began = tokio::time::Instant::now();
                tokio::time::sleep(TICK).await;
                note(&seen, began.elapsed().saturating_sub(TICK));
            }
        });
        Ok(Self {
            longest,
            _watch: AbortOnDropHandle::new(watch),
        })
    }

    /// Returns the longest freeze since the previous call.
    pub(crate) fn take_longest_freeze(&self) -> Duration {
        Duration::from_millis(self.longest.swap(0, Ordering::Relaxed))
    }
}

/// Sleeps for `pause` and returns how long it took.
fn timed_sleep(pause: Duration) -> Duration {
    let began = Instant::now();
    // Unlike `sleep`, this waits for an absolute deadline, so a signal handler that runs after a freeze cannot extend it.
    std::thread::park_timeout(pause);
    began.elapsed()
}

fn note(longest: &AtomicU64, late: Duration) {
    let late = u64::try_from(late.as_millis()).unwrap_or(u64::MAX);
    longest.fetch_max(late, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_blocked_runtime_counts_as_a_freeze_and_waiting_does_not() {
        let watch = FreezeDetector::watch(Duration::from_secs(600), || {}).unwrap();
        tokio::time::sleep(TICK * 7 / 2).await;
        assert_eq!(watch.take_longest_freeze(), Duration::ZERO);
        tokio::time::advance(TICK * 9 / 2).await;
        tokio::time::sleep(TICK / 2).await;
        assert_eq!(watch.take_longest_freeze(), TICK * 4);
    }
}
