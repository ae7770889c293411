//! Tests what a client's snapshot restores, and what it keeps.

use std::collections::{BTreeMap, BTreeSet};

use planner::names::ShardId;
use planner::records::Priority::{Replica, Snapshot};
use planner::records::backup::{BackupManifest, CollectionDescription, ShardKey, Sharding};
use planner::records::{ExistingCollection, UPLOADED};
use planner::restore::request::RestoreRequest;
use planner::restore::upload::{
    UploadPlan, add_kept_shards, backup_id, plan_collection, plan_shard, target_name,
};
use serde_json::json;

use crate::backup::protection::{backup_of, cluster_with, plan, replace};
use crate::backup::sample::{self, SLOT, description};

fn held(ids: &[u32]) -> BTreeSet<ShardId> {
    ids.iter().copied().map(ShardId).collect()
}

/// Each shard that is loaded, with its id in the file.
fn sources(plan: &UploadPlan) -> Vec<(u32, u32)> {
    plan.sources
        .iter()
        .map(|(to, from)| (to.0, from.0))
        .collect()
}

pub(crate) fn with_keys(keys: &[(u32, u64)]) -> CollectionDescription {
    let keys: BTreeMap<_, _> = keys
        .iter()
        .map(|(id, key)| (ShardId(*id), ShardKey::Number(*key)))
        .collect();
    CollectionDescription {
        sharding: Sharding::Custom,
        shard_count: keys.len().try_into().unwrap(),
        shard_keys: keys,
        ..description(1, &[])
    }
}

#[test]
fn a_file_that_lacks_shards_needs_a_priority() {
    let (file, live) = (description(2, &[]), description(2, &["alias"]));
    for live in [None, Some(&live)] {
        let refusal = plan_collection(&file, &held(&[1]), None, live).unwrap_err();
        assert!(refusal.message().contains("lacks shard 0"), "{refusal:?}");
        let plan = plan_collection(&file, &held(&[1]), Some(Snapshot), live).unwrap();
        assert_eq!((sources(&plan), plan.is_whole), (vec![(1, 1)], false));
        assert_eq!(plan.missing[0].shard, Some(ShardId(0)));
    }
    assert_eq!(sources(&plan_shard(&live, ShardId(1)).unwrap()), [(1, 1)]);
    assert!(plan_shard(&live, ShardId(2)).is_err());
}

#[test]
fn the_priority_replica_replaces_no_shard() {
    let file = description(2, &[]);
    let plan = |live| plan_collection(&file, &held(&[0, 1]), Some(Replica), live).unwrap();
    assert_eq!(sources(&plan(Some(&file))), []);
    assert_eq!(sources(&plan(None)), [(0, 0), (1, 1)]);
}

#[test]
fn a_collection_keeps_its_settings_and_refuses_what_it_cannot_hold() {
    let (mut live, all) = (description(2, &[]), held(&[0, 1]));
    live.config =
        json!({"params": {"vectors": {"size": 4}, "shard_number": 2, "sparse_vectors": {"a": {}}}});
    let upload = |name: &str, value| {
        let mut file = live.clone();
        file.config["params"][name] = value;
        plan_collection(&file, &all, None, Some(&live))
    };
    assert_eq!(
        upload("sparse_vectors", json!({})).unwrap().description,
        live
    );
    for (name, value, says) in [
        ("vectors", json!({"size": 5}), "vectors"),
        ("shard_number", json!(3), "shard_number"),
        ("sparse_vectors", json!({"b": {}}), "sparse vector b"),
    ] {
        let refusal = upload(name, value).unwrap_err();
        assert!(refusal.message().contains(says), "{refusal:?}");
    }
}

#[test]
fn only_a_priority_keeps_the_shard_keys_that_the_file_lacks() {
    let (file, all) = (
        with_keys(&[(1, 10), (2, 20), (3, 30), (4, 30)]),
        held(&[1, 2, 3, 4]),
    );
    let live = with_keys(&[(1, 20), (7, 70)]);
    let whole = plan_collection(&file, &all, None, Some(&live)).unwrap();
    assert_eq!((&whole.description, whole.is_whole), (&file, true));

    let merged = plan_collection(&file, &all, Some(Snapshot), Some(&live)).unwrap();
    assert_eq!(
        merged.description,
        with_keys(&[(1, 20), (3, 30), (4, 30), (7, 70), (8, 10)])
    );
    assert_eq!(
        (sources(&merged), merged.is_whole),
        (vec![(1, 2), (3, 3), (4, 4), (8, 1)], false)
    );

    for live in [with_keys(&[(4, 70)]), with_keys(&[(5, 30), (6, 30)])] {
        let refusal = plan_collection(&file, &all, Some(Snapshot), Some(&live)).unwrap_err();
        assert!(refusal.message().contains("key 30"), "{refusal:?}");
    }
}

#[test]
fn a_waiting_upload_remembers_whether_its_plan_needs_the_collection() {
    let file = description(2, &[]);
    let needs = |shards, priority, live: Option<&CollectionDescription>| {
        let plan = plan_collection(&file, &held(shards), Some(priority), live).unwrap();
        plan.existing_collection(Some(priority), live.is_some())
    };
    assert_eq!(
        needs(&[0, 1], Snapshot, Some(&file)),
        ExistingCollection::Optional
    );
    assert_eq!(needs(&[1], Snapshot, None), ExistingCollection::Optional);
    assert_eq!(
        needs(&[1], Snapshot, Some(&file)),
        ExistingCollection::Required
    );
    assert_eq!(needs(&[0, 1], Replica, None), ExistingCollection::Forbidden);
}

/// An upload of the first of two shards.
fn half() -> BackupManifest {
    let mut manifest = backup_of("notes", &[]);
    manifest.provenance.controller = UPLOADED.into();
    let entry = &mut manifest.collections[0];
    entry.files.truncate(1);
    (entry.has_all_shards, entry.missing_data) = (
        false,
        plan_shard(&description(2, &[]), ShardId(0))
            .unwrap()
            .missing,
    );
    manifest
}

#[test]
fn nothing_is_deleted_for_a_part_unless_the_undo_backup_has_the_rest() {
    let (existing, undo) = (cluster_with("notes", &[]), backup_of("notes", &[]));
    let without_backup = RestoreRequest {
        no_backup: true,
        ..replace(true)
    };
    for request in [replace(false), without_backup] {
        assert!(
            plan(&request, &half(), &existing, true).is_err(),
            "{request:?}"
        );
    }
    let job = plan(&replace(true), &half(), &existing, true).unwrap();
    let (mut gained_a_key, mut incomplete) = (undo.clone(), undo.clone());
    let described = gained_a_key.collections[0].description.as_mut().unwrap();
    described.shard_keys.insert(ShardId(2), ShardKey::Number(1));
    incomplete.collections[0].has_all_shards = false;
    for undo in [None, Some(&gained_a_key), Some(&incomplete)] {
        assert!(add_kept_shards(&job, &mut half(), undo).is_err());
    }
    let mut upload = half();
    add_kept_shards(&job, &mut upload, Some(&undo)).unwrap();
    assert_eq!(upload.collections[0].files, undo.collections[0].files);
    assert_eq!(upload.collections[0].missing_data, []);
}

#[test]
fn an_upload_is_queued_under_the_name_that_its_collection_will_have() {
    let restored = "notes-20260101T000000Z";
    for (aliases, expected) in [(&["notes", "live"][..], "notes"), (&["live"], restored)] {
        let aliases = cluster_with(restored, aliases).aliases;
        for requested in ["live", restored, expected] {
            assert_eq!(target_name(&requested.into(), &aliases).0, expected);
        }
    }
}

#[test]
fn an_upload_never_takes_the_id_of_the_next_backup() {
    let (backups, slot) = ([sample::seen(SLOT, &["notes"])], sample::backup_id(SLOT));
    for now in [
        slot.time(),
        slot.time().plus(core::time::Duration::from_secs(60)),
    ] {
        assert!(backup_id(&backups, None, now).unwrap() < slot);
        assert!(backup_id(&[], None, now).unwrap() < slot);
    }
}
