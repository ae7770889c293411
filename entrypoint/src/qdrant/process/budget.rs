//! Divides the time between ECS's SIGTERM and SIGKILL among the shutdown steps. It does not read a clock.

use std::time::Duration;

use nix::sys::signal::Signal;
use thiserror::Error;

/// How long Qdrant needs to exit after SIGTERM while clients keep their connections busy: its HTTP server serves them
/// for up to 30 s, and then it closes its shards (30.4 s measured).
pub(crate) const CONNECTION_DRAIN_TIME: Duration = Duration::from_secs(32);

/// The time reserved for Qdrant to close its shards after SIGINT (0.3 s measured with small shards).
pub(crate) const SHARD_CLOSE_TIME: Duration = Duration::from_secs(10);

/// The time from SIGTERM to the orchestrator's SIGKILL, in three parts: the *linger* time, in which Qdrant keeps
/// serving clients that still have its address; Qdrant's grace period; and a final *margin*, in which the entrypoint
/// kills Qdrant if necessary and exits with Qdrant's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopBudget {
    timeout: Duration,
    margin: Duration,
    linger: Duration,
}

/// The error returned when the linger time and the margin together use up the whole stop timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "stop timeout {timeout:?} leaves Qdrant no time to exit: margin {exit_margin:?} and linger {linger:?} use all \
     of it; raise ENTRYPOINT_STOP_TIMEOUT (and the task's stopTimeout) or lower \
     ENTRYPOINT_STOP_MARGIN or ENTRYPOINT_STOP_LINGER"
)]
pub struct BadStopBudget {
    /// Time between SIGTERM and the orchestrator's SIGKILL.
    pub timeout: Duration,
    /// The time at the end that is reserved for the entrypoint's own exit.
    pub exit_margin: Duration,
    /// How long Qdrant keeps serving after SIGTERM.
    pub linger: Duration,
}

impl StopBudget {
    /// Checks that `linger` and `margin` leave Qdrant some time to exit.
    ///
    /// # Errors
    /// [`BadStopBudget`] when `margin + linger >= timeout`.
    pub fn new(
        timeout: Duration,
        margin: Duration,
        linger: Duration,
    ) -> Result<Self, BadStopBudget> {
        if margin.saturating_add(linger) >= timeout {
            return Err(BadStopBudget {
                timeout,
                exit_margin: margin,
                linger,
            });
        }
        Ok(Self {
            timeout,
            margin,
            linger,
        })
    }

    /// The time after SIGTERM at which Qdrant is killed: `timeout - margin`.
    #[must_use]
    pub fn kill_after(&self) -> Duration {
        self.timeout.saturating_sub(self.margin)
    }

    /// How much longer Qdrant should keep serving. `elapsed` is the time since SIGTERM.
    #[must_use]
    pub fn serving_time_left(&self, elapsed: Duration) -> Duration {
        self.linger.saturating_sub(elapsed)
    }

    /// Chooses the signal that stops Qdrant. `elapsed` is the time since the entrypoint received SIGTERM.
    ///
    /// SIGTERM drains client connections, and is used if there is enough time. On SIGINT, Qdrant drops the connections,
    /// closes its shards cleanly and exits within a second, which is better than being killed. Acknowledged writes are
    /// on disk either way (conformance test `sigint_under_load_loses_nothing`).
    #[must_use]
    pub fn choose_stop_signal(&self, elapsed: Duration) -> Signal {
        if self.grace_period(elapsed) >= CONNECTION_DRAIN_TIME {
            Signal::SIGTERM
        } else {
            Signal::SIGINT
        }
    }

    /// The time left for handing replicas over to other tasks. `elapsed` is the time since SIGTERM. A third of the
    /// budget, at most [`SHARD_CLOSE_TIME`], is reserved for Qdrant's exit.
    #[must_use]
    pub fn hand_over_time_left(&self, elapsed: Duration) -> Duration {
        let kill = self.kill_after();
        kill.saturating_sub((kill / 3).min(SHARD_CLOSE_TIME))
            .saturating_sub(elapsed)
    }

    /// How much longer this peer stays in the Raft cluster; once it has left, its clients get errors. `elapsed` is the
    /// time since SIGTERM. Half of the handover time is reserved for leaving, so that the cluster does not have to wait
    /// until it can declare the peer dead.
    #[must_use]
    pub fn time_until_leaving_raft(&self, elapsed: Duration) -> Duration {
        let most = self.hand_over_time_left(Duration::ZERO) / 2;
        self.linger.min(most).saturating_sub(elapsed)
    }

    /// The grace period for [`Child::stop`](super::Child::stop), or zero once the deadline has passed. `elapsed` is the
    /// time since SIGTERM.
    #[must_use]
    pub fn grace_period(&self, elapsed: Duration) -> Duration {
        self.kill_after().saturating_sub(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn s(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    #[test]
    fn the_defaults_leave_qdrant_22_seconds() {
        let b = StopBudget::new(s(30), s(3), s(5)).unwrap();
        assert_eq!(b.kill_after(), s(27));
        assert_eq!(b.serving_time_left(s(0)), s(5));
        assert_eq!(b.serving_time_left(s(2)), s(3));
        assert_eq!(b.grace_period(s(5)), s(22));
        assert_eq!(b.grace_period(s(40)), s(0));
    }

    #[test]
    fn the_handover_gets_the_time_that_qdrant_does_not_need() {
        let default = StopBudget::new(s(30), s(3), s(5)).unwrap();
        assert_eq!(default.hand_over_time_left(s(0)), s(18));
        assert_eq!(default.hand_over_time_left(s(20)), s(0));
        let long = StopBudget::new(s(120), s(3), s(5)).unwrap();
        assert_eq!(long.hand_over_time_left(s(7)), s(100));
        assert_eq!(default.time_until_leaving_raft(s(1)), s(4));
        let serves_long = StopBudget::new(s(30), s(3), s(20)).unwrap();
        assert_eq!(serves_long.time_until_leaving_raft(s(0)), s(9));
    }

    #[test]
    fn connections_are_drained_only_if_there_is_enough_time() {
        let short = StopBudget::new(s(30), s(3), s(5)).unwrap();
        assert_eq!(short.choose_stop_signal(s(5)), Signal::SIGINT);
        let long = StopBudget::new(s(60), s(3), s(5)).unwrap();
        assert_eq!(long.choose_stop_signal(s(5)), Signal::SIGTERM);
        assert_eq!(long.choose_stop_signal(s(25)), Signal::SIGTERM);
        assert_eq!(
            long.choose_stop_signal(s(26)),
            Signal::SIGINT,
            "too late to drain"
        );
    }

    #[test]
    fn a_budget_without_time_for_qdrant_is_refused_and_says_what_to_do() {
        let e = StopBudget::new(s(5), s(3), s(2)).unwrap_err();
        assert!(e.to_string().contains("ENTRYPOINT_STOP_TIMEOUT"), "{e}");
        assert!(StopBudget::new(s(0), s(0), s(0)).is_err());
        assert!(StopBudget::new(s(1), Duration::MAX, Duration::MAX).is_err());
    }

    proptest! {
        #[test]
        fn the_kill_is_never_later_than_timeout_minus_margin(
            timeout in 0u64..200_000, margin in 0u64..200_000, linger in 0u64..200_000,
            elapsed in 0u64..400_000,
        ) {
            let ms = Duration::from_millis;
            let Ok(b) = StopBudget::new(ms(timeout), ms(margin), ms(linger)) else {
                prop_assert!(margin + linger >= timeout);
                return Ok(());
            };
            prop_assert!(b.serving_time_left(ms(0)) < b.kill_after());
            let kill_at = ms(elapsed) + b.grace_period(ms(elapsed));
            prop_assert_eq!(kill_at, ms(elapsed.max(timeout - margin)));
        }
    }
}
