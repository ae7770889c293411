//! Decides when the next scheduled backup is due.
//!
//! Scheduled times are complete multiples of the interval, by UTC. A scheduled time belongs to the
//! controller that sees it begin; one that nobody saw begin is missed, and nothing is made up for.
//! The rule that no scheduled time is taken at or before the newest backup's makes the order of the
//! names the order in which backups were made, whatever clocks do; retention and restore rely on
//! it.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeSet;

use derive_more::Display;

use crate::observed::Observed;
use crate::records::backup::ids::BackupId;
use crate::time::{DAY, Utc};

/// The longest time after its beginning in which a scheduled time may still be taken, see
/// [`Interval::tolerance`].
const LATEST: u64 = 60;

/// From one scheduled time to the next: whole seconds that divide a day, so that every day has the
/// same scheduled times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Interval(u64);

/// An interval that does not divide a day into scheduled times.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
#[display("{_0:?} does not divide a day into equal parts of whole seconds: 15 minutes do")]
pub struct BadInterval(Duration);

impl core::error::Error for BadInterval {}

impl Default for Interval {
    /// A quarter of an hour.
    fn default() -> Self {
        Self(15 * 60)
    }
}

impl Interval {
    /// The interval of this length.
    ///
    /// # Errors
    /// It does not divide a day, or is not of whole seconds.
    pub fn new(length: Duration) -> Result<Self, BadInterval> {
        let seconds = length.as_secs();
        let divides = seconds > 0 && DAY.is_multiple_of(seconds) && length.subsec_nanos() == 0;
        divides.then_some(Self(seconds)).ok_or(BadInterval(length))
    }

    /// Its length.
    pub fn length(self) -> Duration {
        Duration::from_secs(self.0)
    }

    /// The scheduled time in which this moment is: when that began.
    pub fn scheduled_time(self, at: Utc) -> Utc {
        at.minus(Duration::from_secs(at.unix() % self.0))
    }

    /// The scheduled time after the one in which this moment is.
    pub fn next(self, at: Utc) -> Utc {
        self.scheduled_time(at).plus(self.length())
    }

    /// For so long after its beginning a scheduled time can be taken: a minute, or a quarter of a
    /// short interval.
    ///
    /// A new leader's controller needs a gone time-out and a first survey until it may change
    /// anything, and a process on a busy machine its time to be scheduled: together less than a
    /// minute. The plan of the former controller stands in the store, so nobody takes a scheduled
    /// time twice for that. What comes later would be an extra backup after a restart, too near to
    /// the next.
    pub fn tolerance(self) -> Duration {
        Duration::from_secs(LATEST.min(self.0 / 4))
    }

    /// The name for a requested backup: this second, or the next when a scheduled time begins in
    /// it, whose name is the clock's.
    pub fn by_hand(self, now: Utc) -> BackupId {
        match self.scheduled_time(now) == now && self.0 > 1 {
            true => BackupId::at(now.plus(Duration::from_secs(1))),
            false => BackupId::at(now),
        }
    }
}

/// Whether the machine's clock is set right, as the task metadata says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synchronised {
    /// It is.
    Yes,
    /// It is known not to be.
    No,
    /// Nobody says. Most places have no such word, so it holds up nothing.
    Unknown,
}

/// What is looked at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleInput {
    /// The wall clock.
    pub now: Utc,
    /// What is known of the wall clock.
    pub synchronised: Synchronised,
    /// The backups in the store.
    pub taken: Observed<ScheduledBackups>,
    /// A backup that is being made.
    pub under_way: Option<BackupId>,
    /// Why no backup is wanted at all.
    pub hold: Option<HoldReason>,
}

/// The backups in the store that were not made by hand, finished or only planned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduledBackups {
    /// The newest one without a tombstone: a backup whose date is wrong does not count any more
    /// when a person deletes it.
    pub newest: Option<BackupId>,
    /// Those with a tombstone. Their names are taken.
    pub given_up: BTreeSet<BackupId>,
}

/// Why no backup is wanted. Scheduled times that pass meanwhile are not missed.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum HoldReason {
    /// There is no collection. An empty cluster never becomes a backup: it could be one that has
    /// just lost everything.
    #[display("there is no collection")]
    Empty,
    /// What was lost is not all back yet.
    #[display("a restore is not finished")]
    Restoring,
    /// Somebody asked for no changes, or a configuration for no backups.
    #[display("no backups are wanted")]
    Off,
}

/// What one look says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleCheck {
    /// Whether a backup is due.
    pub verdict: DueBackup,
    /// Scheduled times that have passed without a backup since the last look, at most a day of
    /// them.
    pub missed: u64,
    /// A person must look at the clock.
    pub alarm: Option<ClockError>,
}

/// Whether a backup is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DueBackup {
    /// This one, now.
    Due(BackupId),
    /// None.
    NotYet {
        /// The next scheduled time that can be due.
        until: Utc,
        /// Why none now.
        why: NotDueReason,
    },
}

/// Why no backup is due.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum NotDueReason {
    /// This scheduled time has its backup, or the plan for it.
    #[display("this scheduled time has its backup")]
    Taken,
    /// The backup of this scheduled time was given up or deleted.
    #[display("the backup of this scheduled time was given up")]
    GivenUp,
    /// This scheduled time has none, and began too long ago.
    #[display("nobody began the backup of {scheduled_time} in time")]
    TooLate {
        /// When it began.
        scheduled_time: Utc,
    },
    /// The newest backup is later than this scheduled time: a clock was wrong, then or now.
    #[display("the newest backup, {newest}, is later than this scheduled time")]
    Backwards {
        /// The newest backup.
        newest: BackupId,
    },
    /// The clock is known to be wrong.
    #[display("the clock of this task is not synchronised")]
    Unsynchronised,
    /// Which backups there are could not be read; for people.
    #[display("the backups in the store cannot be read: {_0}")]
    Unread(String),
    /// A backup is being made.
    #[display("backup {_0} is being made")]
    UnderWay(BackupId),
    /// None is wanted.
    #[display("{_0}")]
    Hold(HoldReason),
}

/// The clock and the backups do not go together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockError {
    /// The newest backup is later than now, by more than two scheduled times: none is made until
    /// then.
    Behind {
        /// The newest backup.
        newest: BackupId,
        /// The wall clock.
        now: Utc,
    },
    /// The newest backup is more than a day old: nothing was running for so long, or the clock is
    /// ahead.
    Ahead {
        /// The newest backup.
        newest: BackupId,
        /// The wall clock.
        now: Utc,
    },
}

impl ScheduleInput {
    fn newest(&self) -> Option<BackupId> {
        self.taken.known()?.newest
    }
}

/// One controller's watch over the clock: which scheduled times it has settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    interval: Interval,
    /// The last scheduled time that is taken, missed, or was not this controller's.
    settled: Utc,
}

impl BackupSchedule {
    /// The watch of a controller that began at this moment. Earlier scheduled times are not its
    /// own, but for one that can still be taken.
    pub fn new(interval: Interval, began: Utc) -> Self {
        let earliest = began.minus(interval.tolerance());
        let own = match interval.scheduled_time(earliest) == earliest {
            true => earliest,
            false => interval.next(earliest),
        };
        Self {
            interval,
            settled: own.minus(interval.length()),
        }
    }

    /// Looks once.
    pub fn tick(&mut self, sight: &ScheduleInput) -> ScheduleCheck {
        let newest = sight.newest();
        ScheduleCheck {
            verdict: self.verdict(sight),
            missed: self.settle(sight),
            alarm: newest.and_then(|newest| self.wrong(newest, sight.now)),
        }
    }

    fn verdict(&self, sight: &ScheduleInput) -> DueBackup {
        let scheduled_time = self.interval.scheduled_time(sight.now);
        let newest = sight.newest();
        let after = newest.map_or(sight.now, |newest| newest.time().max(sight.now));
        let not_yet = |why| DueBackup::NotYet {
            until: self.interval.next(after),
            why,
        };
        if let Some(hold) = sight.hold {
            return not_yet(NotDueReason::Hold(hold));
        }
        if sight.synchronised == Synchronised::No {
            return not_yet(NotDueReason::Unsynchronised);
        }
        let taken = match &sight.taken {
            Observed::Known(taken) => taken,
            Observed::Unknown(why) => return not_yet(NotDueReason::Unread(why.clone())),
        };
        if let Some(newest) = newest {
            if newest.time() >= scheduled_time.plus(self.interval.length()) {
                return not_yet(NotDueReason::Backwards { newest });
            }
            if newest.time() >= scheduled_time {
                return not_yet(NotDueReason::Taken);
            }
        }
        if taken.given_up.contains(&BackupId::at(scheduled_time)) {
            return not_yet(NotDueReason::GivenUp);
        }
        if self.is_over(scheduled_time, sight.now) {
            return not_yet(NotDueReason::TooLate { scheduled_time });
        }
        match sight.under_way {
            Some(backup) => not_yet(NotDueReason::UnderWay(backup)),
            None => DueBackup::Due(BackupId::at(scheduled_time)),
        }
    }

    /// Counts what was missed. While the backups cannot be read nothing is settled: another
    /// controller may have taken those scheduled times.
    fn settle(&mut self, sight: &ScheduleInput) -> u64 {
        let Observed::Known(known) = &sight.taken else {
            return 0;
        };
        let scheduled_time = self.interval.scheduled_time(sight.now);
        let taken = known
            .newest
            .map(|newest| self.interval.scheduled_time(newest.time()));
        let last = match self.is_over(scheduled_time, sight.now)
            || taken.is_some_and(|t| t >= scheduled_time)
        {
            true => scheduled_time,
            false => scheduled_time.minus(self.interval.length()),
        };
        let before = taken.map_or(self.settled, |taken| taken.max(self.settled));
        self.settled = self.settled.max(last);
        match sight.hold {
            Some(_) => 0,
            // A jump of the clock is no miss of a year of scheduled times.
            None => (last.since(before).as_secs() / self.interval.0).min(DAY / self.interval.0),
        }
    }

    fn is_over(&self, scheduled_time: Utc, now: Utc) -> bool {
        now.since(scheduled_time) > self.interval.tolerance()
    }

    fn wrong(&self, newest: BackupId, now: Utc) -> Option<ClockError> {
        let day = Duration::from_secs(DAY);
        // A clock that is a little behind catches up before anything is missed.
        let behind = day.min(self.interval.length().saturating_mul(2));
        if newest.time().since(now) > behind {
            return Some(ClockError::Behind { newest, now });
        }
        let ahead = day.max(self.interval.length().saturating_mul(2));
        (now.since(newest.time()) > ahead).then_some(ClockError::Ahead { newest, now })
    }
}

/// In words that do not change while it lasts: an alarm that moves on with the clock is a new one each time.
impl fmt::Display for ClockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Behind { newest, .. } => write!(
                f,
                "the newest backup, {newest}, is later than this task's clock: no backup is made until then; \
                 set the clock right, or, when that backup has the wrong time, delete it by hand"
            ),
            Self::Ahead { newest, .. } => write!(
                f,
                "the newest backup, {newest}, is more than a day older than this task's clock: \
                 look at the clock when the service was running meanwhile"
            ),
        }
    }
}
