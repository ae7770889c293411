//! Tests how a restore that keeps names is undone, and what may go on beside it.

use std::assert_matches;

use planner::cluster::liveness::{DeathUnconfirmedReason, Liveness};
use planner::operations::{Condition, Work};
use planner::records::backup::ids::BackupId;
use planner::records::{JobCollectionState, RestoreJob, RestoreJobState, RestorePhase, UndoBackup};
use planner::restore::job::{
    JobStep, next_job_step, with_backup_corrupt, with_collection_state, with_job_state,
};
use planner::restore::protection::{check_peers_respond, with_replaced_names_closed};
use planner::restore::rollback::{CancelRefusal, with_job_cancelled, with_undo_backup_to_restore};

use crate::backup::protection::{cluster_with, replacing};
use crate::backup::sample::{self, backup_id, name, names};

fn undo() -> BackupId {
    backup_id("20300101T000000Z")
}

/// A job that may have deleted `notes`.
fn deleting() -> RestoreJob {
    let job =
        with_replaced_names_closed(&replacing(true), &cluster_with("notes", &["live"]).aliases);
    RestoreJob {
        undo_backup: Some(UndoBackup::Made(undo())),
        ..with_collection_state(&job, &name("notes"), JobCollectionState::Restoring)
    }
}

fn undoing() -> RestoreJob {
    let cancelled = with_job_cancelled(&deleting(), "ops", false).unwrap();
    assert_matches!(next_job_step(&cancelled), JobStep::RollBack(..));
    with_undo_backup_to_restore(
        &cancelled,
        undo(),
        &[&name("notes")],
        "cancelled".to_owned(),
    )
}

#[test]
fn the_undo_backup_is_restored_while_the_names_stay_closed() {
    let (job, notes) = (undoing(), name("notes"));
    assert_eq!(
        (job.backup, &job.closed),
        (undo(), &names(&["notes", "live"]))
    );
    assert_eq!(
        next_job_step(&job),
        JobStep::RestoreCollections(vec![notes.clone()])
    );
    let uuid = "again".to_owned();
    let loaded = with_collection_state(&job, &notes, JobCollectionState::Done { uuid });
    assert_eq!(next_job_step(&loaded), JobStep::AssignAliases);
}

#[test]
fn a_corrupt_undo_backup_ends_the_rollback_and_is_named() {
    let once = with_backup_corrupt(&undoing(), "a file is short");
    assert_matches!(once.phase(), RestorePhase::RestoringUndoBackup(_));
    let twice = with_backup_corrupt(&once, "a file is short");
    let why = format!(
        "cancelled; its undo backup {} was not restored: a file is short",
        undo()
    );
    assert_eq!(
        next_job_step(&twice),
        JobStep::RollBack(vec![name("notes")], why)
    );
    assert_eq!(twice.undo_backup, None);
}

#[test]
fn without_a_way_back_only_a_stuck_restore_can_be_cancelled() {
    let without_backup = RestoreJob {
        undo_backup: None,
        ..deleting()
    };
    for (job, why) in [
        (&without_backup, CancelRefusal::HasNoWayBack),
        (&undoing(), CancelRefusal::RestoresUndoBackup),
    ] {
        assert_eq!(with_job_cancelled(job, "ops", false), Err(why));
        let forced = with_job_cancelled(job, "ops", true).unwrap();
        assert_matches!(next_job_step(&forced), JobStep::RollBack(..));
    }
    let early = with_collection_state(
        &without_backup,
        &name("notes"),
        JobCollectionState::NotStarted,
    );
    assert!(with_job_cancelled(&early, "ops", false).is_ok());
}

#[test]
fn nothing_holds_up_a_restore_that_is_being_undone_or_ended() {
    let naming = with_job_state(&deleting(), RestoreJobState::AssigningAliases);
    for job in [
        naming,
        undoing(),
        with_job_cancelled(&deleting(), "ops", false).unwrap(),
    ] {
        assert_eq!(Work::of_job(&job).refused_by(), []);
    }
    assert_eq!(
        Work::of_job(&deleting()).refused_by(),
        [Condition::DryRun, Condition::Pause]
    );
}

#[test]
fn no_name_is_given_up_while_a_peer_is_neither_alive_nor_dead() {
    let lasted = core::time::Duration::ZERO;
    let why = DeathUnconfirmedReason::DeadTimeoutNotReached;
    for (liveness, may) in [
        (Liveness::Alive, true),
        (
            Liveness::Dead {
                witnesses: [].into(),
                lasted,
            },
            true,
        ),
        (Liveness::Hung { lasted }, false),
        (Liveness::SuspectedDead { why, lasted }, false),
    ] {
        let mut view = sample::cluster();
        view.peers.values_mut().last().unwrap().liveness = liveness.clone();
        assert_eq!(check_peers_respond(&view).is_ok(), may, "{liveness}");
    }
}

#[test]
fn only_a_cancellation_or_the_next_job_may_replace_what_the_leader_has_written() {
    use planner::restore::job::{is_late_write, with_job_state};
    let running = deleting();
    let with = |state| with_job_state(&running, state);
    let (cancelled, finished) = (
        with(RestoreJobState::RollingBack("cancelled".into())),
        with(RestoreJobState::Finished),
    );
    let other = RestoreJob {
        token: "other".into(),
        ..running.clone()
    };
    for (written, found, is_late) in [
        (&running, &running, false),
        (&running, &cancelled, false),
        (&finished, &other, false),
        (&cancelled, &running, true),
        (&finished, &cancelled, true),
        (&running, &other, true),
    ] {
        assert_eq!(
            is_late_write(written, found),
            is_late,
            "{written:?}, then {found:?}"
        );
    }
}

#[test]
fn a_collection_is_not_reopened_while_a_silent_peer_may_delete_it() {
    use planner::cluster::liveness::Liveness;
    use planner::restore::protection::may_reopen;
    let (mut view, name) = (
        crate::backup::sample::cluster(),
        crate::backup::sample::name("notes"),
    );
    assert_eq!(may_reopen(&view, &name), Ok(()));
    let lasted = core::time::Duration::ZERO;
    for liveness in [
        Liveness::Hung { lasted },
        Liveness::Dead {
            witnesses: [].into(),
            lasted,
        },
    ] {
        view.peers.values_mut().next().unwrap().liveness = liveness;
        assert!(may_reopen(&view, &name).is_err());
    }
}
