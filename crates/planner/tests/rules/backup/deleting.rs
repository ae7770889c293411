//! Tests which backups an operator may delete.

use std::time::Duration;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::prune::manual::{
    DeletionRefusal, has_expired, implied_expiry, may_delete_on_request,
};
use planner::records::BackupKind;
use planner::records::backup::BackupTrigger;

use crate::backup::sample::{SLOT, contents, seen};

#[test]
fn only_an_unprotected_manual_backup_may_be_deleted() {
    let may = |change: fn(&mut CatalogedBackup), is_restoring| {
        let mut backup = seen(SLOT, &["notes"]);
        contents(&mut backup).trigger = BackupTrigger::Manual;
        change(&mut backup);
        may_delete_on_request(&backup, is_restoring)
    };
    assert_eq!(may(|_| (), false), Ok(()));
    for (refused, why) in [
        (may(|_| (), true), DeletionRefusal::RestoreRunning),
        (may(|it| it.pinned = true, false), DeletionRefusal::Pinned),
        (
            may(|it| it.tombstoned = true, false),
            DeletionRefusal::Tombstoned,
        ),
        (
            may(|it| contents(it).trigger = BackupTrigger::Scheduled, false),
            DeletionRefusal::NotManual,
        ),
        (
            may(|it| contents(it).trigger = BackupTrigger::Final, false),
            DeletionRefusal::NotManual,
        ),
        (
            may(
                |it| it.state = BackupState::Unreadable(String::new()),
                false,
            ),
            DeletionRefusal::NotFinished,
        ),
    ] {
        assert_eq!(refused, Err(why));
    }
}

#[test]
fn an_expiry_waits_for_a_later_automatic_backup() {
    let later = seen(SLOT, &["notes"]);
    let (due, backups) = (later.id.time(), [later.clone()]);
    assert!(has_expired(due, &backups));
    assert!(!has_expired(due.plus(Duration::from_secs(1)), &backups));
    let spoilers: [fn(&mut CatalogedBackup); 3] = [
        |it| contents(it).trigger = BackupTrigger::Manual,
        |it| it.tombstoned = true,
        |it| {
            let collections = contents(it).collections.values_mut();
            collections.for_each(|it| it.has_all_shards = false);
        },
    ];
    for spoil in spoilers {
        let mut later = later.clone();
        spoil(&mut later);
        assert!(!has_expired(due, &[later]));
    }
}

#[test]
fn only_the_backup_ahead_of_an_undo_backup_expires_without_a_record() {
    let mut backup = seen(SLOT, &["notes"]);
    for kind in [BackupKind::Ordinary, BackupKind::Undo, BackupKind::Upload] {
        contents(&mut backup).kind = kind;
        assert_eq!(
            implied_expiry(backup.id, backup.contents()),
            None,
            "{kind:?}"
        );
    }
    contents(&mut backup).kind = BackupKind::AheadOfUndo;
    assert_eq!(
        implied_expiry(backup.id, backup.contents()),
        Some(backup.id.time())
    );
}
