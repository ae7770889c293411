//! Rate-limits the log messages that explain what a job is waiting for.

use std::time::{Duration, Instant};

/// The minimum time between two log messages, so that a reason that changes constantly does not flood the log.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The latest reason why a job is waiting, and when a reason was last logged.
#[derive(Debug, Default)]
pub(crate) struct WaitReasonLog(Option<(String, Instant)>);

impl WaitReasonLog {
    /// Records the current wait reason, and returns whether it should be logged.
    pub(crate) fn should_log(&mut self, reason: String) -> bool {
        let is_recent = |(_, at): &(String, Instant)| at.elapsed() < MIN_LOG_INTERVAL;
        let before = match &self.0 {
            Some(last) if last.0 == reason || is_recent(last) => Some(last.1),
            _ => None,
        };
        self.0 = Some((reason, before.unwrap_or_else(Instant::now)));
        before.is_none()
    }

    /// Resets the state once the job is no longer waiting.
    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    /// The latest wait reason, whether or not it was logged.
    pub(crate) fn latest_reason(&self) -> Option<&str> {
        self.0.as_ref().map(|(last, _)| last.as_str())
    }
}
