//! Tests operator decisions during disaster recovery.

use std::collections::BTreeSet;

use planner::backup::catalog::{BackupState, KnownBackup};
use planner::backup::restore::decision::{
    DecidedRestore, DecisionEffect, RestoreDecision, accept, effect_of, has_chosen_or_restored,
    instead, may_start_empty,
};
use planner::backup::restore::everything::{
    RestoreStep, begun, cleared, collection_failed, done, empty, failed, finished,
    next_restore_step,
};
use planner::records::{CollectionProgress, FORMAT, RestoreProgress};

use crate::sample::{SLOT, at, backup_id, generation, manifest, name, seen, standing};

const OLDER: &str = "20260228T090000Z";

fn record() -> RestoreProgress {
    begun(&empty(generation(2)), &manifest())
}

fn wish(what: DecidedRestore) -> RestoreDecision {
    RestoreDecision {
        format: FORMAT,
        generation: generation(2),
        by: "ops".to_owned(),
        at: at("2026-02-28T10:00:00Z"),
        what,
        lost: BTreeSet::new(),
    }
}

#[test]
fn another_backup_replaces_the_chosen_one_once() {
    let use_older = wish(DecidedRestore::Use(backup_id(OLDER)));
    for record in [empty(generation(2)), done(&record(), &name("notes"), "n")] {
        assert_eq!(
            effect_of(&record, &use_older),
            DecisionEffect::Use(backup_id(OLDER))
        );
        let mut older = manifest();
        older.backup = backup_id(OLDER);
        let after = begun(&instead(&record), &older);
        assert_eq!(effect_of(&after, &use_older), DecisionEffect::Nothing);
        assert_eq!(
            next_restore_step(&after),
            RestoreStep::Collection(backup_id(OLDER), name("articles"))
        );
    }
    assert_eq!(
        effect_of(&record(), &wish(DecidedRestore::Use(backup_id(SLOT)))),
        DecisionEffect::Nothing
    );
}

#[test]
fn a_corrupt_backup_is_not_retried_for_the_same_decision() {
    let (once, _) = failed(&record(), backup_id(SLOT));
    let (twice, given_up) = failed(&once, backup_id(SLOT));
    assert!(given_up);
    let refused = effect_of(&twice, &wish(DecidedRestore::Use(backup_id(SLOT))));
    assert!(matches!(refused, DecisionEffect::Refused(_)));
}

#[test]
fn a_loss_is_accepted_once_and_partial_collections_are_deleted() {
    let half = done(&record(), &name("articles"), "a");
    let accepts = wish(DecidedRestore::AcceptLoss);
    assert_eq!(effect_of(&half, &accepts), DecisionEffect::Accept);
    let after = accept(&half, "ops");
    assert_eq!(effect_of(&after, &accepts), DecisionEffect::Nothing);
    let stays = CollectionProgress::Done {
        uuid: "a".to_owned(),
    };
    assert_eq!(after.collections[&name("articles")], stays);
    assert_eq!(
        next_restore_step(&after),
        RestoreStep::Clear(vec![name("notes")])
    );
    let after = cleared(&after, &[name("notes")]);
    assert_eq!(
        next_restore_step(&after),
        RestoreStep::Finish(Some(backup_id(SLOT)))
    );
    assert_eq!(finished(&after).accepted.as_deref(), Some("ops"));
}

#[test]
fn a_loss_can_be_accepted_before_a_backup_is_chosen_and_after_one_is_abandoned() {
    let nothing = accept(&empty(generation(2)), "ops");
    assert_eq!(next_restore_step(&nothing), RestoreStep::Finish(None));
    let (once, _) = failed(&record(), backup_id(SLOT));
    let (given_up, _) = failed(&once, backup_id(SLOT));
    let after = accept(&given_up, "ops");
    let both = vec![name("articles"), name("notes")];
    assert_eq!(next_restore_step(&after), RestoreStep::Clear(both.clone()));
    assert_eq!(
        next_restore_step(&cleared(&after, &both)),
        RestoreStep::Finish(None)
    );
}

#[test]
fn a_decision_for_another_or_a_finished_restore_has_no_effect() {
    for what in [
        DecidedRestore::AcceptLoss,
        DecidedRestore::Use(backup_id(OLDER)),
    ] {
        let mut other = wish(what);
        other.generation = generation(1);
        assert_eq!(effect_of(&record(), &other), DecisionEffect::Nothing);
        assert_eq!(
            effect_of(&finished(&record()), &wish(what)),
            DecisionEffect::Nothing
        );
    }
}

#[test]
fn a_backup_is_restored_without_its_corrupt_collection_only_if_the_loss_was_reported() {
    let (backup, notes) = (backup_id(SLOT), name("notes"));
    let (once, _) = collection_failed(&record(), backup, &notes);
    let (record, given_up) = collection_failed(&once, backup, &notes);
    assert!(given_up && record.given_up.is_empty());
    let mut wish = wish(DecidedRestore::Use(backup));
    assert!(matches!(
        effect_of(&record, &wish),
        DecisionEffect::Refused(_)
    ));
    wish.lost.insert(notes.clone());
    assert_eq!(effect_of(&record, &wish), DecisionEffect::Use(backup));
    assert_eq!(
        next_restore_step(&begun(&record, &manifest())),
        RestoreStep::Clear(vec![notes])
    );
}

fn in_state(id: &str, state: BackupState) -> KnownBackup {
    KnownBackup {
        state,
        ..seen(id, &[])
    }
}

#[track_caller]
fn refusal(record: &RestoreProgress, backups: &[KnownBackup]) -> String {
    may_start_empty(record, backups).unwrap_err().to_string()
}

#[test]
fn an_empty_start_is_refused_with_the_command_that_restores_the_newest_intact_backup() {
    let waiting = empty(generation(2));
    let command = format!("`entrypoint restore --backup {OLDER}`");
    for state in [
        BackupState::Foreign("invalid manifest".to_owned()),
        BackupState::Unread("timeout".to_owned()),
    ] {
        let backups = [
            seen("20260228T084500Z", &["notes"]),
            seen(OLDER, &["notes"]),
            in_state(SLOT, state),
        ];
        let why = refusal(&waiting, &backups);
        assert!(why.contains(&command), "{why}");
    }
}

#[test]
fn a_chosen_backup_that_cannot_be_restored_can_be_given_up() {
    let backups = [seen(OLDER, &["notes"]), seen(SLOT, &["notes"])];
    assert_eq!(may_start_empty(&record(), &backups), Ok(()));
}

#[test]
fn an_empty_start_is_allowed_if_no_backup_has_an_intact_collection() {
    let allowed = |record: &RestoreProgress, backups: &[KnownBackup]| {
        may_start_empty(record, backups).is_ok()
    };
    let waiting = empty(generation(2));
    assert!(allowed(&waiting, &[]));
    let invalid = in_state(SLOT, BackupState::Foreign("invalid manifest".to_owned()));
    let mut corrupt = seen(OLDER, &["notes"]);
    standing(&mut corrupt, "notes").failed = true;
    assert!(allowed(&waiting, &[corrupt, invalid]));
    let backups = [seen(OLDER, &["notes"])];
    assert!(!allowed(&waiting, &backups));
    let (abandoned, _) = failed(&waiting, backup_id(OLDER));
    assert!(allowed(&abandoned, &backups));
    let mut found_corrupt = waiting;
    found_corrupt.bad.insert((backup_id(OLDER), name("notes")));
    assert!(allowed(&found_corrupt, &backups));
}

#[test]
fn without_a_chosen_backup_only_a_finished_collection_allows_the_loss() {
    assert!(!has_chosen_or_restored(&empty(generation(2))));
    assert!(has_chosen_or_restored(&record()));
    let backups = [seen(OLDER, &["notes"])];
    assert!(may_start_empty(&instead(&record()), &backups).is_err());
    let restored = instead(&done(&record(), &name("notes"), "n"));
    assert_eq!(may_start_empty(&restored, &backups), Ok(()));
}
