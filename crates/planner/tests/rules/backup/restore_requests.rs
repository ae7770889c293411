//! Tests how a manual restore request is planned, and when it is rejected.

use std::assert_matches;

use planner::backup::catalog::{BackupContents, BackupState, CatalogedBackup};
use planner::names::CollectionName;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{BackupManifest, ManifestCollection};
use planner::records::{JobCollection, JobCollectionState, NameTakeover};
use planner::release::UNKNOWN_VERSION;
use planner::restore::request::{
    ExistingCollections, Refusal, RestoreRequest, check_requested_backup, newest_usable_backup,
    plan_job_collections,
};

use crate::backup::sample;

/// A complete backup of `books` and `films`.
fn manifest() -> BackupManifest {
    let mut manifest = sample::manifest();
    let entry = manifest.collections.pop().unwrap();
    let named = |name: &str| ManifestCollection {
        name: name.into(),
        has_all_shards: true,
        missing_data: Vec::new(),
        ..entry.clone()
    };
    manifest.collections = vec![named("books"), named("films")];
    manifest
}

/// A cluster with these collections, and an alias `live`.
fn there(names: &[&str]) -> ExistingCollections {
    let named = |name: &&str| (sample::name(name), Some(format!("uuid of {name}")));
    ExistingCollections {
        uuids: names.iter().map(named).collect(),
        aliases: names
            .first()
            .map(|first| ("live".into(), sample::name(first)))
            .into_iter()
            .collect(),
    }
}

fn of(collection: Option<&str>, new_name: Option<&str>) -> RestoreRequest {
    RestoreRequest {
        requested_by: "on call".to_owned(),
        collection: collection.map(Into::into),
        new_name: new_name.map(Into::into),
        ..RestoreRequest::default()
    }
}

fn made(ask: &RestoreRequest, there: &ExistingCollections) -> Vec<(String, String, NameTakeover)> {
    let pieces = plan_job_collections(ask, &manifest(), there).unwrap();
    let named = |(name, piece): (CollectionName, JobCollection)| {
        assert_eq!(piece.state, JobCollectionState::NotStarted);
        (name.0, piece.name_in_backup.0, piece.name_takeover)
    };
    pieces.into_iter().map(named).collect()
}

fn in_the_way(ask: &RestoreRequest, there: &ExistingCollections) -> String {
    match plan_job_collections(ask, &manifest(), there) {
        Err(Refusal::Conflict(why)) => why,
        other => panic!("{ask:?}: {other:?}"),
    }
}

fn triple(name: &str, from: &str, then: NameTakeover) -> (String, String, NameTakeover) {
    (name.to_owned(), from.to_owned(), then)
}

fn beside(name: &str) -> String {
    format!("{name}-{}", sample::SLOT)
}

#[test]
fn a_missing_collection_gets_its_name_back() {
    let all = made(&of(None, None), &there(&["other"]));
    let [books, films] = ["books", "films"].map(|it| triple(it, it, NameTakeover::NoTakeover));
    assert_eq!(all, [books.clone(), films]);
    assert_eq!(made(&of(Some("books"), None), &there(&["films"])), [books]);
}

#[test]
fn a_collection_is_restored_next_to_the_existing_one_under_another_name() {
    let there = there(&["books", "films"]);
    let beside = of(Some("books"), Some("books-2"));
    assert_eq!(
        made(&beside, &there),
        [triple("books-2", "books", NameTakeover::NoTakeover)]
    );
    let switch = RestoreRequest {
        switch_alias: true,
        ..beside
    };
    assert_eq!(
        made(&switch, &there),
        [triple("books-2", "books", NameTakeover::SwitchAlias)]
    );
}

#[test]
fn a_replacement_records_the_uuid_of_the_old_collection() {
    let there = there(&["books"]);
    let uuid = "uuid of books".to_owned();
    let replace = |ask| RestoreRequest {
        replace_existing: true,
        keep_name: Some(false),
        ..ask
    };
    let name = format!("books-{}", sample::SLOT);
    let all = made(&replace(of(None, None)), &there);
    let books = NameTakeover::ReplaceExisting { uuid: uuid.clone() };
    // `films` does not exist in the cluster, so there is nothing to replace.
    let films = triple("films", "films", NameTakeover::NoTakeover);
    assert_eq!(all, [triple(&name, "books", books.clone()), films]);
    let named = made(&replace(of(Some("books"), Some("new"))), &there);
    assert_eq!(named, [triple("new", "books", books.clone())]);
    // Named after the alias, a later `--replace` would swap the collection and its alias.
    let through_alias = made(&replace(of(Some("live"), None)), &there);
    assert_eq!(through_alias, [triple(&name, "books", books)]);
}

#[test]
fn a_replacement_keeps_the_name_unless_it_is_given_another() {
    let uuid = "uuid of books".to_owned();
    let books = NameTakeover::ReplaceExisting { uuid };
    for (new_name, name, sent) in [(None, "books", Some(true)), (Some("new"), "new", None)] {
        let request = RestoreRequest {
            replace_existing: true,
            ..of(Some("books"), new_name)
        };
        let planned = made(&request, &there(&["books"]));
        assert_eq!(planned, [triple(name, "books", books.clone())]);
        assert_eq!(request.with_explicit_names().keep_name, sent);
    }
}

#[test]
fn conflicts_are_rejected_with_a_reason() {
    let full = there(&["books", "films"]);
    let switch = |ask| RestoreRequest {
        switch_alias: true,
        ..ask
    };
    let replace = |ask| RestoreRequest {
        replace_existing: true,
        ..ask
    };
    for (ask, there, says) in [
        (of(None, None), &full, "collection books already exists"),
        (of(Some("books"), None), &full, "--replace"),
        (of(Some("books"), Some("films")), &full, "another name"),
        // A target name that is in use as an alias is a conflict too.
        (
            of(Some("books"), Some("live")),
            &full,
            "named live already exists",
        ),
        (
            switch(of(Some("books"), Some("b"))),
            &there(&["films"]),
            "aliases of collection books: it does not exist",
        ),
        (
            replace(of(Some("books"), Some("b"))),
            &there(&["films"]),
            "replace collection books: it does not exist",
        ),
    ] {
        let why = in_the_way(&ask, there);
        assert!(why.contains(says), "{ask:?}: {why}");
    }
    let unknown = plan_job_collections(&of(Some("news"), None), &manifest(), &full);
    assert_matches!(unknown, Err(Refusal::NotFound(why)) if why.contains("no collection news"));
    let mut alias = there(&["other"]);
    alias.aliases.insert("books".into(), "other".into());
    let why = in_the_way(&of(Some("books"), None), &alias);
    assert!(why.contains("collection books already exists"), "{why}");
    let mut old = there(&["books"]);
    old.uuids.insert("books".into(), None);
    let why = in_the_way(&replace(of(Some("books"), None)), &old);
    assert!(why.contains("no uuid"), "{why}");
}

#[test]
fn an_incomplete_collection_is_not_restored() {
    let mut half = manifest();
    half.collections[1].has_all_shards = false;
    let empty = there(&[]);
    let why = plan_job_collections(&of(None, None), &half, &empty).unwrap_err();
    assert_matches!(why, Refusal::Conflict(why) if why.contains("films is incomplete"));
    assert!(plan_job_collections(&of(Some("books"), None), &half, &empty).is_ok());
}

#[test]
fn a_new_name_must_be_one_that_qdrant_accepts() {
    let validate = |name: &str| of(Some("books"), Some(name)).validate();
    for name in ["books 10.15", "bücher", &"b".repeat(255)] {
        assert_eq!(validate(name), Ok(()), "{name}");
    }
    for name in ["books 10:15", "a/b", "", "..", "a\0", &"ü".repeat(128)] {
        let is_refused =
            matches!(validate(name), Err(Refusal::Invalid(why)) if why.contains("--as"));
        assert!(is_refused, "{name}");
    }
}

#[test]
fn contradictory_options_are_rejected() {
    let good = of(Some("books"), Some("b"));
    assert!(good.validate().is_ok());
    for (ask, says) in [
        (of(None, Some("b")), "--collection"),
        (
            RestoreRequest {
                switch_alias: true,
                ..of(Some("books"), None)
            },
            "--as",
        ),
        (
            RestoreRequest {
                switch_alias: true,
                replace_existing: true,
                ..good.clone()
            },
            "choose one",
        ),
        (
            RestoreRequest {
                accept_loss: true,
                ..good
            },
            "cannot be combined",
        ),
    ] {
        let why = ask.validate().unwrap_err();
        assert_matches!(&why, Refusal::Invalid(why) if why.contains(says));
    }
}

/// The sample backup and an older one created by Qdrant 1.18.0, as seen from Qdrant version `running`.
fn seen(running: &str) -> [CatalogedBackup; 2] {
    let there = |id: BackupId, made_by: &str| {
        let mut manifest = manifest();
        manifest.provenance.qdrant_version = made_by.to_owned();
        CatalogedBackup {
            id,
            state: BackupState::Finished(BackupContents::from_manifest(&manifest, &[], running)),
            pinned: false,
            tombstoned: false,
            is_being_restored: false,
        }
    };
    let backup: BackupId = sample::SLOT.parse().unwrap();
    [
        there("20200101T000000Z".parse().unwrap(), "1.18.0"),
        there(backup, "1.19.0"),
    ]
}

#[test]
fn a_backup_of_a_newer_qdrant_needs_the_flag() {
    let (all, one) = (of(None, None), of(Some("books"), None));
    let backup: BackupId = sample::SLOT.parse().unwrap();
    for ask in [&all, &one] {
        for running in ["1.19.0", "1.20.0"] {
            assert_eq!(newest_usable_backup(&seen(running), ask).unwrap(), backup);
            assert_eq!(
                check_requested_backup(&seen(running), backup, ask).unwrap(),
                backup
            );
        }
        for running in ["1.18.3", UNKNOWN_VERSION] {
            // A request without `--newer-qdrant` is rejected instead of falling back to an older backup.
            for why in [
                newest_usable_backup(&seen(running), ask).unwrap_err(),
                check_requested_backup(&seen(running), backup, ask).unwrap_err(),
            ] {
                let text = format!("{why:?}");
                assert!(text.contains("--newer-qdrant"), "{running}: {text}");
                assert!(text.contains(sample::SLOT), "{running}: {text}");
            }
        }
        let old = seen("1.18.3")[0].id;
        assert_eq!(
            check_requested_backup(&seen("1.18.3"), old, ask).unwrap(),
            old
        );
    }
    let accepts = RestoreRequest {
        accept_loss: true,
        allow_newer_qdrant_backup: true,
        ..all
    };
    assert!(accepts.validate().is_err());
}

/// A request to replace `books`, and a cluster in which an earlier restore made `books` an alias of `restored`.
fn restored_before(restored: &str) -> (RestoreRequest, ExistingCollections) {
    let mut there = there(&[restored]);
    there.aliases.insert("books".into(), restored.into());
    (
        RestoreRequest {
            replace_existing: true,
            keep_name: Some(false),
            ..of(Some("books"), None)
        },
        there,
    )
}

#[test]
fn an_alias_stands_for_its_collection_and_the_new_name_does_not_grow() {
    let restored = "books-20260101T000000Z_2";
    let (ask, there) = restored_before(restored);
    let mut later = manifest();
    later.collections[0].name = restored.into();
    later.collections[0].description.as_mut().unwrap().aliases = ["books".to_owned()].into();
    for ask in [
        ask.clone(),
        RestoreRequest {
            collection: None,
            ..ask
        },
    ] {
        let pieces = plan_job_collections(&ask, &later, &there).unwrap();
        let piece = &pieces[&sample::name(&beside("books"))];
        let uuid = format!("uuid of {restored}");
        assert_eq!(
            (piece.name_in_backup.0.as_str(), &piece.existing_collection),
            (restored, &None)
        );
        assert_eq!(piece.name_takeover, NameTakeover::ReplaceExisting { uuid });
    }
}

#[test]
fn the_same_backup_replaces_what_was_restored_from_it() {
    let (ask, there) = restored_before(&beside("books"));
    let pieces = plan_job_collections(&ask, &manifest(), &there).unwrap();
    let piece = &pieces[&sample::name(&format!("{}_2", beside("books")))];
    assert_eq!(
        (piece.name_in_backup.0.as_str(), piece.existing_name()),
        ("books", &sample::name(&beside("books")))
    );
}

#[test]
fn one_collection_is_not_replaced_twice() {
    let (ask, there) = restored_before("films");
    let why = in_the_way(
        &RestoreRequest {
            collection: None,
            ..ask
        },
        &there,
    );
    assert!(why.contains("two collections"), "{why}");
}

#[test]
fn the_longest_name_is_restored_under_a_name_that_qdrant_accepts() {
    let mut manifest = manifest();
    let long = format!("n{}", "ä".repeat(127));
    manifest.collections[0].name = long.as_str().into();
    let replace = RestoreRequest {
        replace_existing: true,
        keep_name: Some(false),
        ..of(Some(&long), None)
    };
    let pieces = plan_job_collections(&replace, &manifest, &there(&[&long])).unwrap();
    let name = &pieces.keys().next().unwrap().0;
    assert!(name.len() <= 255 && name.ends_with(sample::SLOT), "{name}");
}

#[test]
fn an_alias_that_was_switched_since_the_backup_brings_back_what_it_served_then() {
    let mut manifest = manifest();
    manifest.collections[0]
        .description
        .as_mut()
        .unwrap()
        .aliases = ["live".to_owned()].into();
    let ask = RestoreRequest {
        replace_existing: true,
        ..of(Some("live"), None)
    };
    let pieces = plan_job_collections(&ask, &manifest, &there(&["films", "books"])).unwrap();
    let piece = pieces.values().next().unwrap();
    assert_eq!(
        (
            piece.name_in_backup.0.as_str(),
            piece.existing_name().0.as_str()
        ),
        ("books", "films")
    );
}
