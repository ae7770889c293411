//! Tests when the leftovers of interrupted writes may be deleted from a backup's directory.

use std::time::Duration;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::prune::leftovers::{late_write_window, may_remove_leftovers};
use planner::backup::schedule::Interval;

use crate::backup::sample::backup_id;

const OLD: &str = "20260228T090000Z";
const NEW: &str = "20260228T091500Z";
const HOUR: Duration = Duration::from_secs(3600);

fn seen(state: BackupState) -> CatalogedBackup {
    CatalogedBackup {
        id: backup_id(OLD),
        state,
        pinned: false,
        tombstoned: false,
        is_being_restored: false,
    }
}

fn unfinished() -> BackupState {
    BackupState::Unfinished { age: HOUR }
}

fn may(seen: &CatalogedBackup, since: Duration, newest: Option<&str>) -> bool {
    may_remove_leftovers(seen, since, newest.map(backup_id), Interval::default())
}

#[test]
fn backup_that_ended_an_hour_ago_is_cleaned_up() {
    for state in [BackupState::EmptyDirectory, unfinished()] {
        assert!(may(&seen(state), HOUR, Some(NEW)));
    }
    let tombstoned = CatalogedBackup {
        tombstoned: true,
        ..seen(unfinished())
    };
    assert!(may(&tombstoned, HOUR, Some(NEW)));
}

#[test]
fn active_or_foreign_backup_is_not_cleaned_up() {
    let bare = seen(BackupState::EmptyDirectory);
    assert!(!may(&bare, HOUR - Duration::from_secs(1), Some(NEW)));
    assert!(!may(&bare, HOUR, None), "it may be the next backup");
    assert!(!may(&bare, HOUR, Some(OLD)), "it is the newest");
    for state in [
        BackupState::ForeignOrInvalid("of another cluster".to_owned()),
        BackupState::Unreadable("late".to_owned()),
    ] {
        assert!(!may(&seen(state.clone()), HOUR, Some(NEW)), "{state:?}");
    }
    let restoring = CatalogedBackup {
        is_being_restored: true,
        ..seen(BackupState::EmptyDirectory)
    };
    assert!(!may(&restoring, HOUR, Some(NEW)));
}

#[test]
fn settling_time_is_four_intervals_capped_at_an_hour() {
    let of = |seconds| {
        let interval = Interval::new(Duration::from_secs(seconds)).unwrap();
        late_write_window(interval).as_secs()
    };
    assert_eq!([of(60), of(900), of(21_600)], [240, 3600, 3600]);
}
