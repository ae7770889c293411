//! Tests which backups an operator may delete.

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::prune::manual::{DeletionRefusal, may_delete_on_request};
use planner::records::backup::BackupTrigger;

use crate::sample::{SLOT, contents, seen};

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
