//! Tests how a manual restore names its collections, closes their names, and backs up what it replaces.

use std::collections::BTreeSet;

use planner::ids::Token;
use planner::names::{ShardId, ShardRef};
use planner::observed::Observed;
use planner::records::BackupKind;
use planner::records::backup::BackupTrigger;
use planner::records::backup::{BackupManifest, BackupScope, Requester};
use planner::records::{FORMAT, JobCollectionState, RestoreJob, RestoreJobState, UndoBackup};
use planner::restore::job::{
    CollectionDeletionRefusal, JobStep, deleted_by_client, may_replace_collection, next_job_step,
    with_collection_state, with_job_state,
};
use planner::restore::protection::{
    check_names_can_close, may_delete_for_its_name, with_protections, with_replaced_names_closed,
};
use planner::restore::request::{
    ExistingCollections, Refusal, RestoreRequest, newest_usable_backup, plan_job_collections,
};
use planner::restore::undo;

use crate::backup::sample::{self, SLOT, backup_id, name, names};

const GENERATED: &str = "notes-20260101T000000Z";

/// A backup of one collection with these aliases.
pub(crate) fn backup_of(collection: &str, aliases: &[&str]) -> BackupManifest {
    let mut manifest = sample::manifest();
    manifest.collections.truncate(1);
    manifest.collections[0].name = name(collection);
    manifest.collections[0].description = Some(sample::description(2, aliases));
    manifest
}

/// A cluster with one collection, whose uuid is `old`, and these aliases of it.
pub(crate) fn cluster_with(collection: &str, aliases: &[&str]) -> ExistingCollections {
    ExistingCollections {
        uuids: [(name(collection), Some("old".to_owned()))].into(),
        aliases: aliases
            .iter()
            .map(|it| (name(it), name(collection)))
            .collect(),
    }
}

fn restore(collection: &str) -> RestoreRequest {
    RestoreRequest {
        collection: Some(name(collection)),
        ..RestoreRequest::default()
    }
}

pub(crate) fn replace(keep_name: bool) -> RestoreRequest {
    RestoreRequest {
        replace_existing: true,
        keep_name: (!keep_name).then_some(false),
        ..restore("notes")
    }
}

pub(crate) fn plan(
    request: &RestoreRequest,
    manifest: &BackupManifest,
    existing: &ExistingCollections,
    are_backups_enabled: bool,
) -> Result<RestoreJob, Refusal> {
    let job = RestoreJob {
        format: FORMAT,
        token: Token("ours".to_owned()),
        requested_by: "on call".to_owned(),
        requested_at: manifest.ended,
        backup: manifest.backup,
        source_store: None,
        collections: plan_job_collections(request, manifest, existing)?,
        times_found_corrupt: 0,
        state: RestoreJobState::Running,
        closed: BTreeSet::new(),
        keeps_names: false,
        undo_backup: None,
        until: None,
        lost_shards: None,
        further_losses: Default::default(),
        put_back: None,
    };
    with_protections(job, request, are_backups_enabled)
}

pub(crate) fn replacing(keep_name: bool) -> RestoreJob {
    let existing = cluster_with("notes", &["live"]);
    plan(
        &replace(keep_name),
        &backup_of("notes", &[]),
        &existing,
        true,
    )
    .unwrap()
}

fn backed_up(job: &RestoreJob) -> RestoreJob {
    RestoreJob {
        undo_backup: Some(UndoBackup::Made(backup_id(SLOT))),
        ..job.clone()
    }
}

#[test]
fn a_deleted_collection_gets_its_own_name_and_its_unused_aliases() {
    let existing = cluster_with("other", &["taken"]);
    for (requested, in_backup, its_aliases, own_name, aliases) in [
        (
            "notes",
            "notes",
            &["live", "taken"][..],
            "notes",
            &["live"][..],
        ),
        ("live", "notes", &["live"], "notes", &["live"]),
        ("notes", GENERATED, &["notes", "live"], "notes", &["live"]),
        ("live", "other", &["live"], "live", &[]),
    ] {
        let manifest = backup_of(in_backup, its_aliases);
        let job = plan(&restore(requested), &manifest, &existing, true).unwrap();
        assert_eq!(job.collections[&name(own_name)].aliases, names(aliases));
        assert_eq!(job.closed, &names(aliases) | &names(&[own_name]));
        assert_eq!(job.undo_backup, None);
    }
}

#[test]
fn a_replaced_collection_stays_open_until_the_restored_one_and_the_backup_are_complete() {
    let (job, new) = (replacing(false), name(&format!("notes-{SLOT}")));
    let uuid = "new".to_owned();
    let loaded = with_collection_state(&job, &new, JobCollectionState::Done { uuid });
    assert_eq!(loaded.closed, [new.clone()].into());
    assert_eq!(next_job_step(&loaded), JobStep::BackUpReplacedCollections);
    let may = |job: &RestoreJob| {
        let naming = with_job_state(job, RestoreJobState::AssigningAliases);
        assert!(naming.closed.contains(&name("notes")));
        may_replace_collection(&naming, &new, &name("notes"), "old", None)
    };
    assert_eq!(may(&loaded), Err(CollectionDeletionRefusal::NotBackedUp));
    let ready = backed_up(&loaded);
    assert_eq!(next_job_step(&ready), JobStep::RecheckRestoredCollections);
    assert_eq!(may(&ready), Ok(()));

    let with_uuid = |uuid: &str| [(new.clone(), uuid.to_owned())].into();
    assert_eq!(deleted_by_client(&ready, &with_uuid("new")), None);
    assert_eq!(deleted_by_client(&ready, &with_uuid("other")), Some(&new));
}

#[test]
fn a_collection_gives_up_its_name_only_when_it_is_closed_and_backed_up() {
    let (job, notes) = (replacing(true), name("notes"));
    let started =
        |job: &RestoreJob| with_collection_state(job, &notes, JobCollectionState::Restoring);
    assert!(job.closed.is_empty());
    assert_eq!(next_job_step(&job), JobStep::CloseReplacedCollections);
    let closed = with_replaced_names_closed(&job, &cluster_with("notes", &["live"]).aliases);
    assert_eq!(closed.closed, names(&["notes", "live"]));
    assert_eq!(closed.collections[&notes].aliases, names(&["live"]));
    assert_eq!(next_job_step(&closed), JobStep::BackUpReplacedCollections);
    let ready = started(&backed_up(&closed));
    assert_eq!(may_delete_for_its_name(&ready, &notes, "old"), Ok(()));

    let cancelled = with_job_state(&ready, RestoreJobState::RollingBack(String::new()));
    let beside = RestoreJob {
        keeps_names: false,
        ..ready.clone()
    };
    use CollectionDeletionRefusal as Why;
    for (job, uuid, why) in [
        (started(&backed_up(&job)), "old", Why::OpenToClients),
        (started(&closed), "old", Why::NotBackedUp),
        (backed_up(&closed), "old", Why::NotStartedByJob),
        (cancelled, "old", Why::NotStartedByJob),
        (beside, "old", Why::ReplaceNotRequested),
        (ready, "recreated", Why::UuidChanged),
    ] {
        assert_eq!(may_delete_for_its_name(&job, &notes, uuid), Err(why));
    }
}

#[test]
fn keeping_the_name_ends_the_alias_of_an_earlier_restore() {
    let existing = cluster_with(GENERATED, &["notes", "live"]);
    let job = plan(&replace(true), &backup_of("notes", &[]), &existing, true).unwrap();
    let closed = with_replaced_names_closed(&job, &existing.aliases);
    let piece = &closed.collections[&name("notes")];
    assert_eq!(piece.existing_name(), &name(GENERATED));
    assert_eq!(piece.aliases, names(&["live"]));
    assert_eq!(closed.closed, names(&[GENERATED, "notes", "live"]));
}

#[test]
fn nothing_is_deleted_first_without_its_protections() {
    let manifest = backup_of("notes", &[]);
    let existing = cluster_with("notes", &[]);
    let unprotected = RestoreRequest {
        no_backup: true,
        ..replace(true)
    };
    let why = plan(&replace(true), &manifest, &existing, false).unwrap_err();
    assert!(why.message().contains("--no-backup"), "{why:?}");
    let job = plan(&unprotected, &manifest, &existing, false).unwrap();
    assert_eq!(job.undo_backup, None);
}

#[test]
fn an_unpatched_member_refuses_every_restore_that_closes_a_name() {
    let official = "7977f9".into();
    let beside = RestoreRequest {
        new_name: Some(name("copy")),
        ..restore("notes")
    };
    for request in [restore("notes"), beside, replace(true), replace(false)] {
        assert_eq!(check_names_can_close(&request, None), Ok(()));
        let why = check_names_can_close(&request, Some(&official)).unwrap_err();
        for part in ["node 7977f9", "without QDRANT_FROM=official"] {
            assert!(why.message().contains(part), "{why:?}");
        }
    }
    let put_back = RestoreRequest {
        put_back: true,
        ..restore("notes")
    };
    assert_eq!(check_names_can_close(&put_back, Some(&official)), Ok(()));
}

#[test]
fn a_job_that_has_ended_closes_and_protects_nothing() {
    let existing = cluster_with("notes", &["live"]);
    let closed = with_replaced_names_closed(&replacing(true), &existing.aliases);
    for job in [
        with_job_state(&closed, RestoreJobState::Finished),
        with_job_state(&closed, RestoreJobState::Failed(String::new())),
    ] {
        let record = serde_json::to_string(&job).unwrap();
        for field in ["closed", "keeps_names", "undo", "aliases"] {
            assert!(!record.contains(field), "{record}");
        }
    }
}

#[test]
fn only_a_collection_that_is_known_to_be_broken_is_replaced_without_a_backup() {
    let (job, mut view) = (replacing(false), sample::cluster());
    let needed = undo::collections_to_back_up(view.clone(), &job).unwrap();
    assert_eq!(needed, [name("notes")]);
    let request = undo::backup_request(
        &job,
        &needed,
        Requester::of_undo_backup(&job, 1),
        job.requested_at,
    );
    assert_eq!(request.scope, BackupScope::OneCollection(name("notes")));
    assert!(request.requester.is_restore());
    let mut backup = backup_of("notes", &[]);
    assert_eq!(undo::check_backup(&backup, &needed), Ok(()));
    backup.collections[0].has_all_shards = false;
    assert!(undo::check_backup(&backup, &needed).is_err());

    let mut silent = view.clone();
    for peer in silent.peers.values_mut() {
        let lasted = core::time::Duration::from_secs(5);
        peer.liveness = planner::cluster::liveness::Liveness::Hung { lasted };
    }
    let why = undo::collections_to_back_up(silent, &job).unwrap_err();
    assert!(why.to_string().contains("do not answer"), "{why:?}");

    for peer in view.peers.values_mut() {
        let (collection, shard) = (name("notes"), ShardId(0));
        let unloaded = &mut peer.details.health.replicas_failed_to_load;
        unloaded.insert(ShardRef { collection, shard });
    }
    assert_eq!(
        undo::collections_to_back_up(view.clone(), &job),
        Ok(Vec::new())
    );
    view.collections = Observed::Unknown("no answer".to_owned());
    assert!(undo::collections_to_back_up(view, &job).is_err());
}

#[test]
fn a_misspelled_collection_is_not_blamed_on_the_newest_backup() {
    let backups = [sample::seen(SLOT, &["notes"])];
    let why = newest_usable_backup(&backups, &restore("ntoes")).unwrap_err();
    assert!(why.message().contains("ntoes: check the name"), "{why:?}");
}

#[test]
fn the_fold_of_a_recovery_is_the_newest_backup_and_that_of_a_point_in_time_is_not() {
    const FOLD: &str = "20260228T093007Z";
    for (kind, trigger, chosen) in [
        (BackupKind::RecoveryFold, BackupTrigger::Scheduled, FOLD),
        (BackupKind::RestoreFold, BackupTrigger::Manual, SLOT),
    ] {
        let mut fold = sample::seen(FOLD, &["notes"]);
        let contents = sample::contents(&mut fold);
        (contents.kind, contents.trigger) = (kind, trigger);
        let backups = [sample::seen(SLOT, &["notes"]), fold];
        assert_eq!(
            newest_usable_backup(&backups, &replace(false)),
            Ok(backup_id(chosen))
        );
    }
}

#[test]
fn a_repeated_request_does_not_choose_the_undo_backup() {
    let mut undo = sample::seen("20260228T093007Z", &["notes"]);
    sample::contents(&mut undo).kind = BackupKind::Undo;
    let backups = [sample::seen(SLOT, &["notes"]), undo];
    assert_eq!(
        newest_usable_backup(&backups, &replace(false)),
        Ok(backup_id(SLOT))
    );
}
