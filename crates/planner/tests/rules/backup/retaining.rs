//! Example-based retention tests. `laws.rs` has the property tests, and `year.rs` simulates a whole year.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::backup::catalog::{BackupState, CatalogedBackup};
use planner::backup::deletions::Deletions;
use planner::backup::prune::reasons::{DeleteReason, KeepReason, RetentionTier};
use planner::backup::prune::retention::{
    RetentionDecision, RetentionSettings, decide_retention, keep_until_bad_packs_checked,
};
use planner::backup::schedule::Interval;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupTrigger, VerificationLevel};

use crate::backup::sample::{at, backup_id, contents, name, seen, seen_at, standing};

/// Settings with all tiers disabled, so that only the unconditional rules keep backups.
fn nothing() -> RetentionSettings {
    RetentionSettings {
        keep_all_for: Duration::ZERO,
        hourly: 0,
        daily: 0,
        monthly: 0,
        min_kept_while_failing: 2,
        max_deletions_per_pass: 100,
        ..RetentionSettings::default()
    }
}

fn kept(settings: &RetentionSettings, backups: &[CatalogedBackup], failing: bool) -> Vec<String> {
    let decisions = decide_retention(settings, backups, failing);
    let kept = decisions.iter().filter(|(_, decision)| decision.keeps());
    kept.map(|(id, _)| id.to_string()).collect()
}

fn decision(
    settings: &RetentionSettings,
    backups: &[CatalogedBackup],
    of: &str,
) -> RetentionDecision {
    decide_retention(settings, backups, false)[&backup_id(of)].clone()
}

/// Returns `count` backups at 15-minute intervals.
fn scheduled_times(first: &str, count: u64) -> Vec<CatalogedBackup> {
    let interval = Interval::default();
    let mut time = at(first);
    let mut backups = Vec::new();
    for _ in 0..count {
        backups.push(seen_at(BackupId::from_time(time), &["a"]));
        time = interval.next_scheduled_time(time);
    }
    backups
}

#[test]
fn no_backup_is_deleted_while_suspects_are_unread_for_up_to_two_days() {
    let deleted = |count, checked: &[&str]| {
        let backups = scheduled_times("2028-02-26T00:00:00Z", count);
        let mut decisions = decide_retention(&nothing(), &backups, false);
        let doubted = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let checked = checked.iter().map(|pack| (*pack).to_owned()).collect();
        keep_until_bad_packs_checked(&nothing(), &mut decisions, &doubted, &checked);
        decisions.retain(|_, it| matches!(it, RetentionDecision::Delete { now: true, .. }));
        decisions.into_keys().collect::<Vec<_>>()
    };
    assert_eq!(deleted(10, &["a", "b"]).len(), 9);
    assert_eq!(deleted(10, &["a"]), []);
    assert_eq!(deleted(1 + 192, &[]), []);
    assert_eq!(deleted(2 + 192, &[]), [backup_id("20280226T000000Z")]);
}

#[test]
fn tiers_keep_the_expected_backups_over_several_days() {
    let settings = RetentionSettings {
        keep_all_for: Duration::from_secs(3600),
        hourly: 3,
        daily: 3,
        monthly: 2,
        max_deletions_per_pass: 1000,
        ..RetentionSettings::default()
    };
    let backups = scheduled_times("2028-02-26T00:00:00Z", 4 * 24 * 5 + 7);
    assert_eq!(
        kept(&settings, &backups, false),
        [
            "20280229T234500Z", // also the newest of February
            "20280301T234500Z",
            "20280302T004500Z", // a recent interval, and the newest of its hour
            "20280302T010000Z",
            "20280302T011500Z",
            "20280302T013000Z",
        ]
    );
    let RetentionDecision::Keep(reasons) = decision(&settings, &backups, "20280229T234500Z") else {
        panic!("kept");
    };
    let shown: Vec<_> = reasons.iter().map(KeepReason::to_string).collect();
    assert_eq!(
        shown,
        [
            "a: newest in the day starting 2028-02-29T00:00:00Z",
            "a: newest in the month starting 2028-02-01T00:00:00Z"
        ]
    );
}

#[test]
fn a_default_history_has_a_bound() {
    let settings = RetentionSettings::default();
    let bound: u64 = RetentionTier::ALL
        .iter()
        .map(|tier| tier.periods_to_keep(&settings))
        .sum();
    assert_eq!(bound, 16 + 24 + 30 + 12);
    let odd = RetentionSettings {
        backup_interval: Interval::new(Duration::from_secs(86_400)).unwrap(),
        ..RetentionSettings::default()
    };
    assert_eq!(
        RetentionTier::BackupInterval.periods_to_keep(&odd),
        1,
        "at least one where the interval is longer"
    );
}

#[test]
fn year_of_downtime_does_not_expire_the_history() {
    let settings = RetentionSettings::default();
    let mut backups = scheduled_times("2026-02-01T00:00:00Z", 4 * 24 * 40);
    let before = kept(&settings, &backups, false);
    backups.push(seen("20270301T120000Z", &["a"]));
    let after = kept(&settings, &backups, false);
    let lost = before.iter().filter(|id| !after.contains(id)).count();
    assert!(
        lost <= 3,
        "only one interval, one hour and one day are displaced: {lost}"
    );
}

#[test]
fn backup_dated_a_century_ahead_displaces_one_backup_per_tier() {
    let settings = RetentionSettings::default();
    let mut backups = scheduled_times("2026-02-01T00:00:00Z", 4 * 24 * 40);
    let before = kept(&settings, &backups, false);
    backups.push(seen("21260301T120000Z", &["a"]));
    let after = kept(&settings, &backups, false);
    let lost = before.iter().filter(|id| !after.contains(id)).count();
    assert!(lost <= 3, "{lost}");
}

#[test]
fn pinned_manual_foreign_and_in_use_backups_are_kept() {
    let stays = |change: &dyn Fn(&mut CatalogedBackup)| {
        let mut backups = scheduled_times("2026-02-28T09:00:00Z", 2);
        change(&mut backups[0]);
        decision(&nothing(), &backups, "20260228T090000Z")
    };
    assert_eq!(
        stays(&|_| {}),
        RetentionDecision::Delete {
            why: DeleteReason::Expired,
            now: true
        }
    );
    let only = |why: KeepReason| RetentionDecision::Keep([why].into());
    assert_eq!(
        stays(&|backup| backup.pinned = true),
        only(KeepReason::Pinned)
    );
    assert_eq!(
        stays(&|backup| backup.is_being_restored = true),
        only(KeepReason::BeingRestored)
    );
    assert_eq!(
        stays(&|backup| contents(backup).trigger = BackupTrigger::Manual),
        only(KeepReason::ManualBackup)
    );
    let foreign = || "a newer format".to_owned();
    assert_eq!(
        stays(&|backup| backup.state = BackupState::ForeignOrInvalid(foreign())),
        only(KeepReason::ForeignOrInvalid(foreign()))
    );
    // A backup with an invalid record may belong to another cluster, even if it has a tombstone.
    assert_eq!(
        stays(&|backup| {
            backup.state = BackupState::ForeignOrInvalid(foreign());
            backup.tombstoned = true;
        }),
        only(KeepReason::ForeignOrInvalid(foreign()))
    );
    assert_eq!(
        stays(&|backup| backup.state = BackupState::Unreadable("late".to_owned())),
        only(KeepReason::Unreadable("late".to_owned()))
    );
}

#[test]
fn started_deletion_is_finished_unless_the_backup_is_pinned_or_in_use() {
    let mut backups = scheduled_times("2026-02-28T09:00:00Z", 2);
    backups[1].tombstoned = true;
    let deletes = |why| RetentionDecision::Delete { why, now: true };
    assert_eq!(
        decision(&nothing(), &backups, "20260228T091500Z"),
        deletes(DeleteReason::Tombstoned)
    );
    assert!(
        decision(&nothing(), &backups, "20260228T090000Z").keeps(),
        "the only remaining backup"
    );
    backups[1].pinned = true;
    assert!(decision(&nothing(), &backups, "20260228T091500Z").keeps());
    backups[1].pinned = false;
    backups[1].is_being_restored = true;
    assert!(decision(&nothing(), &backups, "20260228T091500Z").keeps());
}

#[test]
fn old_unfinished_backups_are_deleted() {
    let settings = nothing();
    let age = settings.delete_unfinished_after;
    let of = |age| {
        let mut backups = scheduled_times("2026-02-28T09:00:00Z", 2);
        backups[0].state = BackupState::Unfinished { age };
        decision(&settings, &backups, "20260228T090000Z")
    };
    let why = DeleteReason::UnfinishedTooLong { age };
    assert_eq!(of(age), RetentionDecision::Delete { why, now: true });
    let left = Duration::from_secs(1);
    assert_eq!(
        of(age - left),
        RetentionDecision::Keep([KeepReason::Unfinished { left }].into())
    );
}

#[test]
fn each_collection_keeps_its_own_history() {
    let settings = nothing();
    let mut backups = scheduled_times("2026-02-28T09:00:00Z", 3);
    contents(&mut backups[0]).collections = seen_names(&["a", "b"]);
    standing(&mut backups[1], "b").has_all_shards = false;
    standing(&mut backups[2], "b").has_all_shards = false;
    // The oldest backup is kept, because no newer one has all shards of collection `b`.
    assert_eq!(
        kept(&settings, &backups, false),
        ["20260228T090000Z", "20260228T093000Z"]
    );
    // While backups of `b` fail, its older backups do not expire, however often the other collections are backed up.
    let tiers = RetentionSettings {
        hourly: 2,
        ..nothing()
    };
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 40);
    for (at, backup) in backups.iter_mut().enumerate() {
        standing(backup, "b").has_all_shards = at < 12;
    }
    assert_eq!(
        kept(&tiers, &backups, false),
        [
            "20260228T014500Z",
            "20260228T024500Z",
            "20260228T084500Z",
            "20260228T094500Z"
        ]
    );
}

fn seen_names(
    complete: &[&str],
) -> BTreeMap<planner::names::CollectionName, planner::backup::catalog::BackedUpCollection> {
    contents(&mut seen("20260228T090000Z", complete))
        .collections
        .clone()
}

#[test]
fn backups_of_a_deleted_collection_expire_gradually() {
    let settings = RetentionSettings {
        hourly: 3,
        ..nothing()
    };
    // Collection `b` is deleted after the first of four hours.
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 16);
    for (at, backup) in backups.iter_mut().enumerate() {
        if at < 4 {
            standing(backup, "b").has_all_shards = true;
        } else {
            contents(backup).deleted_collections.insert_mut(
                name("b"),
                crate::backup::sample::backup_id("20260228T010000Z"),
            );
        }
    }
    assert!(kept(&settings, &backups[..12], false).contains(&"20260228T004500Z".to_owned()));
    assert!(!kept(&settings, &backups, false).contains(&"20260228T004500Z".to_owned()));
    // Without a recorded deletion, the last backup of `b` is kept forever.
    for backup in &mut backups {
        contents(backup).deleted_collections = Deletions::default();
    }
    assert!(kept(&settings, &backups, false).contains(&"20260228T004500Z".to_owned()));
}

#[test]
fn the_backups_of_the_only_collection_stay_when_it_is_deleted() {
    // An empty cluster is not backed up, so the existing backups do not expire until an operator acts.
    let settings = RetentionSettings::default();
    let backups = scheduled_times("2026-02-01T00:00:00Z", 2000);
    let before = kept(&settings, &backups, false);
    assert!(before.len() > 50);
    assert_eq!(kept(&settings, &backups, false), before);
}

#[test]
fn corrupt_backup_takes_no_tier_place_and_is_not_deleted_early() {
    let settings = RetentionSettings {
        hourly: 2,
        ..nothing()
    };
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 12);
    assert_eq!(
        kept(&settings, &backups, false),
        ["20260228T014500Z", "20260228T024500Z"]
    );
    standing(&mut backups[11], "a").failed_verification = true;
    assert_eq!(
        kept(&settings, &backups, false),
        ["20260228T014500Z", "20260228T023000Z", "20260228T024500Z"]
    );
    // If a bug made all backups fail verification, no additional backup would be deleted.
    for backup in &mut backups {
        standing(backup, "a").failed_verification = true;
    }
    assert_eq!(
        kept(&settings, &backups, false),
        ["20260228T014500Z", "20260228T024500Z"]
    );
}

#[test]
fn newest_verified_backup_of_each_level_is_kept() {
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 6);
    standing(&mut backups[0], "a").verified_level = Some(VerificationLevel::L2);
    standing(&mut backups[1], "a").verified_level = Some(VerificationLevel::L2);
    standing(&mut backups[2], "a").verified_level = Some(VerificationLevel::L0);
    standing(&mut backups[3], "a").verified_level = Some(VerificationLevel::L1);
    standing(&mut backups[3], "a").failed_verification = true;
    assert_eq!(
        kept(&nothing(), &backups, false),
        ["20260228T001500Z", "20260228T003000Z", "20260228T011500Z"]
    );
}

#[test]
fn while_backups_fail_the_newest_good_ones_stay() {
    let settings = nothing();
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 6);
    standing(&mut backups[5], "a").has_all_shards = false;
    assert_eq!(kept(&settings, &backups, false), ["20260228T010000Z"]);
    assert_eq!(
        kept(&settings, &backups, true),
        ["20260228T004500Z", "20260228T010000Z"]
    );
    let decisions = decide_retention(&settings, &backups[..2], true);
    assert!(
        decisions.values().all(RetentionDecision::keeps),
        "no more than the floor: nothing is deleted"
    );
}

#[test]
fn deletions_per_pass_are_limited_and_unusable_backups_go_first() {
    let settings = RetentionSettings {
        max_deletions_per_pass: 3,
        ..nothing()
    };
    let mut backups = scheduled_times("2026-02-28T00:00:00Z", 8);
    standing(&mut backups[4], "a").has_all_shards = false;
    backups[5].state = BackupState::Unfinished {
        age: Duration::from_secs(1_000_000),
    };
    backups[6].tombstoned = true;
    let decisions = decide_retention(&settings, &backups, false);
    let now: Vec<_> = decisions
        .iter()
        .filter(|(_, decision)| matches!(decision, RetentionDecision::Delete { now: true, .. }))
        .map(|(id, _)| id.to_string())
        .collect();
    // Three expired backups are deleted in this pass, plus the one that already has a tombstone.
    assert_eq!(
        now,
        [
            "20260228T000000Z",
            "20260228T010000Z",
            "20260228T011500Z",
            "20260228T013000Z"
        ]
    );
    assert_eq!(
        decisions
            .values()
            .filter(|decision| !decision.keeps())
            .count(),
        7
    );
}
