//! Tests the steps of disaster recovery, what it may delete, and when a collection counts as restored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::cluster::view::{ClusterView, ReplicaState, Transfer};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::records::backup::ShardKey;
use planner::records::{CollectionProgress, RestoreProgress};
use planner::restore::disaster_recovery::{
    self, DeletionRefusal, MAX_CORRUPT_BACKUP_ATTEMPTS, PointCountCheck, RestoreStep,
    check_enough_tasks_joined, collections_lost_since_restore, compare_point_counts,
    has_all_desired_tasks, initial_progress, marked_finished, may_delete_collection,
    next_restore_step, replica_holders_once_placed, with_backup_corrupt, with_chosen_backup,
    with_collection_restored, with_collections_pending, without_collections,
    without_rejected_collections,
};
use planner::restore::shard_keys::{
    MAX_SHARDS_PER_TEMPORARY_KEY, ShardKeyStep, steps_to_recreate_shard_keys,
};

use crate::backup::sample::{SLOT, backup_id, cluster, collection, generation, manifest, name};

fn record() -> RestoreProgress {
    with_chosen_backup(&initial_progress(generation(2)), &manifest())
}

fn collections(of: &RestoreProgress) -> Vec<(&str, &CollectionProgress)> {
    of.collections
        .iter()
        .map(|(name, at)| (name.0.as_str(), at))
        .collect()
}

#[test]
fn a_restore_chooses_a_backup_restores_every_collection_and_finishes() {
    let record = initial_progress(generation(2));
    assert_eq!(next_restore_step(&record), RestoreStep::ChooseBackup);
    let record = with_chosen_backup(&record, &manifest());
    let mut steps = Vec::new();
    let mut now = record;
    loop {
        now = match next_restore_step(&now) {
            RestoreStep::RestoreCollection(of, name) => {
                assert_eq!(of, backup_id(SLOT));
                steps.push(name.0.clone());
                with_collection_restored(&now, &name, "any")
            }
            RestoreStep::RestoreAliasesAndFinish(of) => {
                assert_eq!(of, Some(backup_id(SLOT)));
                marked_finished(&now)
            }
            RestoreStep::AlreadyFinished => break,
            other => panic!("{other:?}"),
        };
    }
    assert_eq!(steps, ["articles", "notes"]);
    assert!(now.finished);
}

#[test]
fn a_rejected_collection_is_left_out_only_if_another_is_restored() {
    let (articles, notes) = (name("articles"), name("notes"));
    assert_eq!(without_rejected_collections(&record()), None);
    let without =
        without_rejected_collections(&with_collection_restored(&record(), &notes, "any")).unwrap();
    let gone = vec![articles];
    let rest = without_collections(&without, &gone);
    assert_eq!(
        next_restore_step(&without),
        RestoreStep::DeleteLeftoverCollections(gone)
    );
    let end = RestoreStep::RestoreAliasesAndFinish(Some(backup_id(SLOT)));
    assert_eq!(next_restore_step(&rest), end);
}

#[test]
fn incomplete_collections_are_not_restored() {
    let mut there = manifest();
    there.collections[1].has_all_shards = false;
    let record = with_chosen_backup(&initial_progress(generation(2)), &there);
    assert_eq!(
        collections(&record),
        [("articles", &CollectionProgress::Pending)]
    );
}

#[test]
fn a_backup_that_fails_twice_is_abandoned_with_its_restored_collections() {
    let first = with_collection_restored(&record(), &name("articles"), "a");
    let (again, given_up) = with_backup_corrupt(&first, backup_id(SLOT));
    assert!(!given_up);
    assert_eq!(
        (again.backup, again.times_found_corrupt),
        (Some(backup_id(SLOT)), 1)
    );
    // Restored collections are kept; only the failed one is retried.
    assert_eq!(
        next_restore_step(&again),
        RestoreStep::RestoreCollection(backup_id(SLOT), name("notes"))
    );
    let (over, given_up) = with_backup_corrupt(&again, backup_id(SLOT));
    assert!(given_up && MAX_CORRUPT_BACKUP_ATTEMPTS == 2);
    assert_eq!(over.abandoned_backups, BTreeSet::from([backup_id(SLOT)]));
    assert_eq!(next_restore_step(&over), RestoreStep::ChooseBackup);
    // The older backup has no `notes`, so that collection is deleted first.
    let mut older = manifest();
    older.backup = backup_id("20260228T090000Z");
    older
        .collections
        .retain(|there| there.name == name("articles"));
    let next_one = with_chosen_backup(&over, &older);
    assert_eq!(next_one.times_found_corrupt, 0);
    let RestoreStep::DeleteLeftoverCollections(names) = next_restore_step(&next_one) else {
        panic!("{:?}", next_restore_step(&next_one));
    };
    assert_eq!(
        (next_one.backup, &names),
        (Some(older.backup), &vec![name("notes")])
    );
    let next_one = without_collections(&next_one, &names);
    assert_eq!(
        collections(&next_one),
        [("articles", &CollectionProgress::Pending)]
    );
}

#[test]
fn a_backup_found_corrupt_before_it_is_chosen_is_abandoned() {
    let nothing = initial_progress(generation(2));
    let (record, given_up) = with_backup_corrupt(&nothing, backup_id(SLOT));
    assert!(given_up);
    assert_eq!(record.abandoned_backups, BTreeSet::from([backup_id(SLOT)]));
    assert_eq!(
        (record.times_found_corrupt, next_restore_step(&record)),
        (0, RestoreStep::ChooseBackup)
    );
}

fn of((collection, uuid): (&str, &str)) -> (CollectionName, String) {
    (name(collection), uuid.to_owned())
}

#[test]
fn a_collection_lost_before_the_restore_finishes_is_restored_again() {
    let all = with_collection_restored(
        &with_collection_restored(&record(), &name("articles"), "a"),
        &name("notes"),
        "n",
    );
    let all_there = BTreeMap::from([("articles", "a"), ("notes", "n")].map(of));
    assert_eq!(
        collections_lost_since_restore(&cluster(), &all_there, &all),
        Ok(Vec::new())
    );
    // The collection was recreated under the same name, so its replicas were never compared.
    let anew = BTreeMap::from([("articles", "a"), ("notes", "another")].map(of));
    assert_eq!(
        collections_lost_since_restore(&cluster(), &anew, &all),
        Ok(vec![name("notes")])
    );
    let mut view = cluster();
    for copy in collection(&mut view, "notes")
        .shards
        .get_mut(&ShardId(0))
        .unwrap()
        .replicas
        .values_mut()
    {
        copy.state = ReplicaState::Dead;
    }
    assert_eq!(
        collections_lost_since_restore(&view, &all_there, &all),
        Ok(vec![name("notes")])
    );
    let again = with_collections_pending(&all, &[name("notes")]);
    assert_eq!(
        next_restore_step(&again),
        RestoreStep::RestoreCollection(backup_id(SLOT), name("notes"))
    );
    let Observed::Known(there) = &mut view.collections else {
        panic!("known");
    };
    there.remove(&name("articles"));
    assert_eq!(
        collections_lost_since_restore(&view, &all_there, &all),
        Ok(vec![name("articles"), name("notes")])
    );
    view.collections = Observed::Unknown("no answer".to_owned());
    collections_lost_since_restore(&view, &all_there, &all).unwrap_err();
}

#[test]
fn only_the_restores_own_unfinished_collections_may_be_deleted() {
    let ours = generation(2);
    let record = record();
    let may = |record: &RestoreProgress, of: &str| may_delete_collection(record, &ours, &name(of));
    assert_eq!(may(&record, "articles"), Ok(()));
    assert_eq!(
        may(&record, "somebody's"),
        Err(DeletionRefusal::NotPartOfRestore)
    );
    let one_done = with_collection_restored(&record, &name("articles"), "a");
    assert_eq!(
        may(&one_done, "articles"),
        Err(DeletionRefusal::CollectionRestored)
    );
    assert_eq!(
        may(&marked_finished(&record), "articles"),
        Err(DeletionRefusal::RestoreFinished)
    );
    let other = may_delete_collection(&record, &generation(3), &name("articles"));
    assert_eq!(other, Err(DeletionRefusal::OtherGeneration));
}

#[test]
fn only_an_empty_collection_makes_way_for_an_alias() {
    let mut record = record();
    record.closed.insert(name("docs"));
    let may = |record: &RestoreProgress, number, of: &str, points| {
        disaster_recovery::may_delete_for_alias(record, &generation(number), &name(of), points)
    };
    assert_eq!(may(&record, 2, "docs", 0), Ok(()));
    let finished = marked_finished(&record);
    assert!(finished.closed.is_empty());
    for (refused, why) in [
        (may(&record, 2, "docs", 1), DeletionRefusal::HasPoints(1)),
        (may(&record, 2, "other", 0), DeletionRefusal::NameNotNeeded),
        (may(&record, 3, "docs", 0), DeletionRefusal::OtherGeneration),
        (
            may(&finished, 2, "docs", 0),
            DeletionRefusal::RestoreFinished,
        ),
    ] {
        assert_eq!(refused, Err(why));
    }
}

#[test]
fn the_restore_waits_for_all_desired_tasks_until_the_timeout() {
    let mut view = cluster();
    view.desired_tasks = Some(4);
    assert!(
        check_enough_tasks_joined(&view, true).is_err(),
        "the formation is not complete"
    );
    view.service.reached_initial_size = true;
    let why = check_enough_tasks_joined(&view, false).unwrap_err();
    assert_eq!(why.to_string(), "3 of 4 tasks have joined");
    assert_eq!(check_enough_tasks_joined(&view, true), Ok(()));
    view.desired_tasks = Some(3);
    assert_eq!(check_enough_tasks_joined(&view, false), Ok(()));
    view.peers.get_mut(&PeerId(2)).unwrap().details.is_stopping = true;
    check_enough_tasks_joined(&view, false).unwrap_err();
}

#[test]
fn formation_of_a_scaled_in_service_completes_with_the_desired_tasks() {
    let mut view = cluster();
    let with = |view: &mut ClusterView, wanted| {
        view.desired_tasks = wanted;
        has_all_desired_tasks(view)
    };
    assert!(!with(&mut view, Some(3)), "the count is not from ECS");
    view.service.is_desired_count_from_ecs = true;
    assert!(with(&mut view, Some(3)));
    assert!(!with(&mut view, Some(4)), "a task is starting");
    assert!(!with(&mut view, None), "the desired count is unknown");
    assert!(!with(&mut view, Some(0)), "the service is stopping");
    view.service.reached_initial_size = true;
    assert!(!with(&mut view, Some(3)), "formation is complete");
    view.service.reached_initial_size = false;
    view.peers.get_mut(&PeerId(2)).unwrap().details.is_stopping = true;
    assert!(!with(&mut view, Some(3)), "one is being stopped");
}

#[test]
fn a_restore_continues_after_quorum_recovery() {
    let of =
        |number| disaster_recovery::progress_of_generation(Some(record()), &generation(number));
    assert_eq!(of(2), Ok(record()));
    let later = of(3).unwrap();
    assert_eq!(later.generation, generation(3));
    assert_eq!(later.collections, record().collections);
    let refused = of(1).unwrap_err();
    assert!(
        refused.to_string().contains("this cluster is generation"),
        "{refused}"
    );
    assert_eq!(
        disaster_recovery::progress_of_generation(None, &generation(2)),
        Ok(initial_progress(generation(2)))
    );
}

#[test]
fn a_peer_that_joins_during_the_load_does_not_block_the_comparison() {
    let (mut view, articles, backup) = (cluster(), name("articles"), manifest());
    for shard in collection(&mut view, "articles").shards.values_mut() {
        shard.replicas.remove(&PeerId(3));
    }
    let entry = &backup.collections[0];
    assert!(replica_holders_once_placed(&view, &articles, entry, Duration::ZERO).is_err());
    let holders = disaster_recovery::restored_replica_holders(&view, &articles, entry).unwrap();
    assert_eq!(holders[&ShardId(0)], [PeerId(1), PeerId(2)].into());
}

#[test]
fn a_majority_of_replicas_is_loaded_once_repair_adds_no_more() {
    let (mut view, articles, backup) = (cluster(), name("articles"), manifest());
    for (lost, is_enough) in [(3, true), (2, false)] {
        let shard = collection(&mut view, "articles")
            .shards
            .get_mut(&ShardId(0));
        shard.unwrap().replicas.remove(&PeerId(lost));
        let placed = replica_holders_once_placed(
            &view,
            &articles,
            &backup.collections[0],
            Duration::from_secs(11),
        );
        assert_eq!(placed.is_ok(), is_enough, "{placed:?}");
    }
}

#[test]
fn replicas_are_placed_when_all_are_active_on_live_peers_without_transfers() {
    let there = manifest();
    let entry = &there.collections[0];
    let articles: CollectionName = name("articles");
    let holders =
        replica_holders_once_placed(&cluster(), &articles, entry, Duration::ZERO).unwrap();
    let all: BTreeSet<PeerId> = (1..=3).map(PeerId).collect();
    assert_eq!(
        holders,
        BTreeMap::from([(ShardId(0), all.clone()), (ShardId(1), all)])
    );

    let refused = |change: &dyn Fn(&mut planner::cluster::view::ClusterView), why: &str| {
        let mut view = cluster();
        change(&mut view);
        let refused =
            replica_holders_once_placed(&view, &articles, entry, Duration::ZERO).unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
    };
    refused(
        &|view| view.collections = Observed::Unknown("no answer".to_owned()),
        "no answer",
    );
    refused(
        &|view| {
            let Observed::Known(all) = &mut view.collections else {
                panic!("known");
            };
            all.remove(&name("articles"));
        },
        "does not exist",
    );
    refused(
        &|view| {
            let there = collection(view, "articles");
            let shard = there.shards.get_mut(&ShardId(1)).unwrap();
            shard.replicas.get_mut(&PeerId(2)).unwrap().state =
                ReplicaState::Other("Partial".into());
        },
        "shard 1 on peer 2",
    );
    refused(
        &|view| {
            let there = collection(view, "articles");
            there
                .shards
                .get_mut(&ShardId(0))
                .unwrap()
                .replicas
                .remove(&PeerId(3));
        },
        "shard 0 has 2 of 3 replicas",
    );
    refused(
        &|view| {
            let since = std::time::Duration::from_secs(1);
            view.peers.get_mut(&PeerId(3)).unwrap().liveness = Liveness::SuspectedDead {
                why: planner::cluster::liveness::DeathUnconfirmedReason::DeadTimeoutNotReached,
                lasted: since,
            };
        },
        "unreachable",
    );
    refused(
        &|view| {
            let there = collection(view, "articles");
            there.shards.remove(&ShardId(1));
        },
        "the collection has shards 0, but the backup has 0, 1",
    );
    refused(
        &|view| {
            collection(view, "articles").transfers.push(Transfer {
                shard: ShardId(0),
                from: PeerId(1),
                to: PeerId(2),
                keeps_source: true,
                is_snapshot: false,
                stalled_for: std::time::Duration::ZERO,
            });
        },
        "transfers are in progress",
    );
}

#[test]
fn a_shard_is_restored_when_all_replicas_have_the_same_count() {
    let there = manifest();
    // The shard had 10 points before its snapshot was taken, and 12 after.
    let file = &there.collections[0].files[0];
    let counts = |all: [u64; 3]| (1..).map(PeerId).zip(all).collect::<BTreeMap<_, _>>();
    for between in [10, 11, 12] {
        assert_eq!(
            compare_point_counts(file, &counts([between; 3])),
            Ok(PointCountCheck::WithinRecordedRange)
        );
    }
    let more = PointCountCheck::OutsideRecordedRange { restored: 13 };
    assert_eq!(compare_point_counts(file, &counts([13; 3])), Ok(more));
    // The only point was deleted before the snapshot, and another was written after it.
    let mut one = file.clone();
    (
        one.points_before_snapshot.points,
        one.points_after_snapshot.points,
    ) = (1, 1);
    let none = PointCountCheck::OutsideRecordedRange { restored: 0 };
    assert_eq!(compare_point_counts(&one, &counts([0; 3])), Ok(none));
    let mut large = file.clone();
    (
        large.points_before_snapshot.points,
        large.points_after_snapshot.points,
    ) = (2_000_000, 2_000_000);
    let estimates = counts([2_000_000, 2_000_900, 2_000_000]);
    assert!(
        compare_point_counts(&large, &estimates).is_ok()
            && compare_point_counts(file, &estimates).is_err()
    );
    assert!(compare_point_counts(&large, &counts([2_000_000, 2_000_000, 0])).is_err());
    let differ = compare_point_counts(file, &counts([11, 11, 0]))
        .unwrap_err()
        .to_string();
    assert!(differ.contains("peer 3 has 0 points"), "{differ}");
    assert_eq!(
        compare_point_counts(file, &BTreeMap::new())
            .unwrap_err()
            .to_string(),
        "the shard has no replica"
    );
}

#[test]
fn keys_are_created_in_shard_order_with_temporary_fillers_for_gaps() {
    let word = |text: &str| ShardKey::Text(text.to_owned());
    let had = |all: &[(u32, &ShardKey)]| {
        let all = all.iter().map(|(id, key)| (ShardId(*id), (*key).clone()));
        all.collect::<BTreeMap<_, _>>()
    };
    let (eu, us, seven) = (word("eu"), word("us"), ShardKey::Number(7));
    let steps = |all: &[(u32, &ShardKey)]| steps_to_recreate_shard_keys(&had(all)).unwrap();
    let create = |key: &ShardKey, shards| ShardKeyStep::CreateOriginalKey(key.clone(), shards);
    assert_eq!(
        steps(&[(1, &us), (2, &us), (3, &eu)]),
        [create(&us, 2), create(&eu, 1)]
    );
    let (first, fifth) = (word("entrypoint-filler-1"), word("entrypoint-filler-5"));
    assert_eq!(
        steps(&[(3, &eu), (4, &eu), (7, &seven)]),
        [
            ShardKeyStep::CreateTemporaryKey(first.clone(), 2),
            create(&eu, 2),
            ShardKeyStep::DeleteTemporaryKey(first.clone()),
            ShardKeyStep::CreateTemporaryKey(fifth.clone(), 2),
            create(&seven, 1),
            ShardKeyStep::DeleteTemporaryKey(fifth),
        ]
    );
    let other = word("entrypoint-filler-1-");
    assert_eq!(
        steps(&[(2, &first)]),
        [
            ShardKeyStep::CreateTemporaryKey(other.clone(), 1),
            create(&first, 1),
            ShardKeyStep::DeleteTemporaryKey(other)
        ]
    );
    assert_eq!(
        steps_to_recreate_shard_keys(&had(&[(1, &eu), (2, &us), (3, &eu)])),
        Err(eu)
    );
    assert_eq!(steps_to_recreate_shard_keys(&had(&[(0, &us)])), Err(us));
    assert_eq!(steps_to_recreate_shard_keys(&had(&[])), Ok(Vec::new()));
}

#[test]
fn a_failing_older_backup_is_abandoned_and_the_choice_is_repeated() {
    let older = backup_id("20260101T000000Z");
    let mut record = disaster_recovery::with_backup_and_fallbacks(
        &record(),
        &manifest(),
        [(name("a"), older)].into(),
    );
    for _ in 0..MAX_CORRUPT_BACKUP_ATTEMPTS {
        assert_eq!(
            next_restore_step(&record),
            RestoreStep::RestoreCollection(older, name("a"))
        );
        record = with_backup_corrupt(&record, older).0;
    }
    assert_eq!(next_restore_step(&record), RestoreStep::ChooseBackup);
    assert_eq!(
        (record.abandoned_backups, record.fallback_backups.len()),
        ([older].into(), 0)
    );
}

/// Replays the steps as Qdrant would: a new shard key gets the shard ids after the highest one in use.
#[test]
fn three_years_of_daily_keys_never_need_more_than_a_few_filler_shards() {
    let had: BTreeMap<_, _> = (2187..=2190)
        .map(|id| (ShardId(id), ShardKey::Number(u64::from(id).div_ceil(2))))
        .collect();
    let mut shards = BTreeMap::<ShardId, ShardKey>::new();
    for step in steps_to_recreate_shard_keys(&had).unwrap() {
        match step {
            ShardKeyStep::CreateOriginalKey(key, count)
            | ShardKeyStep::CreateTemporaryKey(key, count) => {
                let highest = shards.keys().last().map_or(0, |id| id.0);
                shards.extend((1..=count).map(|n| (ShardId(highest + n), key.clone())));
            }
            ShardKeyStep::DeleteTemporaryKey(key) => shards.retain(|_, of| *of != key),
        }
        assert!(
            shards.len() <= 2 * MAX_SHARDS_PER_TEMPORARY_KEY as usize,
            "{}",
            shards.len()
        );
    }
    assert_eq!(shards, had);
}

#[test]
fn a_corrupt_collection_does_not_undo_those_that_are_restored() {
    let (newest, older) = (backup_id(SLOT), backup_id("20260101T000000Z"));
    let mut record = with_collection_restored(&record(), &name("articles"), "a");
    for _ in 0..MAX_CORRUPT_BACKUP_ATTEMPTS {
        record = disaster_recovery::with_collection_corrupt(&record, newest, &name("notes")).0;
    }
    assert_eq!(next_restore_step(&record), RestoreStep::ChooseBackup);
    let again = disaster_recovery::with_backup_and_fallbacks(
        &record,
        &manifest(),
        [(name("notes"), older)].into(),
    );
    assert_eq!(
        disaster_recovery::pending_collections(&again),
        [(older, name("notes"))]
    );
    // A collection whose source backup has changed is restored again.
    let both = [(name("articles"), older), (name("notes"), older)];
    assert_eq!(
        disaster_recovery::pending_collections(&disaster_recovery::with_backup_and_fallbacks(
            &record,
            &manifest(),
            both.into()
        ))
        .len(),
        2
    );
}
