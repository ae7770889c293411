//! How a leader job describes the work that it is expected to advance.

use std::fmt::Display;
use std::time::{Duration, Instant};

use planner::alarms::stalls::{DueWork, MAX_TIME_WITHOUT_PROGRESS};

/// A piece of work that raises `job_stalled` if it makes no progress.
#[derive(Clone, Debug)]
pub(crate) struct ProgressDeadline {
    work: String,
    advanced: Option<Instant>,
    limit: Duration,
    reason: String,
}

impl ProgressDeadline {
    /// `work` identifies the work within its job. `advanced` is when it last made progress, or `None` if the job has
    /// seen none: the start of a term is not progress. `reason` is what last held it up, and may be empty.
    pub(crate) fn new(work: impl Display, advanced: Option<Instant>, reason: impl Display) -> Self {
        Self {
            work: work.to_string(),
            advanced,
            limit: MAX_TIME_WITHOUT_PROGRESS,
            reason: reason.to_string(),
        }
    }

    /// Extends the limit by the time that healthy work takes from one progress to the next.
    pub(crate) fn extended_by(mut self, interval: Duration) -> Self {
        self.limit = self.limit.saturating_add(interval);
        self
    }

    /// Removes the limit's allowance, for work that is known never to advance.
    pub(super) fn expiring_immediately(mut self) -> Self {
        self.limit = Duration::ZERO;
        self
    }

    /// The planner's view of this work at `now`.
    pub(crate) fn to_due_work(&self, job: &'static str, now: Instant) -> DueWork<'_> {
        DueWork {
            job,
            work_id: &self.work,
            idle_for: self.advanced.map(|at| now.saturating_duration_since(at)),
            max_idle: self.limit,
            last_obstacle: &self.reason,
        }
    }
}

/// When a piece of work last made progress, and what has held it up since.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    advanced: Option<Instant>,
    reason: String,
}

impl Progress {
    /// Records that the work has made progress, or that there is nothing to do.
    pub(crate) fn record_progress(&mut self) {
        self.advanced = Some(Instant::now());
        self.reason.clear();
    }

    /// Records earlier progress, such as that of another leader.
    pub(crate) fn record_earlier_progress(&mut self, age: Duration) {
        self.advanced = self.advanced.max(Instant::now().checked_sub(age));
    }

    pub(crate) fn set_stall_reason(&mut self, reason: impl Display) {
        self.reason = reason.to_string();
    }

    pub(crate) fn deadline_for(&self, work: &str) -> ProgressDeadline {
        ProgressDeadline::new(work, self.advanced, &self.reason)
    }
}
