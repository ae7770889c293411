//! Decides when a background job of the leader has stalled.
//!
//! Each piece of due work has a clock that only progress resets, so the cause of a stall does not matter. The clock
//! counts this task's time as the leader, over several terms: a job that starts again with every election may never
//! reach its work.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{ActiveAlarm, AlarmName};

/// How long due work may go without progress. It is independent of the configured intervals, which can be shorter than
/// a delay on a busy machine.
pub const MAX_TIME_WITHOUT_PROGRESS: Duration = Duration::from_secs(30 * 60);
/// How long work may be unlisted without losing its clock. The job of a new term needs some time to find its work.
const UNLISTED: Duration = Duration::from_secs(60);
/// The most that one observation adds to a clock. After a longer gap it is unknown whether this task was the leader.
const LONGEST_STEP: Duration = Duration::from_secs(60);

/// A piece of work that a job is expected to advance.
#[derive(Clone, Copy, Debug)]
pub struct DueWork<'a> {
    pub job: &'static str,
    /// Identifies the work within its job.
    pub work_id: &'a str,
    /// The time since the work last made progress; `None` if the job has seen none.
    pub idle_for: Option<Duration>,
    /// How long the work may go without progress.
    pub max_idle: Duration,
    /// What last held the work up; empty if nothing is known.
    pub last_obstacle: &'a str,
}

/// Whether this task's jobs are expected to make progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobRunnerRole {
    /// Another task is the leader, or none is.
    Follower,
    /// This task is the leader, but its jobs wait for an operator's pause or a running restore.
    LeaderWithJobsPaused,
    Leader,
}

/// The clocks of the work that this task's jobs have listed.
#[derive(Debug, Default)]
pub struct StallTracker(BTreeMap<(&'static str, String), Clock>);

#[derive(Debug, Default)]
struct Clock {
    waited: Duration,
    /// The highest limit since the last progress, so that a long attempt does not count as a stall once it is cut off.
    limit: Duration,
    /// How long the work has been unlisted while this task was the leader.
    unlisted: Duration,
    /// How long this task has been a follower.
    deposed: Duration,
    /// Whether a term has ended since the last progress.
    interrupted: bool,
}

impl StallTracker {
    /// Advances the clocks by `passed`, and returns `job_stalled` if any of the `due` work is over its limit.
    pub fn observe(
        &mut self,
        passed: Duration,
        duty: JobRunnerRole,
        due: &[DueWork<'_>],
    ) -> Option<ActiveAlarm> {
        if duty == JobRunnerRole::Follower {
            // After the limit, another leader has had the time to do the work or to raise the alarm itself.
            self.0.retain(|_, clock| {
                clock.interrupted = true;
                clock.deposed = clock.deposed.saturating_add(passed);
                clock.deposed <= clock.limit
            });
            return None;
        }
        let passed = passed.min(LONGEST_STEP);
        for clock in self.0.values_mut() {
            clock.deposed = Duration::ZERO;
            clock.unlisted = clock.unlisted.saturating_add(passed);
        }
        let counted = match duty {
            JobRunnerRole::Leader => passed,
            _ => Duration::ZERO,
        };
        // For each job, its first stalled work with the reason, and the number of others.
        let mut stalled: BTreeMap<&str, (&str, &str, usize)> = BTreeMap::new();
        for due in due {
            let clock = self.0.entry((due.job, due.work_id.to_owned())).or_default();
            clock.advance(counted, due);
            if clock.waited >= clock.limit {
                let reason = match (due.last_obstacle, clock.interrupted) {
                    ("", true) => "the leader changes before the work is done",
                    ("", false) => "the job reports no error",
                    (reason, _) => reason,
                };
                stalled
                    .entry(due.job)
                    .and_modify(|(_, _, others)| *others += 1)
                    .or_insert((due.work_id, reason, 0));
            }
        }
        self.0.retain(|_, clock| clock.unlisted <= UNLISTED);
        let texts = stalled
            .into_iter()
            .map(|(job, (work, reason, others))| match others {
                0 => format!("the {job} job has stalled on {work}: {reason}"),
                _ => format!("the {job} job has stalled on {work} (and {others} more): {reason}"),
            });
        let text = texts.reduce(|one, other| format!("{one}; {other}"))?;
        Some(ActiveAlarm::new(AlarmName::JobStalled, text))
    }
}

impl Clock {
    fn advance(&mut self, counted: Duration, due: &DueWork<'_>) {
        self.unlisted = Duration::ZERO;
        self.waited = self.waited.saturating_add(counted);
        if let Some(idle) = due.idle_for.filter(|idle| *idle < self.waited) {
            *self = Self {
                waited: idle,
                ..Self::default()
            };
        }
        self.limit = self.limit.max(due.max_idle);
    }
}

#[cfg(test)]
mod tests {
    use super::JobRunnerRole::{Follower, Leader, LeaderWithJobsPaused};
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const STUCK: DueWork<'static> = DueWork {
        job: "comparison",
        work_id: "shard c/0",
        idle_for: None,
        max_idle: MAX_TIME_WITHOUT_PROGRESS,
        last_obstacle: "",
    };

    /// Observes once a minute, and returns the alarm's text after the last observation.
    fn after(
        stalls: &mut StallTracker,
        minutes: u32,
        duty: JobRunnerRole,
        due: &[DueWork<'_>],
    ) -> Option<String> {
        let mut alarm = None;
        for _ in 0..minutes {
            alarm = stalls.observe(MINUTE, duty, due);
        }
        alarm.map(|alarm| alarm.message)
    }

    #[test]
    fn one_alarm_names_each_stalled_job_with_its_reason_until_it_advances() {
        let stalls = &mut StallTracker::default();
        let refused = DueWork {
            last_obstacle: "refused",
            ..STUCK
        };
        let second = DueWork {
            work_id: "shard c/1",
            ..STUCK
        };
        let other = DueWork {
            job: "backup",
            work_id: "pruning",
            ..STUCK
        };
        assert_eq!(after(stalls, 29, Leader, &[refused, second, other]), None);
        assert_eq!(
            after(stalls, 1, Leader, &[refused, second, other]).unwrap(),
            "the backup job has stalled on pruning: the job reports no error; \
             the comparison job has stalled on shard c/0 (and 1 more): refused"
        );
        let advancing = DueWork {
            idle_for: Some(MINUTE * 29),
            ..STUCK
        };
        assert_eq!(after(stalls, 1, Leader, &[advancing]), None);
        assert_eq!(after(stalls, 10_000, Leader, &[advancing]), None);
    }

    #[test]
    fn old_progress_does_not_count_against_a_new_leader() {
        let stalls = &mut StallTracker::default();
        let old = DueWork {
            idle_for: Some(MAX_TIME_WITHOUT_PROGRESS * 100),
            ..STUCK
        };
        assert_eq!(after(stalls, 29, Leader, &[old]), None);
        assert!(after(stalls, 1, Leader, &[old]).is_some());
    }

    #[test]
    fn a_pause_stops_the_clock_without_resetting_it() {
        let stalls = &mut StallTracker::default();
        assert_eq!(after(stalls, 20, Leader, &[STUCK]), None);
        assert_eq!(
            after(stalls, 7 * 24 * 60, LeaderWithJobsPaused, &[STUCK]),
            None
        );
        assert_eq!(after(stalls, 9, Leader, &[STUCK]), None);
        assert!(after(stalls, 1, Leader, &[STUCK]).is_some());
    }

    #[test]
    fn short_terms_add_up() {
        let stalls = &mut StallTracker::default();
        for _ in 0..9 {
            // The job of a new term lists its work only after a while.
            assert_eq!(after(stalls, 1, Leader, &[]), None);
            assert_eq!(after(stalls, 3, Leader, &[STUCK]), None);
            assert_eq!(after(stalls, 20, Follower, &[]), None);
        }
        let text = after(stalls, 3, Leader, &[STUCK]).unwrap();
        assert!(text.ends_with("the leader changes before the work is done"));
    }

    #[test]
    fn a_clock_is_dropped_after_a_long_term_of_another_leader_or_when_the_work_is_not_due() {
        for (minutes, duty) in [(31, Follower), (2, Leader)] {
            let stalls = &mut StallTracker::default();
            assert!(after(stalls, 30, Leader, &[STUCK]).is_some());
            assert_eq!(after(stalls, minutes, duty, &[]), None);
            assert_eq!(after(stalls, 29, Leader, &[STUCK]), None, "{duty:?}");
        }
    }

    #[test]
    fn the_limit_of_a_long_attempt_holds_until_the_next_progress() {
        let stalls = &mut StallTracker::default();
        let long = DueWork {
            max_idle: MAX_TIME_WITHOUT_PROGRESS * 4,
            ..STUCK
        };
        let advanced = DueWork {
            idle_for: Some(Duration::ZERO),
            ..STUCK
        };
        assert_eq!(after(stalls, 100, Leader, &[long]), None);
        assert_eq!(after(stalls, 19, Leader, &[STUCK]), None);
        assert_eq!(after(stalls, 1, Leader, &[advanced]), None);
        assert!(after(stalls, 30, Leader, &[STUCK]).is_some());
    }

    #[test]
    fn a_frozen_task_does_not_blame_its_jobs() {
        assert_eq!(
            StallTracker::default().observe(MAX_TIME_WITHOUT_PROGRESS, Leader, &[STUCK]),
            None
        );
    }
}
