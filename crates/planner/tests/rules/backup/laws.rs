//! Property tests of retention that must hold for any set of backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::backup::catalog::{BackedUpCollection, BackupContents, BackupState, CatalogedBackup};
use planner::backup::deletions::{from_record, shared_with};
use planner::backup::prune::reasons::KeepReason;
use planner::backup::prune::retention::{RetentionDecision, RetentionSettings, decide_retention};
use planner::backup::schedule::Interval;
use planner::names::CollectionName;
use planner::records::BackupKind;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupTrigger, VerificationLevel};
use planner::time::Utc;
use proptest::prelude::*;

use crate::backup::sample::{generation, name};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A generated backup, before it is assigned a date.
#[derive(Clone, Debug)]
struct Draft {
    /// Seconds since the previous backup.
    gap: u64,
    kind: u8,
    standings: [(bool, bool, Option<VerificationLevel>); 3],
    pinned: bool,
    tombstoned: bool,
    restoring: bool,
}

fn draft() -> impl Strategy<Value = Draft> {
    let gap = prop_oneof![
        10 => Just(900_u64),
        2 => 1_u64..900,
        3 => 900_u64..40_000,
        2 => 40_000_u64..4_000_000,
        1 => Just(366 * 86_400),
    ];
    let level = prop_oneof![
        3 => Just(None),
        1 => Just(Some(VerificationLevel::L0)),
        1 => Just(Some(VerificationLevel::L1)),
        1 => Just(Some(VerificationLevel::L2)),
    ];
    let standing = (prop::bool::weighted(0.8), prop::bool::weighted(0.1), level);
    let rare = || prop::bool::weighted(0.04);
    (
        gap,
        0_u8..24,
        [standing.clone(), standing.clone(), standing],
        rare(),
        rare(),
        rare(),
    )
        .prop_map(
            |(gap, kind, standings, pinned, tombstoned, restoring)| Draft {
                gap,
                kind,
                standings,
                pinned,
                tombstoned,
                restoring,
            },
        )
}

/// Builds backups with increasing dates. For each collection, `ends` gives the index of the first backup that records
/// it as deleted.
fn store(drafts: &[Draft], ends: [Option<usize>; 3]) -> Vec<CatalogedBackup> {
    let mut time = Utc::from_unix(1_800_000_000).unwrap();
    let mut deleted = BTreeMap::new();
    let mut backups = Vec::new();
    for (at, draft) in drafts.iter().enumerate() {
        time = time.plus(Duration::from_secs(draft.gap));
        let id = BackupId::from_time(time);
        let mut collections = BTreeMap::new();
        for ((of, (has_all_shards, failed_verification, verified)), end) in
            NAMES.iter().zip(draft.standings).zip(ends)
        {
            if end.is_some_and(|end| at >= end) {
                deleted.entry(name(of)).or_insert(id);
                continue;
            }
            let standing = BackedUpCollection {
                has_all_shards,
                failed_verification,
                failed_any_test_restore: false,
                verified_level: verified.filter(|_| has_all_shards),
                passed_test_restore: false,
            };
            collections.insert(name(of), standing);
        }
        let made = |trigger, covers_all_collections| {
            BackupState::Finished(BackupContents {
                trigger,
                kind: BackupKind::Ordinary,
                covers_all_collections,
                generation: generation(1),
                newer_qdrant_version: None,
                collections: collections.clone(),
                deleted_collections: from_record(&deleted),
                is_in_restic_repository: false,
                bytes: 0,
                started: id.time(),
                ended: id.time(),
            })
        };
        let state = match draft.kind {
            0 => BackupState::Unfinished {
                age: Duration::from_secs(draft.gap * 20),
            },
            1 => BackupState::Unfinished {
                age: Duration::ZERO,
            },
            2 => BackupState::ForeignOrInvalid("of another cluster".to_owned()),
            3 => BackupState::Unreadable("late".to_owned()),
            4 => made(BackupTrigger::Manual, true),
            5 => made(BackupTrigger::Manual, false),
            6 => made(BackupTrigger::Final, true),
            _ => made(BackupTrigger::Scheduled, true),
        };
        backups.push(CatalogedBackup {
            id,
            state,
            pinned: draft.pinned,
            tombstoned: draft.tombstoned,
            is_being_restored: draft.restoring,
        });
    }
    backups
}

fn stores() -> impl Strategy<Value = Vec<CatalogedBackup>> {
    let end = || prop_oneof![2 => Just(None), 1 => (1_usize..90).prop_map(Some)];
    let drafts = prop::collection::vec(draft(), 0..90);
    (drafts, [end(), end(), end()]).prop_map(|(drafts, ends)| store(&drafts, ends))
}

fn settings() -> impl Strategy<Value = RetentionSettings> {
    let interval = prop_oneof![Just(900_u64), Just(300), Just(3600), Just(86_400)];
    (
        interval,
        0_u64..6,
        0_u64..8,
        0_u64..8,
        0_u64..5,
        0_usize..9,
        1_usize..6,
    )
        .prop_map(
            |(
                interval,
                hours_of_all,
                hourly,
                daily,
                monthly,
                min_kept_while_failing,
                max_deletions_per_pass,
            )| {
                RetentionSettings {
                    backup_interval: Interval::new(Duration::from_secs(interval)).unwrap(),
                    keep_all_for: Duration::from_secs(3600 * hours_of_all),
                    hourly,
                    daily,
                    monthly,
                    min_kept_while_failing,
                    max_deletions_per_pass,
                    ..RetentionSettings::default()
                }
            },
        )
}

fn kept(
    settings: &RetentionSettings,
    backups: &[CatalogedBackup],
    failing: bool,
) -> BTreeSet<BackupId> {
    let decisions = decide_retention(settings, backups, failing);
    assert_eq!(decisions.len(), backups.len(), "one decision per backup");
    let kept = decisions
        .into_iter()
        .filter(|(_, decision)| decision.keeps());
    kept.map(|(id, _)| id).collect()
}

/// The backups that remain after one retention pass.
fn round(
    settings: &RetentionSettings,
    backups: &[CatalogedBackup],
    failing: bool,
) -> Vec<CatalogedBackup> {
    let decisions = decide_retention(settings, backups, failing);
    let remains = |backup: &&CatalogedBackup| {
        !matches!(
            decisions[&backup.id],
            RetentionDecision::Delete { now: true, .. }
        )
    };
    backups.iter().filter(remains).cloned().collect()
}

fn of<'a>(backup: &'a CatalogedBackup, name_: &str) -> Option<&'a BackedUpCollection> {
    let contents = backup
        .contents()
        .filter(|entry| entry.trigger != BackupTrigger::Manual)?;
    contents
        .collections
        .get(&name(name_))
        .filter(|entry| entry.is_restorable())
}

/// Whether the collection still exists: the newest backup of all collections does not record it as deleted.
fn lives(backups: &[CatalogedBackup], name_: &str) -> bool {
    let newest = backups.iter().filter(|backup| {
        backup
            .contents()
            .is_some_and(|entry| entry.covers_all_collections)
    });
    let newest = newest.max_by_key(|backup| backup.id);
    newest.is_none_or(|backup| {
        !backup
            .contents()
            .unwrap()
            .deleted_collections
            .contains_key(&name(name_))
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    /// Deleting expired backups, in any number of passes, never changes which backups are kept.
    #[test]
    fn retention_is_idempotent(settings in settings(), backups in stores(), failing in any::<bool>()) {
        let wanted = kept(&settings, &backups, failing);
        let mut left = backups;
        for _ in 0..200 {
            prop_assert_eq!(&kept(&settings, &left, failing), &wanted);
            // Backups that are already marked for deletion do not count toward the deletion limit per pass.
            let begun = |backups: &[CatalogedBackup]| backups.iter().filter(|backup| !backup.tombstoned).count();
            let (before, unmarked) = (left.len(), begun(&left));
            left = round(&settings, &left, failing);
            prop_assert!(unmarked - begun(&left) <= settings.max_deletions_per_pass);
            if left.len() == before {
                break;
            }
        }
        let rest: BTreeSet<_> = left.iter().map(|backup| backup.id).collect();
        prop_assert_eq!(rest, wanted, "retention converges");
    }

    /// The order in which the store lists its backups does not affect the result.
    #[test]
    fn listing_order_does_not_matter(settings in settings(), backups in stores(), turn in 0_usize..90) {
        let mut other = backups.clone();
        other.reverse();
        if !other.is_empty() {
            let turn = turn % other.len();
            other.rotate_left(turn);
        }
        prop_assert_eq!(decide_retention(&settings, &backups, false), decide_retention(&settings, &other, false));
    }

    /// An expired backup stays expired when more backups are added.
    #[test]
    fn retention_is_monotonic(settings in settings(), backups in stores(), cut in 0_usize..90) {
        let mut now = backups;
        let later = now.split_off(cut.min(now.len()));
        let first = kept(&settings, &now, false);
        let all: Vec<_> = now.iter().chain(&later).cloned().collect();
        let second = kept(&settings, &all, false);
        let again: Vec<_> = now.iter().map(|backup| backup.id)
            .filter(|id| second.contains(id) && !first.contains(id))
            .collect();
        prop_assert!(again.is_empty(), "{again:?}");
        // The result is the same if the expired backups were deleted in between.
        let rest = all.iter().filter(|backup| first.contains(&backup.id) || later.contains(backup));
        let rest: Vec<_> = rest.cloned().collect();
        prop_assert_eq!(kept(&settings, &rest, false), second);
    }

    /// Protected backups are kept under any settings.
    #[test]
    fn protected_backups_are_always_kept(settings in settings(), backups in stores(), failing in any::<bool>()) {
        let wanted = kept(&settings, &backups, failing);
        for backup in &backups {
            let held = backup.pinned || backup.is_being_restored
                || matches!(backup.state, BackupState::ForeignOrInvalid(_) | BackupState::Unreadable(_));
            let manual = backup.contents().is_some_and(|entry| entry.trigger == BackupTrigger::Manual);
            prop_assert!(!(held || manual) || wanted.contains(&backup.id));
        }
        for level in VerificationLevel::ALL {
            let verified = backups.iter().filter(|backup| {
                let contents = backup.contents().filter(|entry| entry.trigger != BackupTrigger::Manual);
                contents.is_some_and(|entry| entry.verified_level() >= Some(level))
            });
            if let Some(newest) = verified.map(|backup| backup.id).max() {
                prop_assert!(wanted.contains(&newest), "the newest verified: {level}");
            }
        }
        for name_ in NAMES {
            let mut good: Vec<_> = backups.iter().filter(|backup| of(backup, name_).is_some()).collect();
            good.sort_by_key(|backup| std::cmp::Reverse(backup.id));
            if lives(&backups, name_) {
                prop_assert!(good.first().is_none_or(|backup| wanted.contains(&backup.id)), "the last");
            }
            if failing {
                let floor = good.iter().take(settings.min_kept_while_failing);
                prop_assert!(floor.into_iter().all(|backup| wanted.contains(&backup.id)), "the floor");
            }
        }
    }

    /// A backup dated far in the future displaces at most one other backup per retention tier and collection.
    #[test]
    fn future_date_displaces_one_backup_per_tier(
        settings in settings(), backups in stores(), ahead in 1_u64..100 * 366 * 86_400,
    ) {
        let last = backups.iter().map(|backup| backup.id.time()).max();
        let last = last.unwrap_or_else(|| Utc::from_unix(1_800_000_000).unwrap());
        let mut future = backups.clone();
        future.push(crate::backup::sample::seen_at(BackupId::from_time(last.plus(Duration::from_secs(ahead))), &NAMES));
        let before = decide_retention(&settings, &backups, false);
        let after = kept(&settings, &future, false);
        // Count only backups that a retention tier keeps: the newest complete and verified ones are expected to change.
        let tiers = |decision: &RetentionDecision| match decision {
            RetentionDecision::Keep(reasons) => reasons.iter().any(|why| matches!(why, KeepReason::NewestInTierPeriod(..))),
            RetentionDecision::Delete { .. } => false,
        };
        let lost = before.iter().filter(|(id, decision)| tiers(decision) && !after.contains(id)).count();
        prop_assert!(lost <= 4 * NAMES.len(), "{lost}");
    }

    /// Retention does not depend on the current time: shifting all backups by a full 400-year calendar cycle changes no
    /// decision.
    #[test]
    fn retention_does_not_depend_on_absolute_time(settings in settings(), backups in stores()) {
        let cycle = Duration::from_secs(146_097 * 86_400);
        let mut moved = backups.clone();
        for backup in &mut moved {
            backup.id = BackupId::from_time(backup.id.time().plus(cycle));
            if let BackupState::Finished(contents) = &mut backup.state {
                for (name, ended) in &contents.deleted_collections.clone() {
                    let later = BackupId::from_time(ended.time().plus(cycle));
                    contents.deleted_collections.insert_mut(name.clone(), later);
                }
            }
        }
        let here = kept(&settings, &backups, false);
        let there = kept(&settings, &moved, false);
        let here: Vec<_> = here.iter().map(|id| id.time().plus(cycle)).collect();
        let there: Vec<_> = there.iter().map(|id| id.time()).collect();
        prop_assert_eq!(here, there);
    }
}

fn deletions() -> impl Strategy<Value = BTreeMap<CollectionName, BackupId>> {
    let backups = ["20260228T090000Z", "20260228T091500Z"].map(crate::backup::sample::backup_id);
    let names = "[a-f]".prop_map(|text| name(&text));
    prop::collection::btree_map(names, prop::sample::select(backups.to_vec()), 0..6)
}

proptest! {
    #[test]
    fn sharing_memory_changes_no_list_of_deletions(own in deletions(), other in deletions()) {
        let similar = from_record(&other);
        prop_assert_eq!(shared_with(&from_record(&own), &similar), from_record(&own));
        prop_assert_eq!(similar, from_record(&other));
    }
}
