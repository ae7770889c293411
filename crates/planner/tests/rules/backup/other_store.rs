//! Tests restores from another cluster's store: which requests are rejected, and that this cluster's backups are not
//! affected.

use std::assert_matches;
use std::collections::BTreeMap;

use planner::backup::folder::RecordRead;
use planner::ids::Token;
use planner::records::backup::{ManifestCollection, Tombstone};
use planner::records::{FORMAT, NameTakeover, RestoreJob, RestoreJobState, SourceStore};
use planner::restore::job::with_job_state;
use planner::restore::other_store::{
    own_backup_in_use, restorable_manifest, source_store_in_use, store_to_serve_files_from,
    validate_source_store,
};
use planner::restore::request::{
    ExistingCollections, Refusal, RestoreRequest, plan_job_collections,
};
use planner::restore::rollback::with_job_cancelled;
use serde_json::json;

use crate::backup::sample::{self, SLOT, at, backup_id, name};

const URL: &str = "s3://production/qdrant";

fn source() -> SourceStore {
    SourceStore {
        url: URL.to_owned(),
        store_id: sample::manifest().provenance.store_id,
    }
}

fn job() -> RestoreJob {
    RestoreJob {
        format: FORMAT,
        token: Token("ours".to_owned()),
        requested_by: "on call".to_owned(),
        requested_at: at("2026-02-28T10:00:00Z"),
        backup: backup_id(SLOT),
        source_store: Some(source()),
        collections: BTreeMap::new(),
        times_found_corrupt: 0,
        state: RestoreJobState::Running,
        closed: Default::default(),
        keeps_names: false,
        undo_backup: None,
        until: None,
        lost_shards: None,
        further_losses: Default::default(),
        put_back: None,
    }
}

fn own_job() -> RestoreJob {
    RestoreJob {
        source_store: None,
        ..job()
    }
}

fn request(collection: Option<&str>) -> RestoreRequest {
    RestoreRequest {
        source_store_url: Some(URL.to_owned()),
        collection: collection.map(name),
        ..RestoreRequest::default()
    }
}

#[test]
fn the_record_names_the_store_exactly_until_the_job_ends() {
    let from = |job: &RestoreJob| serde_json::to_value(job).unwrap().get("from").cloned();
    let named = Some(json!({"url": URL, "cluster": source().store_id}));
    let naming = with_job_state(&job(), RestoreJobState::AssigningAliases);
    let undoing = with_job_cancelled(&job(), "operator", false).unwrap();
    for unfinished in [&job(), &naming, &undoing] {
        assert_eq!(from(unfinished), named);
    }
    for readable in [
        own_job(),
        with_job_state(&naming, RestoreJobState::Finished),
        with_job_state(&undoing, RestoreJobState::Failed("why".to_owned())),
        with_job_cancelled(&naming, "operator", true).unwrap(),
    ] {
        assert_eq!(from(&readable), None);
    }
    let plain = serde_json::to_value(RestoreRequest::default()).unwrap();
    assert_eq!(plain.get("from"), None);
}

#[test]
fn a_request_needs_a_collection_and_a_store_that_is_not_ours() {
    assert_eq!(request(Some("books")).validate(), Ok(()));
    assert_matches!(request(None).validate(), Err(Refusal::Invalid(_)));
    let cluster = || Some(source().store_id);
    assert_eq!(
        validate_source_store(URL, cluster(), "file:///efs"),
        Ok(source())
    );
    let own = validate_source_store(URL, cluster(), URL);
    assert_matches!(own, Err(Refusal::Invalid(_)));
    let none = validate_source_store(URL, None, "file:///efs");
    assert_matches!(none, Err(Refusal::NotFound(_)));
}

#[test]
fn a_deleted_or_foreign_backup_ends_the_job_and_a_read_error_does_not() {
    use RecordRead::{Absent, Unreadable, Valid};
    let (manifest, backup) = (sample::manifest(), backup_id(SLOT));
    let good = || Valid(manifest.clone());
    let decide = |manifest, tombstone| restorable_manifest(&source(), backup, manifest, tombstone);
    let tombstone = Valid(Tombstone {
        format: FORMAT,
        backup,
        store_id: source().store_id,
        at: job().requested_at,
        task: sample::task(1),
        why: "expired".to_owned(),
    });
    assert_eq!(decide(good(), Absent), Ok(manifest.clone()));
    for deleted in [decide(Absent, Absent), decide(good(), tombstone)] {
        assert_matches!(deleted, Err(Refusal::NotFound(_)));
    }
    let timeout = || "timeout".to_owned();
    for unread in [
        decide(Unreadable(timeout()), Absent),
        decide(good(), Unreadable(timeout())),
    ] {
        assert_eq!(unread, Err(Refusal::StateUnreadable(timeout())));
    }
    let mut foreign = manifest.clone();
    foreign.provenance.store_id = "a third cluster".into();
    let foreign = decide(Valid(foreign), Absent);
    assert_matches!(foreign, Err(Refusal::Conflict(_)));
}

#[test]
fn files_are_served_only_for_the_running_job_and_its_backup() {
    let (job, backup) = (job(), backup_id(SLOT));
    let token = &job.token;
    assert_eq!(
        store_to_serve_files_from(&job, token, backup),
        Some(&source())
    );
    assert_eq!(
        store_to_serve_files_from(&job, &"another".into(), backup),
        None
    );
    let other_backup = backup_id("20200101T000000Z");
    assert_eq!(store_to_serve_files_from(&job, token, other_backup), None);
    for not_reading in [
        own_job(),
        with_job_state(&job, RestoreJobState::AssigningAliases),
        with_job_cancelled(&job, "operator", false).unwrap(),
        with_job_state(&job, RestoreJobState::Finished),
    ] {
        assert_eq!(source_store_in_use(&not_reading), None);
        assert_eq!(store_to_serve_files_from(&not_reading, token, backup), None);
    }
}

#[test]
fn retention_does_not_keep_our_backup_of_the_same_id() {
    assert_eq!(own_backup_in_use(&job()), None);
    assert_eq!(own_backup_in_use(&own_job()), Some(backup_id(SLOT)));
    let finished = with_job_state(&job(), RestoreJobState::Finished);
    assert_eq!(own_backup_in_use(&finished), None);
}

#[test]
fn a_local_alias_selects_what_is_replaced_but_not_what_is_restored() {
    let mut manifest = sample::manifest();
    let entry = manifest.collections.pop().unwrap();
    let named = |text, aliases: &[&str]| ManifestCollection {
        name: name(text),
        has_all_shards: true,
        description: Some(sample::description(1, aliases)),
        ..entry.clone()
    };
    manifest.collections = vec![named("v1", &[]), named("v2", &["live"])];
    let existing = ExistingCollections {
        uuids: [(name("v1"), Some("uuid".to_owned()))].into(),
        aliases: [(name("live"), name("v1"))].into(),
    };
    let replace = RestoreRequest {
        replace_existing: true,
        ..request(Some("live"))
    };
    let pieces = plan_job_collections(&replace, &manifest, &existing).unwrap();
    let piece = pieces.values().next().unwrap();
    assert_eq!(
        (&piece.name_in_backup, piece.existing_name()),
        (&name("v2"), &name("v1"))
    );
    assert_matches!(piece.name_takeover, NameTakeover::ReplaceExisting { .. });
}
