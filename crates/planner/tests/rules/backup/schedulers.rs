//! Tests the steps of the backup and verification schedulers, in every combination of their inputs.

use std::assert_matches;
use std::time::Duration;

use planner::backup::schedule::{ClockError, HoldReason, Interval, NotDueReason, ScheduleVerdict};
use planner::backup::scheduler::{
    BackupCandidates, BackupProblems, REQUEST_RETRY_DELAY, RequestedBackup, SchedulerStep,
};
use planner::records::backup::ids::BackupId;
use planner::records::verification::VerificationProgress;
use planner::time::Utc;
use planner::verify::scheduler::{
    AssignmentState, VerificationState, VerificationStep, assignment_state,
};

const MINUTE: Duration = Duration::from_secs(60);

fn id(second: u64) -> BackupId {
    BackupId::from_time(Utc::from_unix(second).unwrap())
}

fn combinations<const N: usize>() -> impl Iterator<Item = [bool; N]> {
    (0..1_u32 << N).map(|bits| std::array::from_fn(|bit| bits >> bit & 1 == 1))
}

#[test]
fn nothing_displaces_a_scheduled_backup_and_a_repetition_yields_to_everything() {
    let not_due = ScheduleVerdict::NotDue {
        until: id(9).time(),
        why: NotDueReason::AlreadyStarted,
    };
    let due = ScheduleVerdict::Due(id(1));
    for [is_due, requested, current, just_failed, held, unreadable] in combinations() {
        let failed_ago = REQUEST_RETRY_DELAY / (1 + u32::from(just_failed));
        let candidates = BackupCandidates {
            scheduled: if is_due { &due } else { &not_due },
            requested: requested.then_some(RequestedBackup {
                backup: id(2),
                is_catalog_current: current,
                last_planning_failure: Some((failed_ago, "failed")),
            }),
            due_retry: Some(id(3)),
            hold_reason: held.then_some(HoldReason::PausedOrDisabled),
            backup_read_error: unreadable.then_some("unreadable"),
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
        clock_error: Some(ClockError::FarAheadOfNewestBackup {
            newest: id(0),
            now: id(200_000).time(),
        }),
        unreadable_backup: Some((MINUTE, "too recent to report")),
        disaster_recovery_losses: Some("writes are lost".to_owned()),
        pruning_obstacle: None,
    };
    let messages = problems.alarm_messages(Interval::default(), &[]);
    assert_eq!(messages[1..], ["writes are lost"]);
}

#[test]
fn a_verification_never_starts_beside_other_work_and_an_urgent_one_never_pauses() {
    for [
        is_in_disaster_recovery,
        recovery_awaits_test_restore,
        has_assigned_verification,
        has_suspect_backups,
        is_backup_running,
        rested,
    ] in combinations()
    {
        let idle_for = MINUTE * u32::from(rested);
        let state = VerificationState {
            is_in_disaster_recovery,
            recovery_awaits_test_restore,
            has_assigned_verification,
            has_suspect_backups,
            is_backup_running,
            idle_for,
        };
        let is_blocked = has_assigned_verification
            || is_backup_running
            || (is_in_disaster_recovery && !recovery_awaits_test_restore);
        let is_due = rested || has_suspect_backups || recovery_awaits_test_restore;
        let starts = state.next_step(MINUTE) == VerificationStep::AssignIfDue;
        assert_eq!(starts, is_due && !is_blocked, "{state:?}");
    }
}

#[test]
fn every_assignment_ends() {
    let working = Some(&VerificationProgress::Working);
    let state =
        |reported, minutes, bytes| assignment_state(reported, false, MINUTE * minutes, bytes);
    assert_eq!(state(None, 1, 0), AssignmentState::Pending);
    assert_eq!(state(None, 2, 0), AssignmentState::NotStartedInTime);
    assert_eq!(state(working, 31, 0), AssignmentState::Failed("timed out"));
    assert_eq!(state(working, 31, 1 << 30), AssignmentState::Running);
    let forgotten = assignment_state(None, true, MINUTE, 0);
    assert_matches!(forgotten, AssignmentState::Failed(_));
}
