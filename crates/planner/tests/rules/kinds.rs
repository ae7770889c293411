//! The kinds that are derived from stored conventions.

use planner::records::backup::{BackupTrigger, Pin, Requester};
use planner::records::{
    BackupKind, FOLDED, Interruption, PinKind, RestoreJob, RestoreJobState, RestoreKind,
    RestorePhase, UPLOADED,
};
use planner::restore::job::with_job_state;
use planner::restore::rollback::{with_job_aborted, with_job_cancelled};
use planner::restore::upload::unwanted_failure;

use crate::backup::sample::{SLOT, backup_id, manifest};

fn job_of(owner: &str) -> RestoreJob {
    let backup = backup_id(SLOT);
    RestoreJob::new(
        "a1".into(),
        (owner.to_owned(), backup.time()),
        backup,
        [].into(),
    )
}

#[test]
fn a_backup_has_the_kind_that_its_writer_meant() {
    use BackupTrigger::{Final, Manual, Scheduled};
    let operator = Requester {
        request_token: "a1".into(),
        name: "undo".to_owned(),
    };
    let undo = Requester::of_undo_backup(&job_of("on call"), 1);
    let ahead = Requester::ahead_of_undo_backup(&job_of("on call"), 1);
    let upload = Requester::of_upload(backup_id(SLOT), "a1", "API key");
    assert_eq!(
        [&undo, &upload].map(|it| it.request_token.0.as_str()),
        ["undo1a1", "undoa1"]
    );
    for (controller, trigger, requester, kind) in [
        ("task", Scheduled, None, BackupKind::Ordinary),
        ("task", Manual, Some(&operator), BackupKind::Ordinary),
        ("task", Manual, Some(&undo), BackupKind::Undo),
        ("task", Manual, Some(&ahead), BackupKind::AheadOfUndo),
        (UPLOADED, Manual, Some(&upload), BackupKind::Upload),
        (FOLDED, Final, None, BackupKind::RecoveryFold),
        (FOLDED, Manual, Some(&operator), BackupKind::RestoreFold),
    ] {
        let mut backup = manifest();
        backup.provenance.controller = controller.into();
        (backup.trigger, backup.requester) = (trigger, requester.cloned());
        assert_eq!(backup.kind(), kind);
    }
}

#[test]
fn neither_an_owner_nor_a_collection_passes_for_an_upload_or_a_cancellation() {
    assert_eq!(job_of("upload-team").kind(), RestoreKind::Backup);
    let upload = job_of(&Requester::of_upload(backup_id(SLOT), "a1", "API key").name);
    let ended = |job: RestoreJob| {
        let RestorePhase::RollingBack(why) = job.phase() else {
            panic!("{job:?}")
        };
        with_job_state(&job, RestoreJobState::Failed(why.message().to_owned()))
    };
    let cancelled = ended(with_job_cancelled(&upload, "on call", false).unwrap());
    assert_eq!(
        cancelled.phase(),
        RestorePhase::Failed(Interruption::Cancelled("cancelled by on call"))
    );
    assert_eq!(unwanted_failure(&cancelled), None);
    let why = "Qdrant rejects orders cancelled by customers";
    assert_eq!(
        unwanted_failure(&ended(with_job_aborted(&upload, why))),
        Some(why)
    );
}

#[test]
fn only_a_recovery_pins_a_loss() {
    let backup = backup_id(SLOT);
    let loss = Pin::of_loss(backup, backup.time(), "writes are missing".to_owned());
    assert_eq!(loss.pinned_by, "the restore");
    assert_eq!(loss.kind(), PinKind::Loss("writes are missing"));
    let kept = Pin {
        pinned_by: "on call".to_owned(),
        ..loss
    };
    assert_eq!(kept.kind(), PinKind::Kept);
}
