//! What may start or go on under a pause, in a dry run, and beside a restore, and which records of operations are kept.
//!
//! Repair and membership are not here: they plan again from the whole cluster view, which has the pause. During a
//! disaster recovery, the leader also suspends its backups, verifications and canary.

use core::cmp::Reverse;

use crate::ids::Token;
use crate::records::{Operation, OperationKind, RestoreJob, RestoreJobState};

/// How many operations keep their records after they have ended.
pub const MOST_KEPT: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Accepting a backup request, beginning a backup, or deleting what has expired.
    Backup,
    /// Deleting a manual backup on request.
    DeleteBackup,
    /// Recording the backup to restore while there is no cluster, and so no pause.
    ChooseBackup,
    /// Accepting a manual restore.
    BeginRestore,
    /// Storing a snapshot from a client. Its restore then waits for any other.
    Upload,
    /// A step of a restore or of a disaster recovery, or a decision about one.
    Restore,
    /// A step that undoes a restore, or that ends one which can no longer be undone. Either reopens closed names.
    EndRestore,
    /// Looking for a verification that is due, which also updates their alarms.
    PlanVerification,
    Verification,
    Canary,
    /// Deleting the records of tasks that are gone, and stopping those tasks.
    ForgetTasks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `ENTRYPOINT_REPAIR` is `dry-run`.
    DryRun,
    Pause,
    DisasterRecovery,
    ManualRestore,
}

impl Work {
    /// The conditions that refuse this work. So does not knowing whether one of them holds.
    pub fn refused_by(self) -> &'static [Condition] {
        use Condition::{DisasterRecovery, DryRun, ManualRestore, Pause};
        match self {
            Self::Backup | Self::Canary => &[Pause],
            // The restore may be reading that backup.
            Self::DeleteBackup => &[DisasterRecovery, ManualRestore],
            Self::ChooseBackup => &[DryRun],
            Self::BeginRestore => &[DryRun, Pause, DisasterRecovery, ManualRestore],
            Self::Upload => &[DryRun, Pause, DisasterRecovery],
            Self::Restore | Self::ForgetTasks => &[DryRun, Pause],
            Self::EndRestore => &[],
            // The restore needs the memory and the disk.
            Self::PlanVerification => &[ManualRestore],
            Self::Verification => &[Pause, ManualRestore],
        }
    }

    /// What the next step of `job` counts as.
    pub fn of_job(job: &RestoreJob) -> Self {
        match job.state {
            RestoreJobState::Running => Self::Restore,
            _ => Self::EndRestore,
        }
    }
}

/// The records to delete once the operation `last` has ended, whatever the clocks say. That of the latest restore stays,
/// because it guards that job against a late write.
pub fn records_to_delete(mut all: Vec<Operation>, last: &Token) -> Vec<Operation> {
    all.retain(Operation::has_ended);
    all.sort_by_key(|it| (it.id != *last, Reverse(it.ended_at)));
    let latest_restore = (all.iter()).position(|it| matches!(it.kind, OperationKind::Restore(_)));
    let old = all.into_iter().enumerate().skip(MOST_KEPT);
    old.filter(|(nth, _)| Some(*nth) != latest_restore)
        .map(|(_, operation)| operation)
        .collect()
}
