//! Tests the order in which requested backups run, and which records of operations are kept.

use std::time::Duration;

use planner::backup::request::{BackupRequest, queue};
use planner::operations::{MOST_KEPT, records_to_delete};
use planner::records::OperationPhase::{self, Failed, Finished, Running, Waiting};
use planner::records::backup::{BackupScope, Requester};
use planner::records::{Operation, OperationKind};

use crate::backup::sample::{at, name};

/// It is requested, and ends, this many seconds after nine.
fn backup(id: &str, phase: OperationPhase, seconds: usize) -> Operation {
    let time = at("2026-02-28T09:00:00Z").plus(Duration::from_secs(seconds as u64));
    let request = BackupRequest {
        requester: Requester {
            request_token: id.into(),
            name: "on call".to_owned(),
        },
        scope: BackupScope::AllCollections,
        requested_at: time,
    };
    Operation {
        phase,
        ended_at: matches!(phase, Finished | Failed).then_some(time),
        ..request.into()
    }
}

fn restore(id: &str, phase: OperationPhase, seconds: usize) -> Operation {
    Operation {
        kind: OperationKind::Restore(vec![name("notes")]),
        ..backup(id, phase, seconds)
    }
}

#[test]
fn backups_run_in_the_order_of_their_requests_but_an_undo_backup_goes_first() {
    let queue = queue(vec![
        backup("late", Waiting, 3),
        backup("made", Finished, 0),
        backup("undo1", Waiting, 4),
        restore("restore", Running, 0),
        backup("prompt", Waiting, 1),
        backup("dropped", Failed, 0),
        backup("begun", Running, 2),
    ]);
    let ids = queue.iter().map(|(it, _)| &it.requester.request_token.0);
    assert_eq!(Vec::from_iter(ids), ["begun", "undo1", "prompt", "late"]);
}

#[test]
fn only_an_old_end_is_deleted_and_never_that_of_the_latest_restore() {
    let mut all = vec![
        backup("waiting", Waiting, 0),
        backup("running", Running, 0),
        restore("former", Finished, 1),
        restore("latest", Failed, 2),
        backup("old", Finished, 3),
    ];
    assert_eq!(records_to_delete(all.clone(), &"old".into()), []);
    all.extend((0..MOST_KEPT).map(|nth| backup(&nth.to_string(), Finished, 4 + nth)));
    let deleted_after = |last: &str| {
        let deleted = records_to_delete(all.clone(), &last.into());
        Vec::from_iter(deleted.into_iter().map(|it| it.id.0))
    };
    assert_eq!(deleted_after("19"), ["old", "former"]);
    assert_eq!(deleted_after("old"), ["0", "former"]);
}
