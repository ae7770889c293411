//! Limits the share of time that the content comparison spends reading, across all shards.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// The ratio of total time to reading time: 100 means that reads take 1% of the time. A busy Qdrant responds more
/// slowly and is therefore read less often. A larger share raises the p99 latency of searches.
pub(super) const COMPARING: u32 = 100;
/// The ratio of total time to reading time once points are known to differ. It is lower than [`COMPARING`] because
/// clients read wrong values until the repair ends.
pub(super) const REPAIRING: u32 = 5;
/// Unused read budget accumulates for up to this long, so that a small shard is compared without delays.
const CREDIT: Duration = Duration::from_secs(30);
/// The longest pause that the throttle imposes after one read, even if that read timed out.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// Runs reads one at a time in arrival order, so that a large shard does not block the others.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    next: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(crate) async fn run<T>(&self, period: u32, read: impl Future<Output = T>) -> T {
        let mut next = self.next.lock().await;
        if let Some(next) = *next {
            tokio::time::sleep_until(next).await;
        }
        let start = Instant::now();
        let result = read.await;
        let cost = (start.elapsed() * period).min(LONGEST_PAUSE);
        let earliest = start.checked_sub(CREDIT).unwrap_or(start);
        *next = Some(next.map_or(earliest, |next| next.max(earliest)) + cost);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_take_one_percent_of_the_time_once_the_credit_is_used() {
        let throttle = Throttle::default();
        let reads = async |count| {
            let start = Instant::now();
            for _ in 0..count {
                throttle
                    .run(COMPARING, async {
                        tokio::time::sleep(Duration::from_millis(10)).await
                    })
                    .await;
            }
            start.elapsed().as_millis()
        };
        tokio::time::sleep(Duration::from_secs(3600)).await;
        assert_eq!(reads(20).await, 200);
        reads(20).await;
        assert_eq!(reads(100).await, 100_000);
    }
}
