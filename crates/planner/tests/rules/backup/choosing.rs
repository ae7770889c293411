//! Tests which backup a restore chooses.

use std::collections::BTreeSet;
use std::time::Duration;

use planner::backup::catalog::unexpectedly_missing_collections;
use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::records::BackupKind;
use planner::records::backup::ids::BackupId;
use planner::restore::choose::{
    ChosenBackup, DesiredCollections, SkipReason, choose_after_total_loss, choose_backup_to_restore,
};
use planner::restore::disaster_recovery::initial_progress;

use crate::backup::sample::{backup_id, contents, generation, name, names, seen, standing};

const OLD: &str = "20260228T090000Z";
const MIDDLE: &str = "20260228T091500Z";
const NEW: &str = "20260228T093000Z";

fn three(complete: &[&str]) -> [CatalogedBackup; 3] {
    [
        seen(OLD, complete),
        seen(MIDDLE, complete),
        seen(NEW, complete),
    ]
}

fn all(backups: &[CatalogedBackup]) -> ChosenBackup {
    choose_backup_to_restore(backups, &DesiredCollections::All, &BTreeSet::new())
}

fn these(backups: &[CatalogedBackup], wanted: &[&str]) -> ChosenBackup {
    choose_backup_to_restore(
        backups,
        &DesiredCollections::Named(names(wanted)),
        &BTreeSet::new(),
    )
}

fn chosen(choice: &ChosenBackup) -> Option<String> {
    choice.backup.map(|backup: BackupId| backup.to_string())
}

#[test]
fn the_newest_usable_backup_is_chosen() {
    let backups = three(&["a", "b"]);
    let choice = all(&backups);
    assert_eq!(choice.backup, Some(backup_id(NEW)));
    assert!(choice.skipped_newer_backups.is_empty() && !choice.verify_before_restore);
    let mut turned = backups.clone();
    turned.reverse();
    assert_eq!(all(&turned), choice);
    assert_eq!(all(&[]), ChosenBackup::default());
}

#[test]
fn skipped_backups_are_reported_with_their_reasons() {
    let skip = |change: &dyn Fn(&mut CatalogedBackup)| {
        let mut backups = three(&["a", "b"]);
        change(&mut backups[2]);
        let choice = all(&backups);
        assert_eq!(chosen(&choice).as_deref(), Some(MIDDLE));
        let [(id, why)] = &choice.skipped_newer_backups[..] else {
            panic!("{choice:?}");
        };
        assert_eq!(*id, backup_id(NEW));
        assert!(!why.to_string().is_empty());
        (why.clone(), choice.verify_before_restore)
    };
    assert_eq!(
        skip(&|backup| backup.tombstoned = true).0,
        SkipReason::Tombstoned
    );
    let foreign = || "of another cluster".to_owned();
    assert_eq!(
        skip(&|backup| backup.state = BackupState::ForeignOrInvalid(foreign())).0,
        SkipReason::ForeignOrInvalid(foreign())
    );
    assert_eq!(
        skip(&|backup| backup.state = BackupState::Unreadable("late".to_owned())).0,
        SkipReason::Unreadable("late".to_owned())
    );
    let unfinished = || BackupState::Unfinished {
        age: Duration::ZERO,
    };
    assert_eq!(
        skip(&|backup| backup.state = unfinished()),
        (SkipReason::Unfinished, false)
    );
    assert_eq!(
        skip(&|backup| contents(backup).covers_all_collections = false).0,
        SkipReason::SingleCollectionOnly
    );
    assert_eq!(
        skip(&|backup| standing(backup, "b").has_all_shards = false),
        (SkipReason::IncompleteCollections(names(&["b"])), false)
    );
    // After a failed verification, the next backup is checked before use.
    assert_eq!(
        skip(&|backup| standing(backup, "b").failed_verification = true),
        (SkipReason::CorruptCollections(names(&["b"])), true)
    );
    assert_eq!(
        skip(&|backup| contents(backup)
            .collections
            .retain(|there, _| *there != name("b")))
        .0,
        SkipReason::MissingWithoutDeletionRecord(names(&["b"]))
    );
}

#[test]
fn a_backup_from_which_a_restore_failed_twice_is_skipped() {
    let backups = three(&["a"]);
    let choice = choose_backup_to_restore(
        &backups,
        &DesiredCollections::All,
        &BTreeSet::from([backup_id(NEW)]),
    );
    assert_eq!(chosen(&choice).as_deref(), Some(MIDDLE));
    assert!(choice.verify_before_restore);
    assert_eq!(
        choice.skipped_newer_backups,
        [(backup_id(NEW), SkipReason::RestoreFailedRepeatedly)]
    );
}

#[test]
fn backups_with_unexplained_missing_collections_are_never_chosen() {
    let mut backups = vec![seen(OLD, &["a", "b"])];
    backups.extend(
        (15..45)
            .step_by(15)
            .map(|minute| seen(&format!("20260228T09{minute}00Z"), &["a"])),
    );
    let choice = all(&backups);
    assert_eq!(chosen(&choice).as_deref(), Some(OLD));
    assert_eq!(choice.skipped_newer_backups.len(), 2);
    assert_eq!(unexpectedly_missing_collections(&backups), names(&["b"]));
    // Once the newest backup records that `b` was deleted, that backup is chosen.
    let last = backups.last_mut().unwrap();
    contents(last)
        .deleted_collections
        .insert_mut(name("b"), backup_id(MIDDLE));
    assert_eq!(chosen(&all(&backups)).as_deref(), Some(NEW));
    assert!(unexpectedly_missing_collections(&backups).is_empty());
    // A manual backup of one collection does not show whether the other collections still exist.
    let mut one = seen(OLD, &["c"]);
    contents(&mut one).covers_all_collections = false;
    let backups = [one, seen(MIDDLE, &["a"])];
    assert_eq!(chosen(&all(&backups)).as_deref(), Some(MIDDLE));
}

#[test]
fn one_collection_is_taken_from_the_newest_backup_that_has_it_complete() {
    let mut backups = three(&["a", "b"]);
    standing(&mut backups[2], "b").has_all_shards = false;
    contents(&mut backups[1]).collections.remove(&name("b"));
    assert_eq!(chosen(&these(&backups, &["a"])).as_deref(), Some(NEW));
    let choice = these(&backups, &["b"]);
    assert_eq!(chosen(&choice).as_deref(), Some(OLD));
    assert_eq!(
        choice.skipped_newer_backups,
        [
            (
                backup_id(NEW),
                SkipReason::IncompleteCollections(names(&["b"]))
            ),
            (
                backup_id(MIDDLE),
                SkipReason::MissingCollection(names(&["b"]))
            )
        ]
    );
    assert_eq!(these(&backups, &["x"]).backup, None);
}

#[test]
fn a_backup_of_an_earlier_generation_is_usable() {
    let mut backups = three(&["a"]);
    contents(&mut backups[2]).generation = generation(7);
    assert_eq!(chosen(&all(&backups)).as_deref(), Some(NEW));
}

#[test]
fn after_a_total_loss_each_collection_comes_from_its_newest_complete_backup() {
    let mut backups = three(&["a", "b"]);
    standing(&mut backups[2], "a").has_all_shards = false;
    for (given_up, from) in [(None, MIDDLE), (Some(backup_id(MIDDLE)), OLD)] {
        let mut record = initial_progress(generation(2));
        record.abandoned_backups.extend(given_up);
        let (choice, older) = choose_after_total_loss(&backups, &record);
        assert_eq!(
            (choice.backup, choice.skipped_newer_backups),
            (Some(backup_id(NEW)), vec![])
        );
        assert_eq!(older, [(name("a"), backup_id(from))].into());
    }
    let mut unread = seen(MIDDLE, &[]);
    unread.state = BackupState::Unreadable("it hangs".to_owned());
    // The older `a` is another collection. The newer one is left out, and does not hold up `b`.
    backups[1] = seen(MIDDLE, &["b"]);
    let (choice, older) = choose_after_total_loss(&backups, &initial_progress(generation(2)));
    assert_eq!(
        (choice.backup, choice.skipped_newer_backups, older),
        (Some(backup_id(NEW)), vec![], [].into())
    );
    for doubt in [unread, seen(MIDDLE, &["a", "b", "c"])] {
        backups[1] = doubt;
        let (choice, older) = choose_after_total_loss(&backups, &initial_progress(generation(2)));
        assert!(
            older.is_empty()
                && !choice.skipped_newer_backups[0]
                    .1
                    .allows_automatic_fallback(),
            "{choice:?}"
        );
    }
}

#[test]
fn a_corrupt_collection_does_not_roll_back_the_others() {
    let mut backups = three(&["a", "b"]);
    standing(&mut backups[2], "b").failed_verification = true;
    let mut record = initial_progress(generation(2));
    record
        .corrupt_collections
        .insert((backup_id(MIDDLE), name("b")));
    let (choice, older) = choose_after_total_loss(&backups, &record);
    assert_eq!(
        (choice.backup, choice.verify_before_restore),
        (Some(backup_id(NEW)), false)
    );
    assert_eq!(older, [(name("b"), backup_id(OLD))].into());
    // The collection is corrupt in every backup.
    backups[0] = seen(OLD, &["a"]);
    let (choice, older) = choose_after_total_loss(&backups, &record);
    assert_eq!(
        (choice.backup, choice.skipped_newer_backups, older),
        (Some(backup_id(NEW)), vec![], [].into())
    );
    // An unreadable backup might still hold an intact copy of the collection.
    backups[0].state = BackupState::Unreadable("it hangs".to_owned());
    let (choice, _) = choose_after_total_loss(&backups, &record);
    assert!(
        !choice.skipped_newer_backups[0]
            .1
            .allows_automatic_fallback(),
        "{choice:?}"
    );
}

#[test]
fn a_left_out_collection_raises_an_alarm_and_blocks_no_later_restore() {
    let mut backups = [seen(OLD, &["a", "b"]), seen(NEW, &["a"])];
    standing(&mut backups[0], "b").failed_verification = true;
    assert_eq!(all(&backups).backup, Some(backup_id(NEW)));
    assert_eq!(unexpectedly_missing_collections(&backups), names(&["b"]));
}

#[test]
fn a_later_backup_of_one_collection_is_its_source_after_a_total_loss() {
    let sources = |kind, is_intact: bool| {
        let mut backups = [
            seen(OLD, &["a", "b"]),
            seen(MIDDLE, &["a"]),
            seen(NEW, &["a"]),
        ];
        for single in &mut backups[1..] {
            contents(single).covers_all_collections = false;
        }
        contents(&mut backups[2]).kind = kind;
        standing(&mut backups[2], "a").failed_verification = !is_intact;
        let (choice, sources) = choose_after_total_loss(&backups, &initial_progress(generation(2)));
        assert_eq!(choice.backup, Some(backup_id(OLD)));
        Vec::from_iter(sources)
    };
    for (kind, is_intact, source) in [
        (BackupKind::Undo, true, NEW),
        (BackupKind::Ordinary, true, NEW),
        (BackupKind::Undo, false, MIDDLE),
        (BackupKind::Upload, true, MIDDLE),
        (BackupKind::RestoreFold, true, MIDDLE),
    ] {
        assert_eq!(sources(kind, is_intact), [(name("a"), backup_id(source))]);
    }
}
