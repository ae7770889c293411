//! Tests the steps of the backup and verification schedulers, in every combination of their inputs.

use std::time::Duration;

use planner::backup::schedule::{ClockError, DueBackup, HoldReason, Interval, NotDueReason};
use planner::backup::scheduler::{
    BackupCandidates, BackupProblems, REQUEST_RETRY_DELAY, RequestedBackup, SchedulerStep,
};
use planner::backup::verify::plan::VerificationProgress;
use planner::backup::verify::scheduler::{
    AssignmentState, VerificationState, VerificationStep, assignment_state,
};
use planner::records::backup::ids::BackupId;
use planner::time::Utc;

const MINUTE: Duration = Duration::from_secs(60);

fn id(second: u64) -> BackupId {
    BackupId::at(Utc::from_unix(second).unwrap())
}

fn combinations<const N: usize>() -> impl Iterator<Item = [bool; N]> {
    (0..1_u32 << N).map(|bits| std::array::from_fn(|bit| bits >> bit & 1 == 1))
}

#[test]
fn nothing_displaces_a_scheduled_backup_and_a_repetition_yields_to_everything() {
    let not_due = DueBackup::NotYet {
        until: id(9).time(),
        why: NotDueReason::AlreadyStarted,
    };
    let due = DueBackup::Due(id(1));
    for [is_due, requested, current, just_failed, held, unreadable] in combinations() {
        let failed_ago = REQUEST_RETRY_DELAY / (1 + u32::from(just_failed));
        let candidates = BackupCandidates {
            scheduled: if is_due { &due } else { &not_due },
            requested: requested.then_some(RequestedBackup {
                backup: id(2),
                is_catalog_current: current,
                last_failure: Some((failed_ago, "failed")),
            }),
            repetition: Some(id(3)),
            hold: held.then_some(HoldReason::Off),
            unreadable: unreadable.then_some("unreadable"),
        };
        let exactly_if = |step, expected| {
            assert_eq!(
                candidates.next_step() == step,
                expected,
                "{step:?}: {candidates:?}"
            );
        };
        exactly_if(SchedulerStep::BeginScheduled(id(1)), is_due);
        exactly_if(
            SchedulerStep::BeginRequested(id(2)),
            !is_due && requested && current && !just_failed,
        );
        exactly_if(
            SchedulerStep::BeginScheduled(id(3)),
            !(is_due || requested || held || unreadable),
        );
        exactly_if(
            SchedulerStep::Wait("unreadable"),
            unreadable && !is_due && !requested,
        );
    }
}

/// After a long weekend, the newest backup is more than a day old.
#[test]
fn a_clock_warning_does_not_hide_lost_writes() {
    let problems = BackupProblems {
        clock: Some(ClockError::Ahead {
            newest: id(0),
            now: id(200_000).time(),
        }),
        unreadable: Some((MINUTE, "too recent to report")),
        recovery_losses: Some("writes are lost".to_owned()),
        pruning: None,
    };
    let messages = problems.messages(Interval::default(), &[]);
    assert_eq!(messages[1..], ["writes are lost"]);
}

#[test]
fn a_verification_never_starts_beside_other_work_and_an_urgent_one_never_pauses() {
    for [
        is_recovering,
        is_test_awaited,
        is_assigned,
        has_suspects,
        is_backup_running,
        rested,
    ] in combinations()
    {
        let idle_for = MINUTE * u32::from(rested);
        let state = VerificationState {
            is_recovering,
            is_test_awaited,
            is_assigned,
            has_suspects,
            is_backup_running,
            idle_for,
        };
        let is_blocked = is_assigned || is_backup_running || (is_recovering && !is_test_awaited);
        let is_due = rested || has_suspects || is_test_awaited;
        let starts = state.next_step(MINUTE) == VerificationStep::Assign;
        assert_eq!(starts, is_due && !is_blocked, "{state:?}");
    }
}

#[test]
fn every_assignment_ends() {
    let working = Some(&VerificationProgress::Working);
    let state =
        |reported, minutes, bytes| assignment_state(reported, false, MINUTE * minutes, bytes);
    assert_eq!(state(None, 1, 0), AssignmentState::Pending);
    assert_eq!(state(None, 2, 0), AssignmentState::Ignored);
    assert_eq!(state(working, 31, 0), AssignmentState::Failed("timed out"));
    assert_eq!(state(working, 31, 1 << 30), AssignmentState::Running);
    let forgotten = assignment_state(None, true, MINUTE, 0);
    assert!(matches!(forgotten, AssignmentState::Failed(_)));
}
