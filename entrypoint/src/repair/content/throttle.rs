//! Limits the share of time that the content comparison spends reading, across all shards.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// Unused read time accumulates up to this amount, so that a small shard is compared without delays even on a slow
/// node. Routine reads save up that much in five minutes, the default interval between two comparisons.
const BURST: Duration = Duration::from_secs(3);
/// The longest pause that the throttle imposes after one read, even if that read timed out.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// The budget that a read is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// No difference is known. A larger budget would raise the p99 latency of searches.
    Routine,
    /// Points are known to differ, and clients read wrong values until the repair ends.
    Urgent,
}

/// Runs the reads of each priority one at a time in arrival order, so that a large shard does not block the others.
/// Each priority has its own queue, so that a repair never waits for the long pauses between routine reads.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    next_routine: Mutex<Option<Instant>>,
    next_urgent: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(crate) async fn run<T>(&self, priority: Priority, read: impl Future<Output = T>) -> T {
        // `ratio` is total time over reading time, so reads take 1% or 20% of the time. A busy Qdrant responds more
        // slowly and is therefore read less often.
        let (next, ratio): (_, u32) = match priority {
            Priority::Routine => (&self.next_routine, 100),
            Priority::Urgent => (&self.next_urgent, 5),
        };
        let mut next = next.lock().await;
        if let Some(next) = *next {
            tokio::time::sleep_until(next).await;
        }
        let start = Instant::now();
        let result = read.await;
        let cost = (start.elapsed() * ratio).min(LONGEST_PAUSE);
        let earliest = start.checked_sub(BURST * ratio).unwrap_or(start);
        *next = Some(next.map_or(earliest, |next| next.max(earliest)) + cost);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Routine, Urgent};
    use super::*;

    /// Runs `count` reads of 10 ms each, and returns the total time in milliseconds.
    async fn reads(throttle: &Throttle, priority: Priority, count: u32) -> u128 {
        let start = Instant::now();
        for _ in 0..count {
            let read = async { tokio::time::sleep(Duration::from_millis(10)).await };
            throttle.run(priority, read).await;
        }
        start.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn reads_take_their_share_of_the_time_after_a_bounded_burst() {
        for (priority, throttled) in [(Routine, 100_000), (Urgent, 5_000)] {
            let throttle = Throttle::default();
            // The second pass shows that an idle hour saves up no more than the burst.
            for _ in 0..2 {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                assert_eq!(reads(&throttle, priority, 300).await, 3_000);
                reads(&throttle, priority, 100).await;
                assert_eq!(reads(&throttle, priority, 100).await, throttled);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_reads_do_not_wait_for_routine_reads() {
        let throttle = Throttle::default();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        reads(&throttle, Routine, 400).await;
        let both = tokio::join!(reads(&throttle, Routine, 1), reads(&throttle, Urgent, 10));
        assert_eq!(both, (1_000, 100));
    }
}
