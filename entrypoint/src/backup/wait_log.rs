//! Rate-limits the log messages that explain what a job is waiting for.

use std::time::Duration;

use tokio::time::Instant;

/// The minimum time between two log messages, so that a reason that changes constantly does not flood the log.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct WaitReasonLog {
    latest: Option<String>,
    /// The reason that was logged last, and when.
    logged: Option<(String, Instant)>,
}

impl WaitReasonLog {
    /// Records the current wait reason, and returns whether it should be logged.
    pub(crate) fn should_log(&mut self, reason: String) -> bool {
        let is_due =
            |(last, at): &(String, Instant)| *last != reason && at.elapsed() >= MIN_LOG_INTERVAL;
        let should_log = self.logged.as_ref().is_none_or(is_due);
        if should_log {
            self.logged = Some((reason.clone(), Instant::now()));
        }
        self.latest = Some(reason);
        should_log
    }

    /// Resets the state once the job is no longer waiting.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The latest wait reason, whether or not it was logged.
    pub(crate) fn latest_reason(&self) -> Option<&str> {
        self.latest.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reason_that_was_held_back_is_logged_later_and_once() {
        let mut log = WaitReasonLog::default();
        let mut logs = |reason: &str| log.should_log(reason.to_owned());
        assert_eq!([logs("brief"), logs("lasting")], [true, false]);
        for expected in [true, false] {
            tokio::time::advance(MIN_LOG_INTERVAL).await;
            assert_eq!(logs("lasting"), expected);
        }
    }
}
