//! Decides how a manual restore ends early: whether it can be cancelled, and what brings the former data back.
//!
//! A rollback deletes what the job has created. If the job has deleted collections for their names, it then restores
//! them from its undo backup while the names stay closed.

use derive_more::Display;

use super::job::with_job_state;
use super::lost_shards::losses;
use super::put_back;
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::records::{
    Interruption, JobCollectionState, PutBackPass, RestoreJob, RestoreJobState, RestorePhase,
};

/// Why a restore is not cancelled.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum CancelRefusal {
    #[display("no manual restore is running")]
    HasEnded,
    #[display("it is already switching the names to the restored collections")]
    SwitchesNames,
    #[display("it is already being undone, from its undo backup")]
    RestoresUndoBackup,
    #[display("it has begun to delete what it replaces, and has no undo backup")]
    HasNoWayBack,
    #[display("it is already loading the lost shards, which then serve at once")]
    LoadsLostShards,
    #[display("it has already put all points back")]
    HasPutPointsBack,
}

/// Returns the job after an operator has cancelled it. Past its point of no return that would leave a name without
/// data, so it is allowed only as the way out of a job that `is_stuck`.
///
/// # Errors
/// [`CancelRefusal`].
pub fn with_job_cancelled(
    job: &RestoreJob,
    by: &str,
    is_stuck: bool,
) -> Result<RestoreJob, CancelRefusal> {
    let why = Interruption::cancellation_by(by);
    let may_have_deleted =
        (job.unfinished_collections()).any(|name| job.gives_up_its_name_for(name).is_some());
    let loads_lost_shards = losses(job).values().any(|it| it.lost.round > 0);
    match job.phase() {
        RestorePhase::Finished | RestorePhase::Failed(_) => Err(CancelRefusal::HasEnded),
        RestorePhase::AssigningAliases if is_stuck => {
            let why = format!(
                "{why} while aliases were being assigned; the restored collections are kept"
            );
            Ok(with_job_state(job, RestoreJobState::Failed(why)))
        }
        RestorePhase::AssigningAliases => Err(CancelRefusal::SwitchesNames),
        RestorePhase::RestoringUndoBackup(_) if !is_stuck => Err(CancelRefusal::RestoresUndoBackup),
        RestorePhase::Restoring if loads_lost_shards && !is_stuck => {
            Err(CancelRefusal::LoadsLostShards)
        }
        RestorePhase::Restoring if put_back::is_done(job) && !is_stuck => {
            Err(CancelRefusal::HasPutPointsBack)
        }
        RestorePhase::Restoring if may_have_deleted && job.undo_backup.is_none() && !is_stuck => {
            Err(CancelRefusal::HasNoWayBack)
        }
        RestorePhase::Restoring
        | RestorePhase::RollingBack(_)
        | RestorePhase::RestoringUndoBackup(_) => Ok(with_job_aborted(job, &why)),
    }
}

/// Returns the job after it has turned out that its backup cannot be restored.
pub fn with_job_aborted(job: &RestoreJob, why: &str) -> RestoreJob {
    match job.phase() {
        RestorePhase::Restoring => {
            let why = match &job.put_back {
                Some(it) if it.pass != PutBackPass::Counting => {
                    format!(
                        "{why}; the points that are already back in {} stay",
                        it.into
                    )
                }
                _ => why.to_owned(),
            };
            with_job_state(job, RestoreJobState::RollingBack(why))
        }
        RestorePhase::RestoringUndoBackup(first) => {
            let why = format!(
                "{}; its undo backup {} was not restored: {why}",
                first.message(),
                job.backup
            );
            RestoreJob {
                undo_backup: None,
                ..with_job_state(job, RestoreJobState::RollingBack(why))
            }
        }
        RestorePhase::AssigningAliases
        | RestorePhase::RollingBack(_)
        | RestorePhase::Finished
        | RestorePhase::Failed(_) => job.clone(),
    }
}

/// Returns the job that restores `names` from the undo backup, after the rollback has deleted the job's own collections.
/// All other names open.
pub fn with_undo_backup_to_restore(
    job: &RestoreJob,
    undo: BackupId,
    names: &[&CollectionName],
    why: String,
) -> RestoreJob {
    let mut job = RestoreJob {
        backup: undo,
        source_store: None,
        times_found_corrupt: 0,
        ..with_job_state(job, RestoreJobState::RollingBack(why))
    };
    job.collections.retain(|name, _| names.contains(&name));
    job.closed.clear();
    for (name, target) in &mut job.collections {
        target.name_in_backup = target.existing_name().clone();
        target.state = JobCollectionState::Restoring;
        job.closed
            .extend([name.clone(), target.name_in_backup.clone()]);
        job.closed.extend(target.aliases.iter().cloned());
    }
    job
}
