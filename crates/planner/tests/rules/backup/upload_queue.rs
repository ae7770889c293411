//! Tests which upload is a repeat of another.

use planner::records::write_log::{Millis, millis};
use planner::records::{Operation, OperationPhase, QueuedUpload};
use planner::restore::rollback::with_job_cancelled;
use planner::restore::upload_queue::{
    end_to_store, first_of, is_failing, is_forgotten, outcome_stands, with_answer, with_end,
};
use serde_json::{Value, json};

use crate::backup::protection::replacing;
use crate::backup::sample::{SLOT, at};

const ENDED_AT: &str = "2026-02-28T09:20:00Z";
const MINUTE: Millis = 60_000;

fn end() -> Millis {
    millis(at(ENDED_AT))
}

fn stored(number: u64, content: &str) -> Value {
    json!({
        "format": 1, "token": format!("word{number}"), "number": number, "backup": SLOT, "collection": "notes",
        "content": content, "requested_by": "ann", "requested_at": "2026-02-28T09:15:00Z",
        "existing": "optional", "is_whole": true, "is_answered": false, "end": null,
    })
}

pub(crate) fn waiting(number: u64, content: &str) -> QueuedUpload {
    serde_json::from_value(stored(number, content)).unwrap()
}

fn ended(upload: &QueuedUpload, phase: OperationPhase) -> Option<QueuedUpload> {
    let record = Operation {
        phase,
        ended_at: Some(at(ENDED_AT)),
        ..Operation::from(upload)
    };
    with_end(upload, &record, Some("new".to_owned()), (1, end()))
}

fn is_repeated(upload: &QueuedUpload, began: Millis) -> bool {
    first_of(std::slice::from_ref(upload), &upload.content, began).is_some()
}

#[test]
fn the_record_keeps_its_names() {
    let upload = ended(&waiting(1, "a"), OperationPhase::Failed).unwrap();
    let mut expected = stored(1, "a");
    expected["end"] = json!({"failure": "Waiting for its turn", "uuid": "new", "generation": 1, "repeats_until": end() + 15 * MINUTE});
    assert_eq!(json!(upload), expected);
}

#[test]
fn the_same_content_is_a_repeat_until_its_end_is_heard_or_long_past() {
    let upload = waiting(1, "a");
    assert_eq!(ended(&upload, OperationPhase::Running), None);
    assert!(is_repeated(&upload, end() + 1000 * MINUTE));
    assert_eq!(first_of(std::slice::from_ref(&upload), "b", 0), None);

    let unheard = ended(&upload, OperationPhase::Finished).unwrap();
    assert!(is_repeated(&unheard, end() + 14 * MINUTE));
    assert!(!is_repeated(&unheard, end() + 15 * MINUTE));

    let heard = with_answer(&unheard, true, end() + MINUTE);
    assert!(is_repeated(&heard, end() + MINUTE - 1));
    assert!(!is_repeated(&heard, end() + MINUTE));
}

#[test]
fn a_client_that_does_not_wait_can_upload_again_after_the_end() {
    let accepted = with_answer(&waiting(1, "a"), false, end() - MINUTE);
    assert!(is_repeated(&accepted, end() - 1));
    assert!(!is_repeated(
        &ended(&accepted, OperationPhase::Finished).unwrap(),
        end()
    ));
}

#[test]
fn a_browser_that_repeats_a_failure_at_once_gets_it_again() {
    let failed = ended(&waiting(1, "a"), OperationPhase::Failed).unwrap();
    assert!(is_repeated(
        &with_answer(&failed, true, end()),
        end() + 1000
    ));
    assert!(!is_repeated(
        &with_answer(&failed, true, end()),
        end() + 2000
    ));
    assert!(!is_repeated(
        &with_answer(&failed, false, end()),
        end() + 1000
    ));
}

#[test]
fn a_file_that_is_sent_again_after_another_is_restored_last() {
    let mut queue = [waiting(1, "a"), waiting(2, "b")];
    for is_answered in [false, true] {
        queue[0].is_answered = is_answered;
        assert_eq!(first_of(&queue, "a", 0), None);
    }
    queue[1].collection = "tags".into();
    assert_eq!(first_of(&queue, "a", 0), Some(&queue[0]));
}

#[test]
fn an_upload_that_is_being_undone_has_an_end_and_takes_no_repeat() {
    let job = replacing(true);
    let upload = QueuedUpload {
        token: job.token.clone(),
        ..waiting(1, "a")
    };
    assert!(!is_failing(&upload, &job));
    assert_eq!(end_to_store(&job), None);

    let cancelled = with_job_cancelled(&job, "bob", false).unwrap();
    assert!(is_failing(&upload, &cancelled));
    assert!(!is_failing(&waiting(2, "a"), &cancelled));
    let stored = with_end(
        &upload,
        &end_to_store(&cancelled).unwrap(),
        None,
        (1, end()),
    );
    assert_eq!(
        stored.unwrap().end.unwrap().failure.unwrap(),
        "cancelled by bob"
    );
}

#[test]
fn a_success_is_not_passed_on_once_its_collection_is_gone() {
    let upload = waiting(1, "a");
    let [finished, failed] =
        [OperationPhase::Finished, OperationPhase::Failed].map(|it| ended(&upload, it).unwrap());
    assert!(outcome_stands(&finished, Some("new")));
    for uuid in [None, Some("newer")] {
        assert!(!outcome_stands(&finished, uuid));
        assert!(outcome_stands(&upload, uuid) && outcome_stands(&failed, uuid));
    }
}

#[test]
fn only_an_upload_that_has_ended_is_forgotten() {
    let (upload, next_day) = (waiting(1, "a"), end() + 24 * 60 * MINUTE);
    assert!(!is_forgotten(&upload, (2, next_day)));
    let finished = ended(&upload, OperationPhase::Finished).unwrap();
    assert!(!is_forgotten(&finished, (1, end() + 60 * MINUTE)));
    assert!(is_forgotten(&finished, (1, next_day)));
    assert!(is_forgotten(&finished, (2, end())));
}
