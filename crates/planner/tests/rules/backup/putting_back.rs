//! Tests the restore that puts missing points back: when it may write, and when it deletes its temporary collection.

use std::assert_matches;

use planner::ids::Token;
use planner::records::{JobCollectionState, PutBack, RestoreJob, RestoreJobState};
use planner::restore::job::{
    CollectionDeletionRefusal, JobStep, may_delete_own_collection, next_job_step,
    with_collection_state, with_job_state,
};
use planner::restore::put_back::{self, PutBackRefusal, may_put_back};
use planner::restore::request::{ExistingCollections, Refusal, RestoreRequest};
use planner::restore::rollback::{CancelRefusal, with_job_cancelled};

use super::protection::{backup_of, cluster_with};
use crate::backup::sample::name;

fn request(collection: &str) -> RestoreRequest {
    RestoreRequest {
        collection: Some(name(collection)),
        put_back: true,
        ..RestoreRequest::default()
    }
}

fn planned(collection: &str, existing: &ExistingCollections) -> Result<RestoreJob, Refusal> {
    let manifest = backup_of("notes", &[]);
    let (temporary, put_back) = put_back::plan(&request(collection), &manifest, existing)?;
    let (token, owner) = (Token("ours".to_owned()), ("ann".to_owned(), manifest.ended));
    Ok(RestoreJob {
        put_back: Some(put_back),
        ..RestoreJob::new(token, owner, manifest.backup, temporary)
    })
}

/// The job once its temporary collection is restored and this many passes have ended.
fn after_passes(passes: usize, missing: u64) -> RestoreJob {
    let job = planned("live", &cluster_with("notes", &["live"])).unwrap();
    let restored = JobCollectionState::Done {
        uuid: "new".to_owned(),
    };
    let mut job = with_collection_state(&job, job.collections.keys().next().unwrap(), restored);
    let counted = PutBack {
        missing,
        ..job.put_back.unwrap()
    };
    job.put_back = Some((0..passes).fold(counted, |it, _| it.after_pass()));
    job
}

#[test]
fn points_go_only_into_the_requested_collection_and_only_from_a_whole_copy() {
    let writing = after_passes(1, 5);
    assert_eq!(may_put_back(&writing, Some("old")), Ok(()));
    for uuid in [None, Some("recreated")] {
        let refusal = PutBackRefusal::Replaced(name("notes"));
        assert_eq!(may_put_back(&writing, uuid), Err(refusal));
    }
    let unrestored = planned("notes", &cluster_with("notes", &[])).unwrap();
    let cancelled = with_job_cancelled(&writing, "bob", false).unwrap();
    for job in [unrestored, cancelled, after_passes(2, 5)] {
        let refusal = PutBackRefusal::NotAtThisStep;
        assert_eq!(may_put_back(&job, Some("old")), Err(refusal));
    }
}

#[test]
fn the_temporary_collection_is_deleted_only_after_the_last_pass() {
    let delete =
        |job: &RestoreJob, collection| may_delete_own_collection(job, collection, Some(&job.token));
    let (writing, done) = (after_passes(1, 5), after_passes(2, 5));
    let (temporary, live) = (done.collections.keys().next().unwrap(), name("notes"));
    assert_eq!(
        delete(&writing, temporary),
        Err(CollectionDeletionRefusal::CollectionRestored)
    );
    assert_eq!(delete(&done, temporary), Ok(()));
    assert_eq!(
        delete(&done, &live),
        Err(CollectionDeletionRefusal::NotStartedByJob)
    );
    assert_eq!(
        may_delete_own_collection(&done, temporary, None),
        Err(CollectionDeletionRefusal::NoJobToken)
    );
    assert_eq!(
        with_job_cancelled(&done, "bob", false),
        Err(CancelRefusal::HasPutPointsBack)
    );
}

#[test]
fn nothing_is_written_if_nothing_is_missing() {
    assert_matches!(
        next_job_step(&after_passes(1, 1)),
        JobStep::PutPointsBack(_)
    );
    assert_eq!(next_job_step(&after_passes(1, 0)), JobStep::EndPutBack);
}

#[test]
fn earlier_releases_can_read_the_job_once_it_has_ended() {
    let ended = with_job_state(&after_passes(2, 5), RestoreJobState::Finished);
    assert_eq!(serde_json::to_value(ended).unwrap().get("put_back"), None);
}

#[test]
fn a_request_needs_one_live_collection_and_no_other_target() {
    let deleted = planned("notes", &cluster_with("other", &[])).unwrap_err();
    assert!(deleted.message().contains("omit --put-back"), "{deleted:?}");
    let changes: [fn(&mut RestoreRequest); 3] = [
        |it| it.collection = None,
        |it| it.new_name = Some(name("copy")),
        |it| it.replace_existing = true,
    ];
    for change in changes {
        let mut invalid = request("notes");
        change(&mut invalid);
        assert!(
            invalid
                .validate()
                .unwrap_err()
                .message()
                .contains("--put-back")
        );
    }
}
