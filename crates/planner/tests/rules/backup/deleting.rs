//! Tests which backups an operator may delete.

use std::time::Duration;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::prune::manual::{
    DeletionRefusal, has_expired, implied_expiry, may_delete_on_request,
};
use planner::backup::prune::needed::{may_be_newest_state, restore_sources};
use planner::operations::MOST_KEPT;
use planner::records::backup::BackupTrigger;
use planner::records::{BackupKind, FORMAT, Operation, OperationKind, OperationPhase};
use planner::restore::disaster_recovery::initial_progress;

use crate::backup::sample::{SLOT, at, contents, generation, name, seen, standing};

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

/// An old backup, an undo backup, and a scheduled one.
fn three_backups() -> [CatalogedBackup; 3] {
    let mut backups = ["20260201T000000Z", "20260228T091001Z", SLOT].map(|id| seen(id, &["notes"]));
    let undo = contents(&mut backups[1]);
    (undo.kind, undo.trigger) = (BackupKind::Undo, BackupTrigger::Manual);
    undo.covers_all_collections = false;
    backups
}

/// The ways in which a backup does not replace the earlier ones.
const SPOILERS: [fn(&mut CatalogedBackup); 4] = [
    |backup| backup.tombstoned = true,
    |backup| standing(backup, "notes").has_all_shards = false,
    |backup| standing(backup, "notes").failed_verification = true,
    |backup| contents(backup).kind = BackupKind::RecoveryFold,
];

#[test]
fn the_sources_of_a_restore_stay_until_a_complete_automatic_backup_has_begun_after_it() {
    let mut backups = three_backups();
    contents(&mut backups[0]).kind = BackupKind::Upload;
    let restore = |ended: Option<&str>| Operation {
        format: FORMAT,
        id: "restore".into(),
        kind: OperationKind::Restore(vec![name("notes")]),
        requested_by: "ann".to_owned(),
        requested_at: at("2026-02-28T09:10:00Z"),
        phase: OperationPhase::Finished,
        ended_at: ended.map(at),
        backup: Some(backups[0].id),
        outcome: String::new(),
    };
    let sources = [backups[0].id, backups[1].id].into();
    let before = [restore(Some("2026-02-28T09:14:59Z"))];
    assert_eq!(restore_sources(&backups, &before, None), [].into());
    for ended in [Some("2026-02-28T09:15:00Z"), None] {
        assert_eq!(restore_sources(&backups, &[restore(ended)], None), sources);
    }
    let manual: fn(&mut CatalogedBackup) =
        |backup| contents(backup).trigger = BackupTrigger::Manual;
    for spoil in SPOILERS.into_iter().chain([manual]) {
        let mut backups = backups.clone();
        spoil(&mut backups[2]);
        assert_eq!(restore_sources(&backups, &before, None), sources);
    }
    let with_forgotten_ones = vec![restore(Some("2026-02-28T09:20:00Z")); MOST_KEPT];
    let all = restore_sources(&backups, &with_forgotten_ones, None);
    assert_eq!(all.len(), backups.len());

    let running = [restore(None)];
    contents(&mut backups[0]).kind = BackupKind::Ordinary;
    let only_its_own = [backups[0].id].into();
    assert_eq!(restore_sources(&backups, &running, None), only_its_own);
}

#[test]
fn the_sources_of_a_disaster_recovery_stay_until_its_cluster_has_a_backup() {
    let mut backups = three_backups();
    let mut recovery = initial_progress(generation(2));
    recovery.backup = Some(backups[0].id);
    recovery.fallback_backups = [(name("notes"), backups[1].id)].into();
    let sources = [backups[0].id, backups[1].id].into();
    assert_eq!(restore_sources(&backups, &[], Some(&recovery)), sources);
    contents(&mut backups[2]).generation = generation(2);
    assert_eq!(restore_sources(&backups, &[], Some(&recovery)), [].into());
}

#[test]
fn only_a_later_complete_backup_replaces_the_state_in_an_earlier_one() {
    let backups = three_backups();
    assert!(!may_be_newest_state(&backups[1], &backups));
    assert!(may_be_newest_state(&backups[2], &backups));
    for spoil in SPOILERS {
        let mut backups = backups.clone();
        spoil(&mut backups[2]);
        assert!(may_be_newest_state(&backups[1], &backups));
        contents(&mut backups[1]).kind = BackupKind::Upload;
        assert!(!may_be_newest_state(&backups[1], &backups));
    }
}
