//! `entrypoint restore --wait`: follows a restore to its end.
//!
//! With `--url` each answer may come from another task, which may lag. An answer that has the
//! restore's own record is trusted, because a restore never leaves its final state. Any other needs confirmation.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use axum::http::{Method, StatusCode};
use planner::records::{CollectionProgress, Operation, OperationPhase, RestoreProgress};

use super::control_port::{
    ControlPort, NO_BODY, RAFT_COMMIT_TIMEOUT, has_status, parse_json_response,
};
use super::progress::Progress;
use super::restore::ROUTE;
use crate::restore::request::{AcceptedRequest, RestoreReport};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the leader's answers must lack the restore's record before that is accepted.
const CONFIRMATIONS: usize = 3;
/// How many answers may lack the record if the leader's are not among them.
const MAX_MISSING: usize = 120;
/// How long the leader may still report why it waited for the decision that has just been recorded.
const DECISION_DELAY: Duration = Duration::from_secs(5);

/// A status line, and the result once the restore has ended.
type Status = (String, Option<Result<()>>);

/// Waits for as long as the restore takes, and returns its last status line.
pub(super) async fn wait(port: &ControlPort, accepted: &AcceptedRequest) -> Result<String> {
    let (progress, began) = (Progress::new(), Instant::now());
    let (mut misses, mut confirmations) = (0, 0);
    let puts_points_back =
        matches!(accepted, AcceptedRequest::ManualRestore(job) if job.put_back.is_some());
    loop {
        let answer = port
            .request(Method::GET, ROUTE, NO_BODY, RAFT_COMMIT_TIMEOUT)
            .await;
        match answer.and_then(parse_json_response::<RestoreReport>) {
            Ok(report) => {
                let (is_own_record, mut status) = status_of(&report, accepted);
                if is_own_record || !port.is_remote() {
                    (misses, confirmations) = (0, 0);
                } else {
                    confirmations += usize::from(report.from_leader);
                    misses += 1;
                    if misses > MAX_MISSING {
                        status = missing();
                    } else if !report.from_leader || confirmations < CONFIRMATIONS {
                        status = (
                            "Waiting for a node that knows this restore".to_owned(),
                            None,
                        );
                    }
                }
                match status {
                    (line, Some(result)) => return result.map(|()| line),
                    _ if report.needs_decision_reason.is_some()
                        && began.elapsed() < DECISION_DELAY =>
                    {
                        progress.show_activity("Waiting for the leader to apply the decision");
                    }
                    (line, None) if report.activity.is_empty() => progress.show_activity(&line),
                    // The activity is then the same progress, only newer.
                    _ if puts_points_back => progress.show_activity(&report.activity),
                    (line, None) => progress.show_activity(&format!("{line}; {}", report.activity)),
                }
                progress.set_bytes(report.bytes.map(|bytes| (bytes.done, bytes.total)));
            }
            Err(why) if has_status(&why, StatusCode::UNAUTHORIZED) => {
                return Err(why.context("stopped waiting, but the restore continues"));
            }
            Err(why)
                if has_status(&why, StatusCode::SERVICE_UNAVAILABLE)
                    && matches!(accepted, AcceptedRequest::OperatorDecision(_)) =>
            {
                progress.show_activity("Waiting for the nodes to form a cluster");
            }
            // The task may be busy. The restore continues regardless, so keep polling.
            Err(why) => progress.show_activity(&format!("{why:#}")),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the report has this restore's record, and the status according to the report.
fn status_of(report: &RestoreReport, accepted: &AcceptedRequest) -> (bool, Status) {
    match (accepted, &report.records.disaster_recovery) {
        (AcceptedRequest::ManualRestore(job), _) => {
            // A task that cannot reach the leader reports only the latest job.
            let latest = report.records.latest_manual_restore.as_ref();
            let mut all = (report.operations.iter().cloned()).chain(latest.map(Operation::from));
            match all.find(|it| it.id == job.token) {
                Some(operation) => (true, operation_status(operation)),
                None => (false, missing()),
            }
        }
        (AcceptedRequest::OperatorDecision(decision), Some(record)) => (
            // A backup that is chosen before a cluster forms is restored by a later generation.
            record.generation.number >= decision.generation.number,
            recovery_status(record),
        ),
        (AcceptedRequest::OperatorDecision(_), None) => (false, missing()),
    }
}

fn missing() -> Status {
    let gone = anyhow!("the record of this restore is no longer in Qdrant's cluster metadata");
    (String::new(), Some(Err(gone)))
}

fn operation_status(operation: Operation) -> Status {
    let result = match operation.phase {
        OperationPhase::Waiting | OperationPhase::Running => None,
        OperationPhase::Finished => Some(Ok(())),
        OperationPhase::Failed => Some(Err(anyhow!("{}", operation.outcome))),
    };
    (operation.outcome, result)
}

fn recovery_status(record: &RestoreProgress) -> Status {
    let all = record.collections.len();
    let done = record
        .collections
        .values()
        .filter(|at| matches!(at, CollectionProgress::Done { .. }));
    let line = format!("{} of {all} collections are restored", done.count());
    (line, record.finished.then_some(Ok(())))
}
