//! Tests the steps of a manual restore, and which collections it must not touch.

use std::collections::BTreeMap;

use planner::backup::restore::job::{
    JobMustKeep, JobStep, cancelled, failed, in_state, lost, may_delete, may_replace, moved,
    next_job_step,
};
use planner::ids::Token;
use planner::names::ShardId;
use planner::records::{
    FORMAT, JobCollection, JobCollectionState, NameChange, RestoreJob, RestoreJobState,
};
use serde_json::json;

use crate::sample::{SLOT, at, backup_id, cluster, collection, name};

fn all() -> [JobCollectionState; 3] {
    [
        JobCollectionState::Waiting,
        JobCollectionState::Making,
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
        RestoreJobState::Naming,
        RestoreJobState::Undoing("because".to_owned()),
        RestoreJobState::Finished,
        RestoreJobState::Failed("because".to_owned()),
    ]
}

fn piece(from: &str, then: NameChange) -> JobCollection {
    JobCollection {
        present: None,
        from: name(from),
        at: JobCollectionState::Waiting,
        then,
    }
}

fn replace() -> NameChange {
    NameChange::Replace {
        uuid: "old".to_owned(),
    }
}

/// A job that restores `notes` alongside the existing collection, and replaces `articles` with `articles-2`.
fn job() -> RestoreJob {
    RestoreJob {
        format: FORMAT,
        token: Token("ours".to_owned()),
        by: "on call".to_owned(),
        at: at("2026-02-28T10:00:00Z"),
        backup: backup_id(SLOT),
        source: None,
        pieces: BTreeMap::from([
            (name("articles-2"), piece("articles", replace())),
            (name("notes-2"), piece("notes", NameChange::Switch)),
        ]),
        tries: 0,
        state: RestoreJobState::Running,
    }
}

fn all_made() -> RestoreJob {
    let job = moved(&job(), &name("articles-2"), made());
    moved(&job, &name("notes-2"), made())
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
            JobStep::Begin(names) => names.iter().fold(now, |job, name| {
                moved(&job, name, JobCollectionState::Making)
            }),
            JobStep::Make(names) => names
                .iter()
                .fold(now, |job, name| moved(&job, name, made())),
            JobStep::Check => in_state(&now, RestoreJobState::Naming),
            JobStep::Name => in_state(&now, RestoreJobState::Finished),
            JobStep::Over => break,
            JobStep::Undo(..) => panic!("{now:?}"),
        };
    }
    let said: Vec<&str> = steps.iter().map(String::as_str).collect();
    assert_eq!(
        said,
        [
            r#"Begin([CollectionName("articles-2"), CollectionName("notes-2")])"#,
            r#"Make([CollectionName("articles-2"), CollectionName("notes-2")])"#,
            "Check",
            "Name",
            "Over"
        ]
    );
    assert!(now.is_over());
}

#[test]
fn partial_collections_are_finished_before_new_ones_are_started() {
    let job = moved(&job(), &name("notes-2"), JobCollectionState::Making);
    assert_eq!(next_job_step(&job), JobStep::Make(vec![name("notes-2")]));
}

#[test]
fn only_marked_unfinished_collections_are_deleted() {
    let other = Some(Token("another job's".to_owned()));
    for state in states() {
        for at in all() {
            let now = in_state(&moved(&job(), &name("notes-2"), at.clone()), state.clone());
            for mark in [None, ours(), other.clone()] {
                let may = may_delete(&now, &name("notes-2"), mark.as_ref());
                let begun = at != JobCollectionState::Waiting;
                let wanted = match (&state, &at) {
                    (RestoreJobState::Running, JobCollectionState::Making) => mark == ours(),
                    (RestoreJobState::Undoing(_), _) => begun && mark == ours(),
                    _ => false,
                };
                assert_eq!(may.is_ok(), wanted, "{state:?} {at:?} {mark:?}: {may:?}");
            }
            // Collections outside the restore job are never deleted, even if they are tagged with the job's token.
            for foreign in ["notes", "articles", "other"] {
                assert!(may_delete(&now, &name(foreign), ours().as_ref()).is_err());
            }
        }
    }
    let refused = may_delete(&job(), &name("other"), ours().as_ref());
    assert_eq!(refused, Err(JobMustKeep::NotOurs));
    let making = moved(&job(), &name("notes-2"), JobCollectionState::Making);
    assert_eq!(
        may_delete(&making, &name("notes-2"), None),
        Err(JobMustKeep::NoMark)
    );
}

#[test]
fn only_the_requested_collection_is_replaced_and_only_at_the_end() {
    let (new, old) = (name("articles-2"), name("articles"));
    let ready = in_state(&all_made(), RestoreJobState::Naming);
    assert_eq!(may_replace(&ready, &new, &old, "old", None), Ok(()));
    // A collection can be replaced even if it is still tagged with the token of an older restore job.
    let before = Some(Token("an older job's".to_owned()));
    assert_eq!(
        may_replace(&ready, &new, &old, "old", before.as_ref()),
        Ok(())
    );
    for (uuid, mark, of, what, why) in [
        ("new", None, &new, &old, JobMustKeep::Another),
        ("", None, &new, &old, JobMustKeep::Another),
        ("old", ours(), &new, &old, JobMustKeep::Restored),
        ("old", None, &new, &new, JobMustKeep::Restored),
        ("old", None, &new, &name("notes"), JobMustKeep::NotAsked),
        (
            "old",
            None,
            &name("notes-2"),
            &name("notes"),
            JobMustKeep::NotAsked,
        ),
        ("old", None, &name("other"), &old, JobMustKeep::NotOurs),
    ] {
        let may = may_replace(&ready, of, what, uuid, mark.as_ref());
        assert_eq!(may, Err(why), "{of} {what} {uuid} {mark:?}");
    }
    for state in states()
        .into_iter()
        .filter(|state| *state != RestoreJobState::Naming)
    {
        let early = in_state(&all_made(), state.clone());
        assert_eq!(
            may_replace(&early, &new, &old, "old", None),
            Err(JobMustKeep::Early),
            "{state:?}"
        );
    }
    for at in [JobCollectionState::Waiting, JobCollectionState::Making] {
        let half = in_state(
            &moved(&all_made(), &name("notes-2"), at),
            RestoreJobState::Naming,
        );
        assert_eq!(
            may_replace(&half, &new, &old, "old", None),
            Err(JobMustKeep::Early)
        );
    }
}

#[test]
fn the_second_corruption_rolls_the_job_back() {
    let begun = moved(&job(), &name("articles-2"), JobCollectionState::Making);
    let once = failed(&begun, "a file is short");
    assert_eq!((once.tries, &once.state), (1, &RestoreJobState::Running));
    let twice = failed(&once, "a file is short");
    let JobStep::Undo(names, why) = next_job_step(&twice) else {
        panic!("{twice:?}");
    };
    assert_eq!(
        (names, why.as_str()),
        (vec![name("articles-2")], "a file is short")
    );
    // There is no rollback once aliases are being assigned.
    let naming = in_state(&all_made(), RestoreJobState::Naming);
    let after = failed(&failed(&naming, "late"), "late");
    assert_eq!(next_job_step(&after), JobStep::Name);
}

#[test]
fn cancelling_rolls_back_unless_aliases_are_being_assigned() {
    let begun = moved(&job(), &name("articles-2"), JobCollectionState::Making);
    let off = cancelled(&begun, "ops").unwrap();
    assert!(matches!(next_job_step(&off), JobStep::Undo(names, why)
        if names == [name("articles-2")] && why.contains("ops")));
    let naming = cancelled(&in_state(&all_made(), RestoreJobState::Naming), "ops").unwrap();
    assert_eq!(next_job_step(&naming), JobStep::Over);
    assert!(may_delete(&naming, &name("notes-2"), ours().as_ref()).is_err());
    for over in [
        RestoreJobState::Finished,
        RestoreJobState::Failed("why".to_owned()),
    ] {
        assert!(cancelled(&in_state(&job(), over), "ops").is_err());
    }
}

#[test]
fn collections_lost_before_aliases_are_assigned_are_detected() {
    let mut job = all_made();
    let piece = job.pieces.remove(&name("notes-2")).unwrap();
    job.pieces.clear();
    // Treat the sample cluster's `notes` as the restored collection.
    job.pieces.insert(name("notes"), piece.clone());
    let mut there = BTreeMap::from([(name("notes"), "new".to_owned())]);
    assert_eq!(lost(&cluster(), &there, &job), Ok(Vec::new()));
    job.pieces.insert(name("gone"), piece);
    assert_eq!(lost(&cluster(), &there, &job), Ok(vec![name("gone")]));
    let gone_and_another = Ok(vec![name("gone"), name("notes")]);
    there.insert(name("notes"), "somebody made it anew".to_owned());
    assert_eq!(lost(&cluster(), &there, &job), gone_and_another);
    there.insert(name("notes"), "new".to_owned());
    let mut view = cluster();
    let shard = collection(&mut view, "notes").shards.get_mut(&ShardId(0));
    shard.unwrap().replicas.clear();
    assert_eq!(
        lost(&view, &there, &job),
        Ok(vec![name("gone"), name("notes")])
    );
    view.collections = planner::observed::Observed::Unknown("no answer".to_owned());
    assert!(lost(&view, &there, &job).is_err());
}

#[test]
fn unfinished_collections_are_excluded_from_backups() {
    // A collection that the job has not started to restore may have been created by a client.
    assert_eq!(job().unfinished().count(), 0);
    let unfinished = |state: RestoreJobState| in_state(&all_made(), state).unfinished().count();
    assert_eq!(unfinished(RestoreJobState::Running), 2);
    assert_eq!(unfinished(RestoreJobState::Undoing("why".to_owned())), 2);
    assert_eq!(unfinished(RestoreJobState::Naming), 0);
    assert_eq!(unfinished(RestoreJobState::Finished), 0);
    // A collection that a failed job could not delete is backed up like any other.
    assert_eq!(unfinished(RestoreJobState::Failed("why".to_owned())), 0);
}

#[test]
fn the_record_round_trips_and_rejects_unknown_content() {
    let job = in_state(
        &moved(&job(), &name("notes-2"), JobCollectionState::Making),
        RestoreJobState::Naming,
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
    assert!(serde_json::from_value::<RestoreJob>(more).is_err());
}

#[test]
fn the_collection_behind_an_alias_is_replaced_and_the_ended_job_is_readable_by_earlier_releases() {
    let (new, target) = (name("articles-2"), name("articles-1"));
    let mut ready = in_state(&all_made(), RestoreJobState::Naming);
    ready.pieces.get_mut(&new).unwrap().present = Some(target.clone());
    assert_eq!(may_replace(&ready, &new, &target, "old", None), Ok(()));
    assert_eq!(
        may_replace(&ready, &new, &name("articles"), "old", None),
        Err(JobMustKeep::NotAsked)
    );
    let ended = serde_json::to_string(&in_state(&ready, RestoreJobState::Finished)).unwrap();
    assert!(!ended.contains("present"), "{ended}");
}
