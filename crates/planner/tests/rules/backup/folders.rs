//! Tests how the state of a backup is derived from the records in its directory.

use std::assert_matches;
use std::time::Duration;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::folder::{BackupFolder, RecordRead, catalog_entry};
use planner::backup::prune::reasons::DeleteReason;
use planner::backup::prune::retention::{RetentionDecision, RetentionSettings, decide_retention};
use planner::observed::Observed;
use planner::records::backup::refusal::{RecordFault, RejectedRecord};
use planner::records::backup::{BackupManifest, Tombstone};

use crate::backup::sample::{SLOT, at, backup_id, manifest, planned};

fn folder() -> BackupFolder {
    BackupFolder {
        id: backup_id(SLOT),
        plan: RecordRead::Valid(planned()),
        manifest: RecordRead::Valid(manifest()),
        tombstone: RecordRead::Absent,
        pinned: false,
        verifications: Observed::Known(Vec::new()),
        empty: Observed::Known(false),
        is_being_restored: false,
        state_unchanged_for: Duration::from_secs(7),
    }
}

fn tombstone() -> Tombstone {
    Tombstone {
        format: 1,
        backup: backup_id(SLOT),
        store_id: "store".into(),
        at: at("2026-03-01T00:00:07Z"),
        task: "task-2".into(),
        why: "expired, superseded by newer backups".to_owned(),
    }
}

fn of(change: impl FnOnce(&mut BackupFolder)) -> CatalogedBackup {
    let mut folder = folder();
    change(&mut folder);
    catalog_entry(&folder, &"store".into(), "1.19.0")
}

fn refused<R>() -> RecordRead<R> {
    RecordRead::Invalid(RejectedRecord {
        folder: SLOT.to_owned(),
        path: "manifest.json".to_owned(),
        fault: RecordFault::NewerFormat(2),
    })
}

fn unread<R>() -> RecordRead<R> {
    RecordRead::Unreadable("no answer".to_owned())
}

fn decision(seen: CatalogedBackup) -> RetentionDecision {
    decide_retention(&RetentionSettings::default(), &[seen], false)[&backup_id(SLOT)].clone()
}

#[test]
fn backup_is_finished_once_it_has_a_manifest() {
    let made = of(|_| {});
    assert!(
        made.contents()
            .is_some_and(|contents| contents.is_complete())
    );
    // The backup plan is not needed, because the manifest contains everything in it.
    assert!(
        of(|folder| folder.plan = RecordRead::Absent)
            .contents()
            .is_some()
    );
    let unfinished = of(|folder| folder.manifest = RecordRead::Absent);
    let age = Duration::from_secs(7);
    assert_eq!(unfinished.state, BackupState::Unfinished { age });
}

/// A controller that dies before it writes the backup plan leaves an empty directory. A directory without records that
/// is not known to be empty is treated as foreign or unreadable.
#[test]
fn empty_folder_is_bare() {
    let without = |empty: Observed<bool>| {
        let seen = of(|folder| {
            (folder.plan, folder.manifest) = (RecordRead::Absent, RecordRead::Absent);
            folder.empty = empty;
        });
        assert!(decision(seen.clone()).keeps());
        seen.state
    };
    assert_eq!(without(Observed::Known(true)), BackupState::EmptyDirectory);
    let foreign = without(Observed::Known(false));
    assert_matches!(foreign, BackupState::ForeignOrInvalid(_));
    let unknown = without(Observed::Unknown("no answer".to_owned()));
    assert_eq!(unknown, BackupState::Unreadable("no answer".to_owned()));
    // A directory with a record never counts as empty (`Bare`), whatever the listing shows.
    for state in [
        of(|folder| folder.empty = Observed::Known(true)).state,
        of(|folder| {
            folder.manifest = RecordRead::Absent;
            folder.empty = Observed::Known(true);
        })
        .state,
    ] {
        assert_ne!(state, BackupState::EmptyDirectory);
    }
}

#[test]
fn invalid_or_unreadable_backup_is_neither_used_nor_deleted() {
    let foreign: [&dyn Fn(&mut BackupFolder); 7] = [
        &|folder| folder.manifest = refused(),
        &|folder| folder.plan = refused(),
        &|folder| folder.tombstone = refused(),
        &|folder| {
            folder.plan = RecordRead::Absent;
            folder.manifest = RecordRead::Absent;
        },
        &|folder| {
            let mut other: BackupManifest = manifest();
            other.provenance.store_id = "another".into();
            folder.manifest = RecordRead::Valid(other);
        },
        &|folder| {
            let mut other = planned();
            other.provenance.store_id = "another".into();
            folder.plan = RecordRead::Valid(other);
        },
        &|folder| {
            let mut other = tombstone();
            other.store_id = "another".into();
            folder.tombstone = RecordRead::Valid(other);
        },
    ];
    for (at, change) in foreign.into_iter().enumerate() {
        let seen = of(change);
        assert!(
            matches!(seen.state, BackupState::ForeignOrInvalid(_)),
            "{at}: {seen:?}"
        );
        assert!(seen.contents().is_none());
        assert!(decision(seen).keeps());
    }
    let unread: [&dyn Fn(&mut BackupFolder); 4] = [
        &|folder| folder.manifest = unread(),
        &|folder| folder.plan = unread(),
        &|folder| folder.tombstone = unread(),
        &|folder| folder.verifications = Observed::Unknown("no answer".to_owned()),
    ];
    for change in unread {
        let seen = of(change);
        assert_eq!(seen.state, BackupState::Unreadable("no answer".to_owned()));
        assert!(decision(seen).keeps());
    }
}

#[test]
fn interrupted_deletion_can_be_finished_from_any_step() {
    let mut interrupted = folder();
    interrupted.tombstone = RecordRead::Valid(tombstone());
    let steps: [&dyn Fn(&mut BackupFolder); 3] = [
        &|_| {},
        &|folder| folder.manifest = RecordRead::Absent,
        &|folder| folder.plan = RecordRead::Absent,
    ];
    for step in steps {
        step(&mut interrupted);
        let seen = catalog_entry(&interrupted, &"store".into(), "1.19.0");
        assert!(seen.tombstoned && seen.contents().is_none());
        assert_eq!(
            decision(seen),
            RetentionDecision::Delete {
                why: DeleteReason::Tombstoned,
                now: true
            }
        );
    }
}
