//! Decides when the next scheduled backup is due.
//!
//! Scheduled times are whole multiples of the interval in UTC. The controller that is running at a scheduled time takes
//! that backup. If none is running, the backup is missed and is not caught up later. A scheduled backup is never taken
//! at or before the time of the newest backup, so IDs sort in creation order even if clocks are wrong. Retention and
//! restore rely on that order.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::time::{SECONDS_PER_DAY, Utc};

/// The maximum number of seconds that a scheduled backup may start late; see [`Interval::max_start_delay`].
const MAX_DELAY_SECS: u64 = 60;

/// The interval between scheduled backups: a whole number of seconds that divides a day evenly, so that every day has
/// the same scheduled times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Interval(u64);

/// The error for an interval that does not divide a day evenly.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
#[display("{_0:?} does not divide a day evenly into whole seconds; use an interval such as 15m")]
pub struct InvalidInterval(Duration);

impl core::error::Error for InvalidInterval {}

impl Default for Interval {
    fn default() -> Self {
        Self(15 * 60)
    }
}

impl Interval {
    /// Validates a backup interval.
    ///
    /// # Errors
    /// Fails if `length` is not a whole number of seconds or does not divide a day evenly.
    pub fn new(length: Duration) -> Result<Self, InvalidInterval> {
        let seconds = length.as_secs();
        let divides =
            seconds > 0 && SECONDS_PER_DAY.is_multiple_of(seconds) && length.subsec_nanos() == 0;
        divides
            .then_some(Self(seconds))
            .ok_or(InvalidInterval(length))
    }

    pub fn length(self) -> Duration {
        Duration::from_secs(self.0)
    }

    /// The latest scheduled time at or before `at`.
    pub fn latest_scheduled_time(self, at: Utc) -> Utc {
        at.minus(Duration::from_secs(at.unix_seconds() % self.0))
    }

    /// The first scheduled time after `at`.
    pub fn next_scheduled_time(self, at: Utc) -> Utc {
        self.latest_scheduled_time(at).plus(self.length())
    }

    /// How late a scheduled backup may still start: one minute, or a quarter of the interval if that is shorter.
    ///
    /// A new leader's controller must wait for the dead timeout and observe the cluster once before it may change
    /// anything, and a busy machine adds scheduling delay. Together these take less than a minute. The former
    /// controller's plan is in the store, so the tolerance never causes a duplicate backup. A longer tolerance would
    /// add a backup after each restart, too close to the next one.
    pub fn max_start_delay(self) -> Duration {
        Duration::from_secs(MAX_DELAY_SECS.min(self.0 / 4))
    }

    /// The ID for a repetition of the scheduled backup `failed` that starts `now`. `latest` is the latest ID in use.
    ///
    /// Returns `None` in the second half of the interval, where a repetition could displace the next scheduled backup.
    /// The ID is never a scheduled time, so a repetition is not repeated.
    pub fn retry_backup_id(
        self,
        failed: BackupId,
        latest: Option<BackupId>,
        now: Utc,
    ) -> Option<BackupId> {
        let (scheduled_time, backup) = (self.latest_scheduled_time(now), BackupId::from_time(now));
        let in_time =
            failed.time() == scheduled_time && now.since(scheduled_time) <= self.length() / 2;
        (in_time && backup > failed && Some(backup) > latest).then_some(backup)
    }

    /// The ID for a manual backup: the current second, or the next one if the current second is a scheduled time.
    pub fn manual_backup_id(self, now: Utc) -> BackupId {
        match self.latest_scheduled_time(now) == now && self.0 > 1 {
            true => BackupId::from_time(now.plus(Duration::from_secs(1))),
            false => BackupId::from_time(now),
        }
    }
}

/// The state that determines whether a scheduled backup is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleInput {
    pub now: Utc,
    /// The scheduled and final backups in the store.
    pub existing_backups: Observed<ScheduledBackups>,
    pub hold_reason: Option<HoldReason>,
}

/// The scheduled and final backups in the store, including unfinished ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduledBackups {
    /// The newest backup without a tombstone. Deleting a backup with a wrong date therefore unblocks the schedule.
    pub newest: Option<BackupId>,
    /// The backups with a tombstone. Their IDs cannot be reused.
    pub tombstoned: BTreeSet<BackupId>,
}

/// Why backups are on hold. Scheduled backups that are skipped for one of these reasons do not count as missed.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum HoldReason {
    /// The cluster has no collections. An empty cluster is never backed up, because it may have just lost all its data.
    #[display("there are no collections to back up")]
    NoCollections,
    /// An operator has paused the controller, or backups are disabled.
    #[display("backups are paused or disabled")]
    PausedOrDisabled,
}

/// The result of one check of the schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleCheck {
    /// Whether a backup is due.
    pub verdict: ScheduleVerdict,
    /// The number of scheduled backups missed since the last check, capped at one day's worth.
    pub missed_backups: u64,
    /// A clock problem that needs an operator's attention.
    pub clock_error: Option<ClockError>,
}

/// Whether a backup is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScheduleVerdict {
    /// The backup with this ID is due now.
    Due(BackupId),
    NotDue {
        /// The next scheduled time at which a backup can be due.
        until: Utc,
        /// Why no backup is due now.
        why: NotDueReason,
    },
}

#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum NotDueReason {
    /// The backup for the current interval has already been planned or finished.
    #[display("the backup for this interval has already been started")]
    AlreadyStarted,
    /// The backup for the current interval was aborted or deleted.
    #[display("the backup for this interval was aborted or deleted")]
    CurrentBackupTombstoned,
    /// The current interval has no backup, and it is too late to start one.
    #[display("the backup scheduled for {scheduled_time} was not started in time")]
    StartWindowMissed {
        /// The scheduled time that was missed.
        scheduled_time: Utc,
    },
    /// The newest backup is dated after the current interval, so a clock is or was wrong.
    #[display("the newest backup, {newest}, is dated after the current interval")]
    NewestIsInFuture {
        /// The ID of the backup that is dated in the future.
        newest: BackupId,
    },
    /// The backups in the store could not be read. Holds the error message.
    #[display("cannot read the backups in the store: {_0}")]
    BackupsUnreadable(String),
    #[display("{_0}")]
    BackupsOnHold(HoldReason),
}

/// The wall clock is inconsistent with the date of the newest backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockError {
    /// The newest backup is dated more than two intervals in the future. No scheduled backup is taken until then.
    BehindNewestBackup {
        /// The ID of the newest backup.
        newest: BackupId,
        /// The current wall-clock time.
        now: Utc,
    },
    /// The newest backup is more than a day old: either the service was stopped for that long, or the clock is ahead.
    FarAheadOfNewestBackup {
        /// The ID of the newest backup.
        newest: BackupId,
        /// The current wall-clock time.
        now: Utc,
    },
}

impl ScheduleInput {
    fn newest(&self) -> Option<BackupId> {
        self.existing_backups.known()?.newest
    }
}

/// The backup schedule of one controller. It tracks which scheduled times have been accounted for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    interval: Interval,
    /// The latest scheduled time that is accounted for: it has a backup, was counted as missed, or precedes this
    /// controller's start.
    settled: Utc,
}

impl BackupSchedule {
    /// Creates the schedule of a controller that started at `began`. The controller is not responsible for earlier
    /// scheduled times, except one that is still within the tolerance.
    pub fn new(interval: Interval, began: Utc) -> Self {
        let earliest = began.minus(interval.max_start_delay());
        let own = match interval.latest_scheduled_time(earliest) == earliest {
            true => earliest,
            false => interval.next_scheduled_time(earliest),
        };
        Self {
            interval,
            settled: own.minus(interval.length()),
        }
    }

    /// Checks whether a backup is due, counts missed backups, and checks the clock against the newest backup.
    pub fn tick(&mut self, input: &ScheduleInput) -> ScheduleCheck {
        let newest = input.newest();
        ScheduleCheck {
            verdict: self.verdict(input),
            missed_backups: self.count_missed(input),
            clock_error: newest.and_then(|newest| self.clock_error(newest, input.now)),
        }
    }

    fn verdict(&self, input: &ScheduleInput) -> ScheduleVerdict {
        let scheduled_time = self.interval.latest_scheduled_time(input.now);
        let newest = input.newest();
        let after = newest.map_or(input.now, |newest| newest.time().max(input.now));
        let not_yet = |why| ScheduleVerdict::NotDue {
            until: self.interval.next_scheduled_time(after),
            why,
        };
        if let Some(hold) = input.hold_reason {
            return not_yet(NotDueReason::BackupsOnHold(hold));
        }
        let taken = match &input.existing_backups {
            Observed::Known(taken) => taken,
            Observed::Unknown(why) => return not_yet(NotDueReason::BackupsUnreadable(why.clone())),
        };
        if let Some(newest) = newest {
            if newest.time() >= scheduled_time.plus(self.interval.length()) {
                return not_yet(NotDueReason::NewestIsInFuture { newest });
            }
            if newest.time() >= scheduled_time {
                return not_yet(NotDueReason::AlreadyStarted);
            }
        }
        if taken
            .tombstoned
            .contains(&BackupId::from_time(scheduled_time))
        {
            return not_yet(NotDueReason::CurrentBackupTombstoned);
        }
        if self.is_too_late(scheduled_time, input.now) {
            return not_yet(NotDueReason::StartWindowMissed { scheduled_time });
        }
        ScheduleVerdict::Due(BackupId::from_time(scheduled_time))
    }

    /// Counts the missed scheduled backups. Counts nothing while the store is unreadable, because another controller
    /// may have taken those backups.
    fn count_missed(&mut self, input: &ScheduleInput) -> u64 {
        let Observed::Known(known) = &input.existing_backups else {
            return 0;
        };
        let scheduled_time = self.interval.latest_scheduled_time(input.now);
        let taken = known
            .newest
            .map(|newest| self.interval.latest_scheduled_time(newest.time()));
        let last = match self.is_too_late(scheduled_time, input.now)
            || taken.is_some_and(|t| t >= scheduled_time)
        {
            true => scheduled_time,
            false => scheduled_time.minus(self.interval.length()),
        };
        let before = taken.map_or(self.settled, |taken| taken.max(self.settled));
        self.settled = self.settled.max(last);
        match input.hold_reason {
            Some(_) => 0,
            // Cap the count at one day, so that a clock jump is not reported as a year of missed backups.
            None => (last.since(before).as_secs() / self.interval.0)
                .min(SECONDS_PER_DAY / self.interval.0),
        }
    }

    fn is_too_late(&self, scheduled_time: Utc, now: Utc) -> bool {
        now.since(scheduled_time) > self.interval.max_start_delay()
    }

    fn clock_error(&self, newest: BackupId, now: Utc) -> Option<ClockError> {
        let day = Duration::from_secs(SECONDS_PER_DAY);
        // A clock that is only slightly behind catches up before any backup is missed.
        let behind = day.min(self.interval.length().saturating_mul(2));
        if newest.time().since(now) > behind {
            return Some(ClockError::BehindNewestBackup { newest, now });
        }
        let ahead = day.max(self.interval.length().saturating_mul(2));
        (now.since(newest.time()) > ahead)
            .then_some(ClockError::FarAheadOfNewestBackup { newest, now })
    }
}

/// The text omits the current time, because an alarm whose text changes is treated as a new alarm.
impl fmt::Display for ClockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BehindNewestBackup { newest, .. } => write!(
                f,
                "a backup is dated in the future: \
                 the newest backup, {newest}, is dated later than this node's clock, so no scheduled backup runs until \
                 then; correct the clock or, if that backup has the wrong date, move sets/{newest} out of the store \
                 (docs/runbook.md#change-files-in-the-store)"
            ),
            Self::FarAheadOfNewestBackup { newest, .. } => write!(
                f,
                "the system clock may be wrong: \
                 the newest backup, {newest}, is more than a day older than this node's clock; \
                 if the service was running during that time, check the system clock"
            ),
        }
    }
}
