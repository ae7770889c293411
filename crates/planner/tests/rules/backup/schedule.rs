//! Tests when a scheduled backup is due, and how missed backups are counted.

use std::assert_matches;
use std::time::Duration;

use planner::backup::schedule::{
    BackupSchedule, ClockError, HoldReason, Interval, NotDueReason, ScheduleCheck, ScheduleInput,
    ScheduleVerdict, ScheduledBackups,
};
use planner::observed::Observed;
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use proptest::prelude::*;

use crate::backup::sample::{at, backup_id};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn input(now: &str, newest: Option<&str>) -> ScheduleInput {
    ScheduleInput {
        now: at(now),
        existing_backups: known(newest.map(backup_id)),
        hold_reason: None,
    }
}

fn known(newest: Option<BackupId>) -> Observed<ScheduledBackups> {
    Observed::Known(ScheduledBackups {
        newest,
        ..ScheduledBackups::default()
    })
}

fn clock(began: &str) -> BackupSchedule {
    BackupSchedule::new(Interval::default(), at(began))
}

fn due(tick: &ScheduleCheck) -> Option<BackupId> {
    match tick.verdict {
        ScheduleVerdict::Due(backup) => Some(backup),
        ScheduleVerdict::NotDue { .. } => None,
    }
}

fn why(tick: &ScheduleCheck) -> NotDueReason {
    match &tick.verdict {
        ScheduleVerdict::NotDue { why, .. } => why.clone(),
        ScheduleVerdict::Due(backup) => panic!("{backup} is due"),
    }
}

#[test]
fn an_interval_divides_a_day() {
    for good in [1, 5, 60, 900, 3600, 86_400] {
        let length = Duration::from_secs(good);
        assert_eq!(Interval::new(length).unwrap().length(), length);
    }
    for bad in [0, 7, 17 * 60, 86_401, 172_800] {
        let refused = Interval::new(Duration::from_secs(bad)).expect_err("bad");
        assert!(refused.to_string().contains("such as 15m"), "{refused}");
    }
    assert!(Interval::new(Duration::from_millis(1500)).is_err());
    let hourly = Interval::new(Duration::from_secs(3600)).unwrap();
    assert_eq!(hourly.max_start_delay(), Duration::from_secs(60));
    assert_eq!(
        hourly.latest_scheduled_time(at("2028-02-29T23:59:59Z")),
        at("2028-02-29T23:00:00Z")
    );
    assert_eq!(
        hourly.next_scheduled_time(at("2028-02-29T23:59:59Z")),
        at("2028-03-01T00:00:00Z")
    );
}

#[test]
fn a_scheduled_time_is_due_when_it_begins_and_only_once() {
    let mut clock = clock("2026-02-28T09:03:00Z");
    let before = clock.tick(&input("2026-02-28T09:14:59Z", Some("20260228T090000Z")));
    assert_eq!(why(&before), NotDueReason::AlreadyStarted);
    let ScheduleVerdict::NotDue { until, .. } = before.verdict else {
        panic!("not due");
    };
    assert_eq!(until, at("2026-02-28T09:15:00Z"));
    let now = clock.tick(&input("2026-02-28T09:15:00Z", Some("20260228T090000Z")));
    assert_eq!(due(&now), Some(backup_id("20260228T091500Z")));
    let again = clock.tick(&input("2026-02-28T09:15:01Z", Some("20260228T091500Z")));
    assert_eq!(why(&again), NotDueReason::AlreadyStarted);
    assert_eq!(
        before.missed_backups + now.missed_backups + again.missed_backups,
        0
    );
}

#[test]
fn a_restart_takes_no_extra_backup() {
    // A restart shortly after the scheduled time takes no second backup if the backup's plan already exists.
    let mut early = clock("2026-02-28T09:15:20Z");
    let tick = early.tick(&input("2026-02-28T09:15:20Z", Some("20260228T091500Z")));
    assert_eq!(why(&tick), NotDueReason::AlreadyStarted);
    // After a restart shortly after the scheduled time, the backup is still due if it has no plan yet.
    let mut early = clock("2026-02-28T09:15:20Z");
    let tick = early.tick(&input("2026-02-28T09:15:20Z", Some("20260228T090000Z")));
    assert_eq!(due(&tick), Some(backup_id("20260228T091500Z")));
    // A controller that starts too long after the scheduled time skips the backup, but does not count it as missed.
    let mut late = clock("2026-02-28T09:17:00Z");
    let tick = late.tick(&input("2026-02-28T09:17:00Z", Some("20260228T090000Z")));
    let scheduled_time = at("2026-02-28T09:15:00Z");
    assert_eq!(
        why(&tick),
        NotDueReason::StartWindowMissed { scheduled_time }
    );
    assert_eq!(tick.missed_backups, 0);
    let tick = late.tick(&input("2026-02-28T09:30:00Z", Some("20260228T090000Z")));
    assert_eq!(
        (due(&tick), tick.missed_backups),
        (Some(backup_id("20260228T093000Z")), 0)
    );
}

#[test]
fn missed_backups_are_counted_and_not_caught_up() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    let newest = Some("20260228T090000Z");
    assert_eq!(
        clock
            .tick(&input("2026-02-28T09:00:10Z", newest))
            .missed_backups,
        0
    );
    // The process was suspended for a little over an hour.
    let tick = clock.tick(&input("2026-02-28T10:07:00Z", newest));
    assert_eq!((due(&tick), tick.missed_backups), (None, 4));
    assert_eq!(
        clock
            .tick(&input("2026-02-28T10:08:00Z", newest))
            .missed_backups,
        0
    );
    let tick = clock.tick(&input("2026-02-28T10:15:01Z", newest));
    assert_eq!(
        (due(&tick), tick.missed_backups),
        (Some(backup_id("20260228T101500Z")), 0)
    );
    // Another controller took the backups in between.
    let tick = clock.tick(&input("2026-02-28T11:20:00Z", Some("20260228T111500Z")));
    assert_eq!(
        (why(&tick), tick.missed_backups),
        (NotDueReason::AlreadyStarted, 0)
    );
}

#[test]
fn scheduled_time_that_passes_during_a_running_backup_is_missed() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    // The scheduler does not check the schedule while a backup runs.
    let done = clock.tick(&input("2026-02-28T09:15:40Z", Some("20260228T090000Z")));
    assert_eq!(
        due(&done),
        Some(backup_id("20260228T091500Z")),
        "it was done in time"
    );
    let late = input("2026-02-28T09:16:01Z", Some("20260228T090000Z"));
    assert_eq!(clock.tick(&late).missed_backups, 1);
}

#[test]
fn unreadable_store_starts_no_backup_and_counts_no_miss() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    let mut unread = input("2026-02-28T09:15:00Z", None);
    unread.existing_backups = Observed::Unknown("no answer".to_owned());
    assert_eq!(
        why(&clock.tick(&unread)),
        NotDueReason::BackupsUnreadable("no answer".to_owned())
    );
    unread.now = at("2026-02-28T09:46:00Z");
    assert_eq!(clock.tick(&unread).missed_backups, 0);
    let tick = clock.tick(&input("2026-02-28T09:47:00Z", Some("20260228T093000Z")));
    assert_eq!(
        tick.missed_backups, 1,
        "09:45; another controller took the others"
    );
}

#[test]
fn scheduled_times_during_a_hold_are_not_missed() {
    for hold in [HoldReason::NoCollections, HoldReason::PausedOrDisabled] {
        let mut clock = clock("2026-02-28T09:00:00Z");
        let mut held = input("2026-02-28T11:02:00Z", None);
        held.hold_reason = Some(hold);
        let tick = clock.tick(&held);
        assert_eq!(
            (why(&tick), tick.missed_backups),
            (NotDueReason::BackupsOnHold(hold), 0)
        );
        let tick = clock.tick(&input("2026-02-28T11:15:00Z", None));
        assert_eq!(
            (due(&tick), tick.missed_backups),
            (Some(backup_id("20260228T111500Z")), 0)
        );
    }
}

#[test]
fn a_clock_that_went_back_makes_no_backup_until_it_has_caught_up() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    let newest = "20260228T090000Z";
    let tick = clock.tick(&input("2026-02-28T08:20:00Z", Some(newest)));
    assert_eq!(
        why(&tick),
        NotDueReason::NewestIsInFuture {
            newest: backup_id(newest)
        }
    );
    let ScheduleVerdict::NotDue { until, .. } = tick.verdict else {
        panic!("not due");
    };
    assert_eq!(until, at("2026-02-28T09:15:00Z"));
    let alarm = ClockError::BehindNewestBackup {
        newest: backup_id(newest),
        now: at("2026-02-28T08:20:00Z"),
    };
    assert_eq!(tick.clock_error, Some(alarm));
    // A clock that is behind by up to two intervals raises no alarm.
    let tick = clock.tick(&input("2026-02-28T08:59:59Z", Some(newest)));
    assert_eq!(
        (why(&tick), tick.clock_error),
        (
            NotDueReason::NewestIsInFuture {
                newest: backup_id(newest)
            },
            None
        )
    );
    let tick = clock.tick(&input("2026-02-28T09:15:00Z", Some(newest)));
    assert_eq!(
        (due(&tick), tick.missed_backups),
        (Some(backup_id("20260228T091500Z")), 0)
    );
}

#[test]
fn clock_that_is_off_by_a_year_raises_an_alarm_in_both_directions() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    let ahead = clock.tick(&input("2027-02-28T09:00:00Z", Some("20260228T090000Z")));
    assert_eq!(
        due(&ahead),
        Some(backup_id("20270228T090000Z")),
        "it may have been off for a year"
    );
    assert_matches!(
        ahead.clock_error,
        Some(ClockError::FarAheadOfNewestBackup { .. })
    );
    assert_eq!(ahead.missed_backups, 96, "a day of them at most");
    let behind = clock.tick(&input("2026-02-28T09:15:00Z", Some("20270228T090000Z")));
    assert_matches!(why(&behind), NotDueReason::NewestIsInFuture { .. });
    assert_matches!(
        behind.clock_error,
        Some(ClockError::BehindNewestBackup { .. })
    );
    assert!(
        behind
            .clock_error
            .unwrap()
            .to_string()
            .contains("out of the store")
    );
    // An operator has deleted the backup with the wrong date.
    let tick = clock.tick(&input("2026-02-28T09:30:00Z", Some("20260228T090000Z")));
    assert_eq!(due(&tick), Some(backup_id("20260228T093000Z")));
}

#[test]
fn the_id_of_an_aborted_scheduled_backup_is_not_reused() {
    let mut clock = clock("2026-02-28T09:00:00Z");
    let mut given_up = input("2026-02-28T09:15:10Z", Some("20260228T090000Z"));
    given_up.existing_backups = Observed::Known(ScheduledBackups {
        newest: Some(backup_id("20260228T090000Z")),
        tombstoned: [backup_id("20260228T091500Z"), backup_id("20990101T000000Z")].into(),
    });
    assert_eq!(
        why(&clock.tick(&given_up)),
        NotDueReason::CurrentBackupTombstoned
    );
    given_up.now = at("2026-02-28T09:17:00Z");
    assert_eq!(clock.tick(&given_up).missed_backups, 1);
    given_up.now = at("2026-02-28T09:30:00Z");
    assert_eq!(
        due(&clock.tick(&given_up)),
        Some(backup_id("20260228T093000Z"))
    );
}

#[test]
fn a_scheduled_backup_is_repeated_once_in_the_first_half_of_its_interval() {
    let (failed, again) = ("20260228T091500Z", "20260228T091520Z");
    let repetition = |failed: &str, latest: &str, now: &str| {
        Interval::default().retry_backup_id(backup_id(failed), Some(backup_id(latest)), at(now))
    };
    assert_eq!(
        repetition(failed, failed, "2026-02-28T09:15:20Z"),
        Some(backup_id(again))
    );
    for (failed, latest, now) in [
        (failed, failed, "2026-02-28T09:15:00Z"),
        (failed, again, "2026-02-28T09:15:20Z"),
        (failed, failed, "2026-02-28T09:22:31Z"),
        (failed, failed, "2026-02-28T09:30:20Z"),
        (again, again, "2026-02-28T09:15:40Z"),
    ] {
        assert_eq!(repetition(failed, latest, now), None, "{failed} at {now}");
    }
    // The repetition counts for its own interval only.
    let mut clock = clock("2026-02-28T09:00:00Z");
    let tick = clock.tick(&input("2026-02-28T09:17:00Z", Some(again)));
    assert_eq!(
        (why(&tick), tick.missed_backups),
        (NotDueReason::AlreadyStarted, 0)
    );
    let tick = clock.tick(&input("2026-02-28T09:30:00Z", Some(again)));
    assert_eq!(due(&tick), Some(backup_id("20260228T093000Z")));
}

#[test]
fn manual_backup_never_takes_a_scheduled_id() {
    let interval = Interval::default();
    let by_hand = |text| interval.manual_backup_id(at(text));
    assert_eq!(
        by_hand("2026-02-28T09:15:00Z"),
        backup_id("20260228T091501Z")
    );
    assert_eq!(
        by_hand("2026-02-28T09:15:07Z"),
        backup_id("20260228T091507Z")
    );
}

proptest! {
    /// Regardless of clock jumps, backup IDs keep increasing. Each ID is a scheduled time, and its backup was planned
    /// within the start tolerance of that time.
    #[test]
    fn backups_are_made_in_the_order_of_their_names(
        steps in prop::collection::vec((-4000_i64..4000, any::<bool>()), 1..60),
    ) {
        let interval = Interval::default();
        let mut now = at("2026-02-28T09:00:00Z").unix_seconds();
        let mut newest: Option<BackupId> = None;
        let mut clock = BackupSchedule::new(interval, Utc::from_unix(now).unwrap());
        for (step, restart) in steps {
            now = now.saturating_add_signed(step);
            let moment = Utc::from_unix(now).unwrap();
            if restart {
                clock = BackupSchedule::new(interval, moment);
            }
            let input = ScheduleInput {
                now: moment,
                existing_backups: known(newest),
                hold_reason: None,
            };
            match clock.tick(&input).verdict {
                ScheduleVerdict::Due(backup) => {
                    prop_assert!(newest.is_none_or(|newest| newest < backup));
                    prop_assert_eq!(interval.latest_scheduled_time(backup.time()), backup.time());
                    prop_assert!(moment.since(backup.time()) <= interval.max_start_delay());
                    prop_assert!(backup.time() <= moment);
                    newest = Some(backup);
                }
                ScheduleVerdict::NotDue { until, .. } => prop_assert!(until > moment),
            }
        }
    }

    /// Over several days of checks, each scheduled backup is either taken or counted as missed, never both.
    #[test]
    fn every_scheduled_time_is_taken_or_missed(
        began in 0_u64..900,
        checks in prop::collection::vec((1_u64..1500, prop::bool::weighted(0.8)), 10..200),
    ) {
        let interval = Interval::default();
        let first = at("2026-02-28T00:00:00Z").unix_seconds() + began;
        let mut now = first;
        let mut clock = BackupSchedule::new(interval, Utc::from_unix(now).unwrap());
        let (mut newest, mut taken, mut missed) = (None, 0, 0);
        for (step, works) in checks {
            now += step;
            let moment = Utc::from_unix(now).unwrap();
            let input = ScheduleInput {
                now: moment,
                existing_backups: known(newest),
                hold_reason: None,
            };
            let tick = clock.tick(&input);
            missed += tick.missed_backups;
            if let (ScheduleVerdict::Due(backup), true) = (tick.verdict, works) {
                newest = Some(backup);
                taken += 1;
            }
        }
        // Once the last backup's start tolerance has passed, every scheduled backup has been either taken or missed.
        let last = Utc::from_unix(now).unwrap();
        let settled = interval.next_scheduled_time(last).plus(Duration::from_secs(200));
        let input = ScheduleInput {
            now: settled,
            existing_backups: known(newest),
            hold_reason: None,
        };
        missed += clock.tick(&input).missed_backups;
        let own = Utc::from_unix(first - 60).unwrap();
        let scheduled_times = (interval.latest_scheduled_time(settled).unix_seconds() - interval.latest_scheduled_time(own).unix_seconds()) / 900;
        let on_slot = u64::from(interval.latest_scheduled_time(own) == own);
        prop_assert_eq!(taken + missed, scheduled_times + on_slot);
        prop_assert!(settled.since(own) < DAY * 4);
    }
}
