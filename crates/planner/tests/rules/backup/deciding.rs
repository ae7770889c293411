//! Tests operator decisions during disaster recovery.

use std::assert_matches;
use std::collections::BTreeSet;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::records::{CollectionProgress, FORMAT, RestoreProgress};
use planner::restore::decision::{
    DecisionEffect, OperatorRestoreDecision, RestoreChoice, effect_of_decision, has_restore_begun,
    may_start_empty, with_loss_accepted, without_chosen_backup,
};
use planner::restore::disaster_recovery::{
    RestoreStep, initial_progress, marked_finished, next_restore_step, with_backup_corrupt,
    with_chosen_backup, with_collection_corrupt, with_collection_restored, without_collections,
};

use crate::backup::sample::{SLOT, at, backup_id, generation, manifest, name, seen, standing};

const OLDER: &str = "20260228T090000Z";

fn record() -> RestoreProgress {
    with_chosen_backup(&initial_progress(generation(2)), &manifest())
}

fn wish(choice: RestoreChoice) -> OperatorRestoreDecision {
    OperatorRestoreDecision {
        format: FORMAT,
        generation: generation(2),
        decided_by: "ops".to_owned(),
        decided_at: at("2026-02-28T10:00:00Z"),
        choice,
        collections_accepted_as_lost: BTreeSet::new(),
    }
}

#[test]
fn another_backup_replaces_the_chosen_one_once() {
    let use_older = wish(RestoreChoice::UseBackup(backup_id(OLDER)));
    for record in [
        initial_progress(generation(2)),
        with_collection_restored(&record(), &name("notes"), "n"),
    ] {
        assert_eq!(
            effect_of_decision(&record, &use_older),
            DecisionEffect::UseBackup(backup_id(OLDER))
        );
        let mut older = manifest();
        older.backup = backup_id(OLDER);
        let after = with_chosen_backup(&without_chosen_backup(&record), &older);
        assert_eq!(
            effect_of_decision(&after, &use_older),
            DecisionEffect::NoChange
        );
        assert_eq!(
            next_restore_step(&after),
            RestoreStep::RestoreCollection(backup_id(OLDER), name("articles"))
        );
    }
    assert_eq!(
        effect_of_decision(&record(), &wish(RestoreChoice::UseBackup(backup_id(SLOT)))),
        DecisionEffect::NoChange
    );
}

#[test]
fn a_corrupt_backup_is_not_retried_for_the_same_decision() {
    let (once, _) = with_backup_corrupt(&record(), backup_id(SLOT));
    let (twice, given_up) = with_backup_corrupt(&once, backup_id(SLOT));
    assert!(given_up);
    let refused = effect_of_decision(&twice, &wish(RestoreChoice::UseBackup(backup_id(SLOT))));
    assert_matches!(refused, DecisionEffect::CannotApply(_));
}

#[test]
fn a_loss_is_accepted_once_and_partial_collections_are_deleted() {
    let half = with_collection_restored(&record(), &name("articles"), "a");
    let accepts = wish(RestoreChoice::AcceptLoss);
    assert_eq!(
        effect_of_decision(&half, &accepts),
        DecisionEffect::AcceptLoss
    );
    let after = with_loss_accepted(&half, "ops");
    assert_eq!(
        effect_of_decision(&after, &accepts),
        DecisionEffect::NoChange
    );
    let stays = CollectionProgress::Done {
        uuid: "a".to_owned(),
    };
    assert_eq!(after.collections[&name("articles")], stays);
    assert_eq!(
        next_restore_step(&after),
        RestoreStep::DeleteLeftoverCollections(vec![name("notes")])
    );
    let after = without_collections(&after, &[name("notes")]);
    assert_eq!(
        next_restore_step(&after),
        RestoreStep::RestoreAliasesAndFinish(Some(backup_id(SLOT)))
    );
    assert_eq!(
        marked_finished(&after).loss_accepted_by.as_deref(),
        Some("ops")
    );
}

#[test]
fn a_loss_can_be_accepted_before_a_backup_is_chosen_and_after_one_is_abandoned() {
    let nothing = with_loss_accepted(&initial_progress(generation(2)), "ops");
    assert_eq!(
        next_restore_step(&nothing),
        RestoreStep::RestoreAliasesAndFinish(None)
    );
    let (once, _) = with_backup_corrupt(&record(), backup_id(SLOT));
    let (given_up, _) = with_backup_corrupt(&once, backup_id(SLOT));
    let after = with_loss_accepted(&given_up, "ops");
    let both = vec![name("articles"), name("notes")];
    assert_eq!(
        next_restore_step(&after),
        RestoreStep::DeleteLeftoverCollections(both.clone())
    );
    assert_eq!(
        next_restore_step(&without_collections(&after, &both)),
        RestoreStep::RestoreAliasesAndFinish(None)
    );
}

#[test]
fn a_decision_for_another_or_a_finished_restore_has_no_effect() {
    for what in [
        RestoreChoice::AcceptLoss,
        RestoreChoice::UseBackup(backup_id(OLDER)),
    ] {
        let mut other = wish(what);
        other.generation = generation(1);
        assert_eq!(
            effect_of_decision(&record(), &other),
            DecisionEffect::NoChange
        );
        assert_eq!(
            effect_of_decision(&marked_finished(&record()), &wish(what)),
            DecisionEffect::NoChange
        );
    }
}

#[test]
fn a_backup_is_restored_without_its_corrupt_collection_only_if_the_loss_was_reported() {
    let (backup, notes) = (backup_id(SLOT), name("notes"));
    let (once, _) = with_collection_corrupt(&record(), backup, &notes);
    let (record, given_up) = with_collection_corrupt(&once, backup, &notes);
    assert!(given_up && record.abandoned_backups.is_empty());
    let mut wish = wish(RestoreChoice::UseBackup(backup));
    assert_matches!(
        effect_of_decision(&record, &wish),
        DecisionEffect::CannotApply(_)
    );
    wish.collections_accepted_as_lost.insert(notes.clone());
    assert_eq!(
        effect_of_decision(&record, &wish),
        DecisionEffect::UseBackup(backup)
    );
    assert_eq!(
        next_restore_step(&with_chosen_backup(&record, &manifest())),
        RestoreStep::DeleteLeftoverCollections(vec![notes])
    );
}

fn in_state(id: &str, state: BackupState) -> CatalogedBackup {
    CatalogedBackup {
        state,
        ..seen(id, &[])
    }
}

#[track_caller]
fn refusal(record: &RestoreProgress, backups: &[CatalogedBackup]) -> String {
    may_start_empty(record, backups).unwrap_err().to_string()
}

#[test]
fn an_empty_start_is_refused_with_the_command_that_restores_the_newest_intact_backup() {
    let waiting = initial_progress(generation(2));
    let command = format!("`entrypoint restore --backup {OLDER}`");
    for state in [
        BackupState::ForeignOrInvalid("invalid manifest".to_owned()),
        BackupState::Unreadable("timeout".to_owned()),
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
    let allowed = |record: &RestoreProgress, backups: &[CatalogedBackup]| {
        may_start_empty(record, backups).is_ok()
    };
    let waiting = initial_progress(generation(2));
    assert!(allowed(&waiting, &[]));
    let invalid = in_state(
        SLOT,
        BackupState::ForeignOrInvalid("invalid manifest".to_owned()),
    );
    let mut corrupt = seen(OLDER, &["notes"]);
    standing(&mut corrupt, "notes").failed_verification = true;
    assert!(allowed(&waiting, &[corrupt, invalid]));
    let backups = [seen(OLDER, &["notes"])];
    assert!(!allowed(&waiting, &backups));
    let (abandoned, _) = with_backup_corrupt(&waiting, backup_id(OLDER));
    assert!(allowed(&abandoned, &backups));
    let mut found_corrupt = waiting;
    found_corrupt
        .corrupt_collections
        .insert((backup_id(OLDER), name("notes")));
    assert!(allowed(&found_corrupt, &backups));
}

#[test]
fn without_a_chosen_backup_only_a_finished_collection_allows_the_loss() {
    assert!(!has_restore_begun(&initial_progress(generation(2))));
    assert!(has_restore_begun(&record()));
    let backups = [seen(OLDER, &["notes"])];
    assert!(may_start_empty(&without_chosen_backup(&record()), &backups).is_err());
    let restored = without_chosen_backup(&with_collection_restored(&record(), &name("notes"), "n"));
    assert_eq!(may_start_empty(&restored, &backups), Ok(()));
}
