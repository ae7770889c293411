//! Qdrant's restart backoff and crash loop detection.

use std::time::Duration;

/// The number of consecutive exits, with no stable run between them, that counts as a crash loop.
const CRASH_LOOP: u32 = 5;

/// The bounds of the restart backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartPolicy {
    /// The delay after the first exit.
    pub min_delay: Duration,
    /// The maximum delay. If it is below `min`, `min` applies.
    pub max_delay: Duration,
    /// A run longer than this counts as stable and resets the delay to `min`.
    pub stable_after: Duration,
}

/// Counts Qdrant's exits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QdrantExitTracker {
    streak: u32,
    total: u64,
}

/// When to restart Qdrant after an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartDecision {
    /// How long to wait before the next start: `min`, doubled with every consecutive exit, up to `max`.
    pub delay: Duration,
    /// The number of consecutive exits with no stable run between them, including this one.
    streak: u32,
    /// Whether Qdrant has exited often enough in a row to count as a crash loop.
    pub crash_loop: bool,
}

impl QdrantExitTracker {
    /// Records the exit of a child process that ran for `uptime`.
    pub fn on_exit(&mut self, policy: &RestartPolicy, uptime: Duration) -> RestartDecision {
        if uptime > policy.stable_after {
            self.streak = 0;
        }
        let doublings = self.streak;
        self.streak = self.streak.saturating_add(1);
        self.total = self.total.saturating_add(1);
        let factor = 2u32.saturating_pow(doublings);
        let delay = policy
            .min_delay
            .saturating_mul(factor)
            .min(policy.max_delay)
            .max(policy.min_delay);
        RestartDecision {
            delay,
            streak: self.streak,
            crash_loop: self.streak >= CRASH_LOOP,
        }
    }

    /// Ends a crash loop whose cause has been removed.
    pub fn reset_crash_loop(&mut self) {
        self.streak = 0;
    }

    /// Whether the recent exits form a crash loop. Ignores how long the current process has been running.
    #[must_use]
    pub fn is_crash_loop(&self) -> bool {
        self.streak >= CRASH_LOOP
    }

    #[must_use]
    pub fn total_exits(&self) -> u64 {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const POLICY: RestartPolicy = RestartPolicy {
        min_delay: Duration::from_millis(500),
        max_delay: Duration::from_secs(30),
        stable_after: Duration::from_secs(60),
    };

    #[test]
    fn the_backoff_doubles_up_to_its_maximum_and_resets_after_a_stable_run() {
        let mut r = QdrantExitTracker::default();
        let short = Duration::from_secs(1);
        let waits: Vec<u128> = (0..8)
            .map(|_| r.on_exit(&POLICY, short).delay.as_millis())
            .collect();
        assert_eq!(waits, [500, 1000, 2000, 4000, 8000, 16000, 30000, 30000]);
        assert_eq!(
            r.on_exit(&POLICY, POLICY.stable_after).streak,
            9,
            "a run of exactly the threshold does not reset the streak"
        );
        let after = r.on_exit(&POLICY, POLICY.stable_after + Duration::from_nanos(1));
        assert_eq!(
            after,
            RestartDecision {
                delay: POLICY.min_delay,
                streak: 1,
                crash_loop: false
            },
            "a stable run resets the streak"
        );
        assert_eq!(r.total_exits(), 10);
    }

    #[test]
    fn five_in_a_row_are_a_crash_loop() {
        let mut r = QdrantExitTracker::default();
        let loops: Vec<bool> = (0..6)
            .map(|_| r.on_exit(&POLICY, Duration::ZERO).crash_loop)
            .collect();
        assert_eq!(loops, [false, false, false, false, true, true]);
    }

    proptest! {
        #[test]
        fn waits_are_bounded_and_never_shrink_within_a_streak(
            min in 0u64..5_000, above in 0u64..100_000, calm in 0u64..100_000,
            runs in prop::collection::vec(0u64..200_000, 1..80),
        ) {
            let ms = Duration::from_millis;
            let policy = RestartPolicy { min_delay: ms(min), max_delay: ms(min + above), stable_after: ms(calm) };
            let mut restarts = QdrantExitTracker::default();
            let mut before: Option<RestartDecision> = None;
            for run in runs {
                let now = restarts.on_exit(&policy, ms(run));
                prop_assert!(now.delay >= policy.min_delay && now.delay <= policy.max_delay);
                prop_assert_eq!(now.crash_loop, now.streak >= CRASH_LOOP);
                match before {
                    Some(b) if run <= calm => {
                        prop_assert_eq!(now.streak, b.streak + 1);
                        prop_assert!(now.delay >= b.delay);
                    }
                    _ => prop_assert_eq!((now.streak, now.delay), (1, policy.min_delay)),
                }
                before = Some(now);
            }
        }

        #[test]
        fn no_bounds_make_it_overflow(min in any::<u64>(), max in any::<u64>(), exits in 1usize..200) {
            let s = Duration::from_secs;
            let policy = RestartPolicy { min_delay: s(min), max_delay: s(max), stable_after: Duration::MAX };
            let mut restarts = QdrantExitTracker::default();
            for _ in 0..exits {
                let delay = restarts.on_exit(&policy, Duration::ZERO).delay;
                prop_assert!(delay >= s(min) && delay <= s(max.max(min)));
            }
        }
    }
}
