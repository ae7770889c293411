//! Tests the refusals to destroy data that `tests/rules/destruction.rs` does not cover: an unlabeled disk, the wrong stage,
//! the wrong reason, and a generation that is not higher.

use planner::decision::{DiscardReason, QuarantineReason};
use planner::destruction::{may_delete_local_data, may_quarantine};
use planner::observation::{Disk, Store};
use planner::observed::Observed;
use planner::records::{ClaimOutcome, Stage};

use crate::membership::scene::{Scene, abandoned, entry, formed, id, unknown};

fn grounds() -> [DiscardReason; 3] {
    let generation = id(1, "one");
    [
        DiscardReason::NoCollections,
        DiscardReason::ClaimAbandoned {
            generation: generation.clone(),
        },
        DiscardReason::LostClaimRace { generation },
    ]
}

fn stores() -> Vec<Observed<Store>> {
    let mut all = vec![unknown(), Observed::Known(Store::default())];
    for token in ["one", "uno"] {
        let formed = ClaimOutcome::GenerationFormed(formed(1, token));
        for outcome in [None, Some(abandoned()), Some(formed)] {
            let mut store = Store::default();
            store.generations.insert(1, entry(token, outcome));
            all.push(Observed::Known(store));
        }
    }
    all
}

fn disks() -> Vec<Disk> {
    let mut all = Vec::new();
    for stage in [Stage::Founding, Stage::Joining, Stage::Member] {
        for collections in [false, true] {
            let mut disk = Scene::empty().disk(stage, &formed(1, "one")).seen.disk;
            disk.has_collections = collections;
            all.push(disk);
        }
    }
    all
}

fn over(newer: &planner::ids::GenerationId) -> QuarantineReason {
    QuarantineReason::GenerationSuperseded {
        newer: newer.clone(),
    }
}

#[test]
fn nothing_is_touched_while_qdrant_runs_or_without_our_label() {
    let unstamped = Disk {
        has_joined_raft: true,
        has_collections: true,
        ..Disk::EMPTY
    };
    for store in stores() {
        for ground in grounds() {
            for disk in disks() {
                assert!(may_delete_local_data(&ground, &disk, true, &store).is_err());
                let newer = id(2, "two");
                assert!(may_quarantine(&over(&newer), &disk, true, Some(&newer), None).is_err());
            }
            for disk in [&unstamped, &Disk::EMPTY] {
                assert!(may_delete_local_data(&ground, disk, false, &store).is_err());
            }
        }
    }
    let newer = id(2, "two");
    assert!(may_quarantine(&over(&newer), &unstamped, false, Some(&newer), None).is_err());
}

#[test]
fn exactly_these_combinations_are_allowed() {
    let mut allowed = Vec::new();
    for disk in disks() {
        let stage = disk.label.as_ref().unwrap().membership_stage;
        for ground in grounds() {
            for (at, store) in stores().iter().enumerate() {
                if may_delete_local_data(&ground, &disk, false, store).is_ok() {
                    allowed.push((ground.clone(), stage, disk.has_collections, at));
                }
            }
        }
    }
    let [dataless, by_abandoning, by_losing] = grounds();
    let mut expected = Vec::new();
    // In `stores()`, index 3 has this task's abandoned claim, and 5 to 7 have another task's claim. Disks with
    // collections are never wiped.
    expected.push((by_abandoning.clone(), Stage::Founding, false, 3));
    for at in 5..=7 {
        expected.push((by_losing.clone(), Stage::Founding, false, at));
    }
    for stage in [Stage::Joining, Stage::Member] {
        for at in 0..8 {
            expected.push((dataless.clone(), stage, false, at));
        }
    }
    assert_eq!(allowed, expected);
}

#[test]
fn a_discard_reason_applies_to_one_claim_only() {
    let disk = Scene::claimant().seen.disk;
    let mut store = Store::default();
    let gone = entry("one", Some(abandoned()));
    store.generations.insert(1, gone.clone());
    store.generations.insert(2, gone);
    let store = Observed::Known(store);
    for generation in [id(2, "one"), id(1, "uno")] {
        let abandoned = DiscardReason::ClaimAbandoned {
            generation: generation.clone(),
        };
        assert!(may_delete_local_data(&abandoned, &disk, false, &store).is_err());
        let lost = DiscardReason::LostClaimRace { generation };
        assert!(may_delete_local_data(&lost, &disk, false, &store).is_err());
    }
}

#[test]
fn data_is_quarantined_only_for_a_generation_higher_than_its_own() {
    let disk = Scene::member().seen.disk;
    let newer = id(2, "two");
    for (proven, allowed) in [
        (None, false),
        (Some(id(1, "one")), false),
        (Some(id(1, "uno")), false),
        (Some(id(2, "two")), true),
        (Some(id(3, "three")), true),
    ] {
        let may = may_quarantine(&over(&newer), &disk, false, proven.as_ref(), None);
        assert_eq!(may.is_ok(), allowed, "{proven:?}");
    }
    // The quarantine is refused if the supposedly newer generation is the disk's own.
    let same = id(1, "one");
    assert!(may_quarantine(&over(&same), &disk, false, Some(&same), None).is_err());
    assert!(may_quarantine(&over(&id(3, "x")), &disk, false, Some(&newer), None).is_err());
    let founding = Scene::claimant().seen.disk;
    assert!(may_quarantine(&over(&newer), &founding, false, Some(&newer), None).is_err());
}
