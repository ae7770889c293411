//! Tests the steps of a manual restore, and which collections it must not touch.

use std::assert_matches;
use std::collections::BTreeMap;

use planner::ids::Token;
use planner::names::ShardId;
use planner::records::{
    FORMAT, JobCollection, JobCollectionState, NameTakeover, RestoreJob, RestoreJobState,
};
use planner::restore::job::{
    CollectionDeletionRefusal, JobStep, collections_to_restore_again, may_delete_own_collection,
    may_replace_collection, next_job_step, with_backup_corrupt, with_collection_state,
    with_job_state,
};
use planner::restore::rollback::{CancelRefusal, with_job_cancelled};
use serde_json::json;

use crate::backup::sample::{SLOT, at, backup_id, cluster, collection, name};

fn all() -> [JobCollectionState; 3] {
    [
        JobCollectionState::NotStarted,
        JobCollectionState::Restoring,
        made(),
    ]
}

fn made() -> JobCollectionState {
    JobCollectionState::Done {
        uuid: "new".to_owned(),
    }
}

fn states() -> [RestoreJobState; 5] {
    [
        RestoreJobState::Running,
        RestoreJobState::AssigningAliases,
        RestoreJobState::RollingBack("because".to_owned()),
        RestoreJobState::Finished,
        RestoreJobState::Failed("because".to_owned()),
    ]
}

fn piece(from: &str, name_takeover: NameTakeover) -> JobCollection {
    JobCollection {
        existing_collection: None,
        name_in_backup: name(from),
        state: JobCollectionState::NotStarted,
        name_takeover,
        aliases: Default::default(),
    }
}

fn replace() -> NameTakeover {
    NameTakeover::ReplaceExisting {
        uuid: "old".to_owned(),
    }
}

/// A job that restores `notes` alongside the existing collection, and replaces `articles` with `articles-2`.
fn job() -> RestoreJob {
    RestoreJob {
        format: FORMAT,
        token: Token("ours".to_owned()),
        requested_by: "on call".to_owned(),
        requested_at: at("2026-02-28T10:00:00Z"),
        backup: backup_id(SLOT),
        source_store: None,
        collections: BTreeMap::from([
            (name("articles-2"), piece("articles", replace())),
            (name("notes-2"), piece("notes", NameTakeover::SwitchAlias)),
        ]),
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

fn all_made() -> RestoreJob {
    let job = with_collection_state(&job(), &name("articles-2"), made());
    with_collection_state(&job, &name("notes-2"), made())
}

fn ours() -> Option<Token> {
    Some(Token("ours".to_owned()))
}

#[test]
fn a_job_restores_its_collections_together_and_renames_them_at_the_end() {
    let mut now = job();
    let mut steps = Vec::new();
    loop {
        let step = next_job_step(&now);
        steps.push(format!("{step:?}"));
        now = match step {
            JobStep::MarkCollectionsRestoring(names) => names.iter().fold(now, |job, name| {
                with_collection_state(&job, name, JobCollectionState::Restoring)
            }),
            JobStep::RestoreCollections(names) => names
                .iter()
                .fold(now, |job, name| with_collection_state(&job, name, made())),
            JobStep::RecheckRestoredCollections => {
                with_job_state(&now, RestoreJobState::AssigningAliases)
            }
            JobStep::AssignAliases => with_job_state(&now, RestoreJobState::Finished),
            JobStep::Ended => break,
            _ => panic!("{now:?}"),
        };
    }
    let said: Vec<&str> = steps.iter().map(String::as_str).collect();
    assert_eq!(
        said,
        [
            r#"MarkCollectionsRestoring([CollectionName("articles-2"), CollectionName("notes-2")])"#,
            r#"RestoreCollections([CollectionName("articles-2"), CollectionName("notes-2")])"#,
            "RecheckRestoredCollections",
            "AssignAliases",
            "Ended"
        ]
    );
    assert!(now.has_ended());
}

#[test]
fn partial_collections_are_finished_before_new_ones_are_started() {
    let job = with_collection_state(&job(), &name("notes-2"), JobCollectionState::Restoring);
    assert_eq!(
        next_job_step(&job),
        JobStep::RestoreCollections(vec![name("notes-2")])
    );
}

#[test]
fn only_marked_unfinished_collections_are_deleted() {
    let other = Some(Token("another job's".to_owned()));
    for state in states() {
        for at in all() {
            let now = with_job_state(
                &with_collection_state(&job(), &name("notes-2"), at.clone()),
                state.clone(),
            );
            for mark in [None, ours(), other.clone()] {
                let may = may_delete_own_collection(&now, &name("notes-2"), mark.as_ref());
                let begun = at != JobCollectionState::NotStarted;
                let wanted = match (&state, &at) {
                    (RestoreJobState::Running, JobCollectionState::Restoring) => mark == ours(),
                    (RestoreJobState::RollingBack(_), _) => begun && mark == ours(),
                    _ => false,
                };
                assert_eq!(may.is_ok(), wanted, "{state:?} {at:?} {mark:?}: {may:?}");
            }
            // Collections outside the restore job are never deleted, even if they are tagged with the job's token.
            for foreign in ["notes", "articles", "other"] {
                assert!(may_delete_own_collection(&now, &name(foreign), ours().as_ref()).is_err());
            }
        }
    }
    let refused = may_delete_own_collection(&job(), &name("other"), ours().as_ref());
    assert_eq!(refused, Err(CollectionDeletionRefusal::NotStartedByJob));
    let making = with_collection_state(&job(), &name("notes-2"), JobCollectionState::Restoring);
    assert_eq!(
        may_delete_own_collection(&making, &name("notes-2"), None),
        Err(CollectionDeletionRefusal::NoJobToken)
    );
}

#[test]
fn only_the_requested_collection_is_replaced_and_only_at_the_end() {
    let (new, old) = (name("articles-2"), name("articles"));
    let ready = with_job_state(&all_made(), RestoreJobState::AssigningAliases);
    assert_eq!(
        may_replace_collection(&ready, &new, &old, "old", None),
        Ok(())
    );
    // A collection can be replaced even if it is still tagged with the token of an older restore job.
    let before = Some(Token("an older job's".to_owned()));
    assert_eq!(
        may_replace_collection(&ready, &new, &old, "old", before.as_ref()),
        Ok(())
    );
    for (uuid, mark, of, what, why) in [
        (
            "new",
            None,
            &new,
            &old,
            CollectionDeletionRefusal::UuidChanged,
        ),
        ("", None, &new, &old, CollectionDeletionRefusal::UuidChanged),
        (
            "old",
            ours(),
            &new,
            &old,
            CollectionDeletionRefusal::CreatedByThisJob,
        ),
        (
            "old",
            None,
            &new,
            &new,
            CollectionDeletionRefusal::CreatedByThisJob,
        ),
        (
            "old",
            None,
            &new,
            &name("notes"),
            CollectionDeletionRefusal::ReplaceNotRequested,
        ),
        (
            "old",
            None,
            &name("notes-2"),
            &name("notes"),
            CollectionDeletionRefusal::ReplaceNotRequested,
        ),
        (
            "old",
            None,
            &name("other"),
            &old,
            CollectionDeletionRefusal::NotStartedByJob,
        ),
    ] {
        let may = may_replace_collection(&ready, of, what, uuid, mark.as_ref());
        assert_eq!(may, Err(why), "{of} {what} {uuid} {mark:?}");
    }
    for state in states()
        .into_iter()
        .filter(|state| *state != RestoreJobState::AssigningAliases)
    {
        let early = with_job_state(&all_made(), state.clone());
        assert_eq!(
            may_replace_collection(&early, &new, &old, "old", None),
            Err(CollectionDeletionRefusal::NotAllRestored),
            "{state:?}"
        );
    }
    for at in [
        JobCollectionState::NotStarted,
        JobCollectionState::Restoring,
    ] {
        let half = with_job_state(
            &with_collection_state(&all_made(), &name("notes-2"), at),
            RestoreJobState::AssigningAliases,
        );
        assert_eq!(
            may_replace_collection(&half, &new, &old, "old", None),
            Err(CollectionDeletionRefusal::NotAllRestored)
        );
    }
}

#[test]
fn the_second_corruption_rolls_the_job_back() {
    let begun = with_collection_state(&job(), &name("articles-2"), JobCollectionState::Restoring);
    let once = with_backup_corrupt(&begun, "a file is short");
    assert_eq!(
        (once.times_found_corrupt, &once.state),
        (1, &RestoreJobState::Running)
    );
    let twice = with_backup_corrupt(&once, "a file is short");
    let JobStep::RollBack(names, why) = next_job_step(&twice) else {
        panic!("{twice:?}");
    };
    assert_eq!(
        (names, why.as_str()),
        (vec![name("articles-2")], "a file is short")
    );
    // There is no rollback once aliases are being assigned.
    let naming = with_job_state(&all_made(), RestoreJobState::AssigningAliases);
    let after = with_backup_corrupt(&with_backup_corrupt(&naming, "late"), "late");
    assert_eq!(next_job_step(&after), JobStep::AssignAliases);
}

#[test]
fn cancelling_rolls_back_unless_aliases_are_being_assigned() {
    let begun = with_collection_state(&job(), &name("articles-2"), JobCollectionState::Restoring);
    let off = with_job_cancelled(&begun, "ops", false).unwrap();
    assert_matches!(next_job_step(&off), JobStep::RollBack(names, why)
        if names == [name("articles-2")] && why.contains("ops"));
    let naming = with_job_state(&all_made(), RestoreJobState::AssigningAliases);
    assert_eq!(
        with_job_cancelled(&naming, "ops", false),
        Err(CancelRefusal::SwitchesNames)
    );
    // An operator can still end one that is stuck.
    let naming = with_job_cancelled(&naming, "ops", true).unwrap();
    assert_eq!(next_job_step(&naming), JobStep::Ended);
    assert!(may_delete_own_collection(&naming, &name("notes-2"), ours().as_ref()).is_err());
    for over in [
        RestoreJobState::Finished,
        RestoreJobState::Failed("why".to_owned()),
    ] {
        assert_eq!(
            with_job_cancelled(&with_job_state(&job(), over), "ops", true),
            Err(CancelRefusal::HasEnded)
        );
    }
}

#[test]
fn collections_lost_before_aliases_are_assigned_are_detected() {
    let mut job = all_made();
    let piece = job.collections.remove(&name("notes-2")).unwrap();
    job.collections.clear();
    // Treat the sample cluster's `notes` as the restored collection.
    job.collections.insert(name("notes"), piece.clone());
    let mut there = BTreeMap::from([(name("notes"), "new".to_owned())]);
    assert_eq!(
        collections_to_restore_again(&cluster(), &there, &job),
        Ok(Vec::new())
    );
    job.collections.insert(name("gone"), piece);
    assert_eq!(
        collections_to_restore_again(&cluster(), &there, &job),
        Ok(vec![name("gone")])
    );
    let gone_and_another = Ok(vec![name("gone"), name("notes")]);
    there.insert(name("notes"), "somebody made it anew".to_owned());
    assert_eq!(
        collections_to_restore_again(&cluster(), &there, &job),
        gone_and_another
    );
    there.insert(name("notes"), "new".to_owned());
    let mut view = cluster();
    let shard = collection(&mut view, "notes").shards.get_mut(&ShardId(0));
    shard.unwrap().replicas.clear();
    assert_eq!(
        collections_to_restore_again(&view, &there, &job),
        Ok(vec![name("gone"), name("notes")])
    );
    view.collections = planner::observed::Observed::Unknown("no answer".to_owned());
    assert!(collections_to_restore_again(&view, &there, &job).is_err());
}

#[test]
fn unfinished_collections_are_excluded_from_backups() {
    // A collection that the job has not started to restore may have been created by a client.
    assert_eq!(job().unfinished_collections().count(), 0);
    let unfinished = |state: RestoreJobState| {
        with_job_state(&all_made(), state)
            .unfinished_collections()
            .count()
    };
    assert_eq!(unfinished(RestoreJobState::Running), 2);
    assert_eq!(
        unfinished(RestoreJobState::RollingBack("why".to_owned())),
        2
    );
    assert_eq!(unfinished(RestoreJobState::AssigningAliases), 0);
    assert_eq!(unfinished(RestoreJobState::Finished), 0);
    // A collection that a failed job could not delete is backed up like any other.
    assert_eq!(unfinished(RestoreJobState::Failed("why".to_owned())), 0);
}

#[test]
fn the_record_round_trips_and_ignores_unknown_fields() {
    let job = with_job_state(
        &with_collection_state(&job(), &name("notes-2"), JobCollectionState::Restoring),
        RestoreJobState::AssigningAliases,
    );
    let value = serde_json::to_value(&job).unwrap();
    let complete = json!({
        "format": 1,
        "token": "ours",
        "by": "on call",
        "at": "2026-02-28T10:00:00Z",
        "set": SLOT,
        "pieces": {
            "articles-2": {"from": "articles", "at": "waiting", "then": {"replace": {"uuid": "old"}}},
            "notes-2": {"from": "notes", "at": "making", "then": "switch"},
        },
        "tries": 0,
        "state": "naming",
    });
    assert_eq!(value, complete);
    assert_eq!(
        serde_json::from_value::<RestoreJob>(value.clone()).unwrap(),
        job
    );
    let mut more = value;
    more["urgent"] = json!(true);
    assert_eq!(serde_json::from_value::<RestoreJob>(more).unwrap(), job);
}

#[test]
fn the_collection_behind_an_alias_is_replaced_and_the_ended_job_is_readable_by_earlier_releases() {
    let (new, target) = (name("articles-2"), name("articles-1"));
    let mut ready = with_job_state(&all_made(), RestoreJobState::AssigningAliases);
    ready.collections.get_mut(&new).unwrap().existing_collection = Some(target.clone());
    assert_eq!(
        may_replace_collection(&ready, &new, &target, "old", None),
        Ok(())
    );
    assert_eq!(
        may_replace_collection(&ready, &new, &name("articles"), "old", None),
        Err(CollectionDeletionRefusal::ReplaceNotRequested)
    );
    let ended = serde_json::to_string(&with_job_state(&ready, RestoreJobState::Finished)).unwrap();
    assert!(!ended.contains("present"), "{ended}");
}
