//! Tests how an upload is planned again once its name is closed.

use planner::names::ShardId;
use planner::records::backup::{CollectionDescription, ManifestCollection};
use planner::records::{
    ExistingCollection, NameTakeover, Priority, QueuedUpload, SnapshotFile, SnapshotScope,
    UndoBackup,
};
use planner::restore::protection::with_replaced_names_closed;
use planner::restore::upload_turn::{collection_after, job_for_closed_name};
use serde_json::json;

use crate::backup::protection::{backup_of, cluster_with, plan, replace, replacing};
use crate::backup::sample::names;
use crate::backup::upload_queue::waiting;
use crate::backup::uploads::with_keys;

const SNAPSHOT: SnapshotScope = SnapshotScope::Collection(Some(Priority::Snapshot));
const REPLICA: SnapshotScope = SnapshotScope::Collection(Some(Priority::Replica));

/// The backup of an upload whose only shard has the id 1 and the key 10.
fn stored() -> ManifestCollection {
    let mut entry = backup_of("notes", &[]).collections.remove(0);
    entry.description = Some(with_keys(&[(1, 10)]));
    entry.files.retain(|file| file.shard == ShardId(1));
    entry
}

fn upload(scope: SnapshotScope) -> QueuedUpload {
    let file = SnapshotFile {
        description: with_keys(&[(1, 10)]),
        scope,
        shards: [(ShardId(1), ShardId(1))].into(),
    };
    QueuedUpload {
        file: Some(file),
        ..waiting(1, "a")
    }
}

fn after(upload: &QueuedUpload, live: &CollectionDescription) -> Option<ManifestCollection> {
    collection_after(upload, &stored(), Some(live)).unwrap()
}

#[test]
fn an_unchanged_collection_needs_no_new_plan() {
    let live = with_keys(&[(1, 10)]);
    for scope in [
        SNAPSHOT,
        SnapshotScope::Collection(None),
        SnapshotScope::Shard(ShardId(1)),
    ] {
        assert_eq!(after(&upload(scope), &live), Some(stored()));
    }
    assert_eq!(after(&upload(REPLICA), &live), None);
}

#[test]
fn a_tenant_that_has_taken_the_id_keeps_it_and_the_new_settings_stay() {
    let mut live = with_keys(&[(1, 20)]);
    live.config["strict_mode_config"] = json!({"enabled": true});
    let mut expected = with_keys(&[(1, 20), (2, 10)]);
    expected.config = live.config.clone();
    for scope in [SNAPSHOT, REPLICA] {
        let planned = after(&upload(scope), &live).unwrap();
        assert_eq!(planned.description.as_ref(), Some(&expected));
        assert_eq!(planned.missing_data[0].shard, Some(ShardId(1)));
        let file = &planned.files[0];
        assert_eq!(
            (file.shard, file.bytes),
            (ShardId(2), stored().files[0].bytes)
        );
        assert!(file.path.contains("/s2-"), "{}", file.path);
    }
}

#[test]
fn a_shard_is_refused_once_its_id_means_something_else() {
    let upload = upload(SnapshotScope::Shard(ShardId(1)));
    let mut other_vectors = with_keys(&[(1, 10)]);
    other_vectors.config["params"]["vectors"] = json!({"size": 99});
    for live in [
        None,
        Some(with_keys(&[(1, 20)])),
        Some(with_keys(&[])),
        Some(other_vectors),
    ] {
        assert!(
            collection_after(&upload, &stored(), live.as_ref()).is_err(),
            "{live:?}"
        );
    }
}

#[test]
fn the_record_of_an_earlier_release_is_planned_again_too() {
    let recorded = |priority| waiting(1, &format!("9-f {{ShardId(1)}} {priority} notes"));
    let live = with_keys(&[(1, 10), (2, 20)]);
    for (priority, scope) in [
        ("None", SnapshotScope::Collection(None)),
        ("Some(Snapshot)", SNAPSHOT),
        ("Some(Replica)", REPLICA),
    ] {
        assert_eq!(
            after(&recorded(priority), &live),
            after(&upload(scope), &live)
        );
    }
    let part = QueuedUpload {
        existing: ExistingCollection::Required,
        ..recorded("None")
    };
    assert!(collection_after(&part, &stored(), None).is_err());
}

#[test]
fn the_job_follows_the_collection_until_its_name_is_closed() {
    let request = replace(true);
    let manifest = backup_of("notes", &[]);
    let follow = |job, existing| job_for_closed_name(job, &request, &manifest, existing).unwrap();
    let planned_for = cluster_with("notes", &["live"]);
    let job = with_replaced_names_closed(&replacing(true), &planned_for.aliases);
    assert_eq!(follow(&job, &planned_for), None);

    let mut recreated = cluster_with("notes", &["later"]);
    recreated
        .uuids
        .insert("notes".into(), Some("new".to_owned()));
    let missing = cluster_with("other", &[]);
    let for_missing = plan(&request, &manifest, &missing, true).unwrap();
    for job in [&job, &for_missing] {
        let followed = follow(job, &recreated).unwrap();
        let uuid = "new".to_owned();
        let target = followed.collections.values().next().unwrap();
        assert_eq!(target.name_takeover, NameTakeover::ReplaceExisting { uuid });
        assert_eq!(followed.closed, names(&["notes", "later"]));
        assert_eq!(followed.undo_backup, Some(UndoBackup::Pending));
    }
    assert_eq!(follow(&job, &missing).as_ref(), Some(&for_missing));
}
