//! Runs each operation once for each of its calls and each fault, and checks the cluster afterwards.
//!
//! The executors and the control port are the real ones. They run in one process and on paused time, against three
//! stand-ins for Qdrant and a store in a directory. A short loop replaces the reconcile loop.
//!
//! Each call to Qdrant, to a task or to the store fails once, in a recovery also many times in a row, and each change
//! loses its answer once. Just before and just after each change, the leader changes, a Qdrant hangs, a task dies, an
//! operator cancels (also while the leader hangs), pauses or sends a second request, or all tasks are stopped or lost,
//! with or without having shipped their log, or with no log at all. Afterwards:
//!
//! * every accepted request has ended, and its record says how;
//! * each name is open, and serves the data that the record implies, whole on every replica;
//! * a backup has whatever was deleted;
//! * points that are put back overwrite none, and their temporary collection is gone;
//! * a name that a restore keeps was closed only briefly, and without a fault not for any download;
//! * no upload was restored twice or after its cancellation, each accepted one outlasts a stop, and it keeps the settings
//!   that a client changes until the name closes;
//! * after a stop or a loss, the next generation recovers without an operator, and serves nothing older than the store has.
//!
//! A failure prints its case's name for `SWEEP`, and the changes that led to it. A dead task is not replaced.
//!
//! [`at_size`] runs the operations with large shards instead of faults, and [`upload_order`] sequences of uploads.
//!
//! Other tests of `entrypoint` use the same stand-in (`qdrant::standins`), with their faults in front of its routes.

mod at_size;
mod case;
mod check;
mod check_uploads;
mod cluster;
mod data;
mod early_client;
mod log;
mod lost_shard;
mod network;
mod put_back;
mod reconcile;
mod script;
mod task;
mod upload;
mod upload_order;
mod whole_loss;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use planner::records::RESTORE_JOB_METADATA_KEY;

use self::case::{Case, Fault, FaultMissed, Operation};
use self::data::Sources;
use self::script::Call;
use crate::qdrant::standins::directory;

/// How many kinds of failure are shown with their trace.
const SHOWN: usize = 3;
/// Unless `SWEEP` selects the cases, one in this many is run, besides those at a decisive call.
const STRIDE: usize = 41;
/// How often a case may miss its fault. The store's threads are real, so on a busy machine a result can come one poll
/// later than in the run without a fault. A case that fails in any other way is never repeated.
const ATTEMPTS: usize = 3;

/// Returns the operation's calls, or the failure and the trace.
fn run(
    (prepared, sources): (&Path, Sources),
    operation: Operation,
    fault: Option<(Fault, &Call)>,
) -> Result<Vec<Call>, (String, String)> {
    let mut attempts_left = ATTEMPTS;
    loop {
        let root = directory();
        data::copy(prepared, root.path());
        let case = Case {
            operation,
            fault,
            root: root.path(),
            sources,
            script: Arc::default(),
            told: Default::default(),
        };
        attempts_left -= 1;
        match case.run() {
            Err(why) if why.is::<FaultMissed>() && attempts_left > 0 => {}
            ended => return ended.map_err(|why| (format!("{why:#}"), case.script.trace())),
        }
    }
}

fn events(operation: Operation) -> Vec<Fault> {
    use Fault::*;
    let mut all = vec![ChangeLeader, KillLeader, KillFollower, LoseAll];
    // No log is shipped during a disaster recovery.
    all.extend((operation != Operation::DisasterRecovery).then_some(ShipAndLoseAll));
    if operation == Operation::FinalBackup {
        return all;
    }
    all.extend([HangLeader, HangFollower, Pause, SecondBackup]);
    if operation == Operation::DisasterRecovery {
        return all;
    }
    all.extend([SecondRestore, StopAll]);
    all.extend((operation == Operation::PutBack).then_some(WriteADeletedPoint));
    if let Operation::Upload(shards) = operation {
        all.extend([
            ChangeASetting,
            WriteAndStopAll,
            CancelAndStopAll,
            CancelAndLoseAll,
        ]);
        all.extend((shards.len() > 1).then_some(Recreate));
    }
    if operation != Operation::Backup {
        all.extend([
            Cancel,
            PauseAndCancel,
            HangLeaderAndCancel,
            BackUpAndLoseAll,
            LoseAllWithoutLog,
        ]);
    }
    all
}

/// Every call fails, and every change loses its answer. An event comes just before and just after every change.
fn cases(operation: Operation, calls: &[Call]) -> Vec<(Fault, &Call)> {
    let mut cases = Vec::new();
    let mut follows_a_change = true;
    let is_recovery = matches!(
        operation,
        Operation::DisasterRecovery | Operation::LostShard | Operation::WholeLoss
    );
    for call in calls {
        cases.push((Fault::Fail, call));
        cases.extend(is_recovery.then_some((Fault::FailRepeatedly, call)));
        cases.extend(call.is_change.then_some((Fault::LoseAnswer, call)));
        if call.is_change || follows_a_change {
            cases.extend(events(operation).into_iter().map(|event| (event, call)));
        }
        follows_a_change = call.is_change;
    }
    cases
}

/// Whether the call records the operation's request, or changes what a live name means.
fn is_decisive(operation: Operation, fault: Fault, call: &Call) -> bool {
    let is_request = call.changes_before == 1;
    let changes_a_name = [
        " DELETE /collections/notes",
        " PUT /collections/notes",
        " PUT /collections/notes/placed",
        "/aliases",
    ]
    .iter()
    .any(|it| call.text.ends_with(it));
    call.is_change
        && match operation {
            Operation::Backup => is_request,
            Operation::KeepName => is_request || changes_a_name,
            Operation::DisasterRecovery => {
                fault == Fault::FailRepeatedly && call.text.ends_with("manifest.json")
            }
            Operation::Replace => changes_a_name,
            // The log does not cover the restored collection, which has taken the name.
            Operation::KeepNameFromOtherStore | Operation::ReplaceFromOtherStore => {
                fault == Fault::ShipAndLoseAll && call.text.ends_with("/aliases")
            }
            // The first collection is open by then, but lacks its alias.
            Operation::KeepAllNames => {
                fault == Fault::ShipAndLoseAll && call.text.ends_with("PATCH /collections/other")
            }
            // The late write of a job would close the name again.
            Operation::RestoreDeleted => {
                matches!(fault, Fault::HangLeader | Fault::HangLeaderAndCancel)
                    && call.text.ends_with(RESTORE_JOB_METADATA_KEY)
            }
            Operation::PutBack => call.text.ends_with("PUT /collections/notes/points"),
            Operation::Upload([_, _]) => match fault {
                // The name is open before the record of its restore has the end.
                Fault::WriteAndStopAll => call
                    .text
                    .contains("PUT /cluster/metadata/keys/entrypoint.operation"),
                Fault::CancelAndLoseAll => call.text.ends_with("/halves/placed"),
                _ => false,
            },
            // The late proposal of a load would activate a second replica.
            Operation::LostShard => fault == Fault::HangLeader && call.text.ends_with("/recover"),
            _ => false,
        }
}

fn sweep(operation: Operation) {
    let root = directory();
    let prepared = (root.path(), data::prepare(root.path()));
    let calls = run(prepared, operation, None)
        .unwrap_or_else(|(why, trace)| panic!("without a fault: {why}\n{trace}"));
    let filter = std::env::var("SWEEP").ok();
    let (all, mut count, mut failures) =
        (cases(operation, &calls), 0, BTreeMap::<_, Vec<_>>::new());
    for (nth, (fault, call)) in all.iter().copied().enumerate() {
        let name = format!("{fault:?} at {call}");
        let is_selected = match &filter {
            Some(text) => name.contains(text),
            None => nth % STRIDE == 0 || is_decisive(operation, fault, call),
        };
        if is_selected {
            count += 1;
            if let Err((why, trace)) = run(prepared, operation, Some((fault, call))) {
                failures
                    .entry((format!("{fault:?}"), why))
                    .or_default()
                    .push((name, trace));
            }
        }
    }
    println!(
        "{operation:?}: {} calls, {count} of {} cases",
        calls.len(),
        all.len()
    );
    for (nth, ((_, why), cases)) in failures.iter().enumerate() {
        let (name, trace) = &cases[0];
        println!("{} cases: {why}; first SWEEP='{name}'", cases.len());
        if nth < SHOWN {
            print!("{trace}");
        }
    }
    assert!(failures.is_empty(), "see above");
    assert!(count > 0, "SWEEP selects no case of this operation");
}

#[test]
fn a_backup() {
    sweep(Operation::Backup);
}

#[test]
fn a_final_backup() {
    sweep(Operation::FinalBackup);
}

#[test]
fn a_disaster_recovery() {
    sweep(Operation::DisasterRecovery);
}

#[test]
fn a_restore_under_another_name() {
    sweep(Operation::RestoreAs);
}

#[test]
fn a_restore_of_a_deleted_collection() {
    sweep(Operation::RestoreDeleted);
}

#[test]
fn a_restore_that_switches_an_alias() {
    sweep(Operation::Switch);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_that_replaces() {
    sweep(Operation::Replace);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_that_keeps_the_name() {
    sweep(Operation::KeepName);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_that_keeps_all_names() {
    sweep(Operation::KeepAllNames);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_to_a_time() {
    sweep(Operation::ReplaceFromLog);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_that_puts_points_back() {
    sweep(Operation::PutBack);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_from_another_store() {
    sweep(Operation::KeepNameFromOtherStore);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_from_another_store_that_leaves_an_alias() {
    sweep(Operation::ReplaceFromOtherStore);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn an_upload_of_a_collection() {
    sweep(Operation::Upload(&[0, 1]));
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn several_uploads_and_their_repeats() {
    sweep(Operation::Uploads);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn an_upload_of_one_shard() {
    sweep(Operation::Upload(&[0]));
}

#[test]
fn a_restore_of_a_lost_shard() {
    sweep(Operation::LostShard);
}

#[test]
#[ignore = "a long search, which the gate runs"]
fn a_restore_of_a_whole_loss() {
    sweep(Operation::WholeLoss);
}
