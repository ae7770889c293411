//! Decides when the leader assigns a verification, which one, and when it abandons one.

use core::time::Duration;
use std::collections::BTreeSet;

use super::before_restore::next_required_test_restore;
use super::plan::{
    VerifiableBackup, VerificationIntervals, VerificationRecency, due_verification,
    verification_ages,
};
use super::suspects::SuspectBackups;
use super::test_restores::TestRestoreHistory;
use crate::records::backup::ids::BackupId;
use crate::records::verification::{Verification, VerificationProgress};
use crate::time::Utc;

/// A verification is abandoned if the assigned task has not started it within this time.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum delay before retrying a test restore that blocks disaster recovery.
const AWAITED_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The base timeout of a verification. The time needed to read its files at [`BYTES_PER_SECOND`] is added to it.
const BASE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const BYTES_PER_SECOND: u64 = 1 << 20;

/// What the scheduler knows without reading the backups.
#[derive(Clone, Copy, Debug, Default)]
pub struct VerificationState {
    pub is_in_disaster_recovery: bool,
    pub recovery_awaits_test_restore: bool,
    /// A task has a verification to run.
    pub has_assigned_verification: bool,
    /// More backups may depend on corrupt packs.
    pub has_suspect_backups: bool,
    pub is_backup_running: bool,
    /// The time since the last verification ended, or none was found due.
    pub idle_for: Duration,
}

/// What the verification scheduler does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerificationStep {
    /// Withdraw any assignment until disaster recovery has ended.
    WaitForDisasterRecovery,
    CheckAssignmentProgress,
    PauseBetweenVerifications,
    /// Leave the store to the running backup.
    WaitForBackup,
    /// Read the backups, and assign a verification if one is due.
    AssignIfDue,
}

impl VerificationState {
    /// Chooses the next step. `pause` is the time between two routine verifications.
    pub fn next_step(&self, pause: Duration) -> VerificationStep {
        let is_urgent = self.has_suspect_backups || self.recovery_awaits_test_restore;
        if self.is_in_disaster_recovery && !self.recovery_awaits_test_restore {
            VerificationStep::WaitForDisasterRecovery
        } else if self.has_assigned_verification {
            VerificationStep::CheckAssignmentProgress
        } else if self.idle_for < pause && !is_urgent {
            VerificationStep::PauseBetweenVerifications
        } else if self.is_backup_running {
            VerificationStep::WaitForBackup
        } else {
            VerificationStep::AssignIfDue
        }
    }
}

/// How long a verification that ended without a result is not assigned again.
pub fn retry_delay(pace: &VerificationIntervals, is_test_awaited: bool) -> Duration {
    match is_test_awaited {
        true => pace.retry_delay.min(AWAITED_RETRY_DELAY),
        false => pace.retry_delay,
    }
}

/// Everything but the backups that decides which verification is due.
pub struct VerificationSelector<'a> {
    pub intervals: &'a VerificationIntervals,
    pub backup_awaited_by_recovery: Option<BackupId>,
    /// The version that must be able to restore the backups.
    pub qdrant_version: &'a str,
    /// The backups that may depend on corrupt packs.
    pub suspect_backups: &'a SuspectBackups,
    /// The test restores that are backing off.
    pub test_restore_history: &'a TestRestoreHistory,
    /// The verifications that wait for their [`retry_delay`].
    pub awaiting_retry: BTreeSet<Verification>,
    /// The size of the largest file that any task can test-restore.
    pub max_test_restore_bytes: u64,
    pub now: Utc,
}

impl VerificationSelector<'_> {
    /// The verification to assign, if any is due.
    pub fn select_due(&self, backups: &[VerifiableBackup]) -> Option<Verification> {
        let Self {
            intervals,
            qdrant_version: version,
            max_test_restore_bytes,
            now,
            ..
        } = *self;
        if let Some(backup) = self.backup_awaited_by_recovery {
            return next_required_test_restore(
                backups,
                backup,
                version,
                max_test_restore_bytes,
                &self.awaiting_retry,
            );
        }
        let mut postponed = self.awaiting_retry.clone();
        postponed.extend(
            self.test_restore_history
                .not_yet_due(intervals, backups, version, now),
        );
        let suspects = self.suspect_backups.backups_to_reverify(backups);
        due_verification(
            intervals,
            backups,
            &suspects,
            version,
            now,
            max_test_restore_bytes,
            &postponed,
        )
    }
}

/// How long a verification of this many bytes may take.
pub fn timeout(bytes: u64) -> Duration {
    BASE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND)
}

/// The state of an assigned verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AssignmentState<'a> {
    /// The task has not reported it yet.
    Pending,
    Running,
    ResultStored,
    /// It will have no result.
    Failed(&'a str),
    NotStartedInTime,
}

/// Judges an assignment of this `age` by what its task has `reported` about it.
pub fn assignment_state(
    reported: Option<&VerificationProgress>,
    was_running: bool,
    age: Duration,
    bytes: u64,
) -> AssignmentState<'_> {
    match reported {
        Some(VerificationProgress::ResultStored) => AssignmentState::ResultStored,
        Some(VerificationProgress::Inconclusive(why)) => AssignmentState::Failed(why),
        Some(VerificationProgress::Working) if age <= timeout(bytes) => AssignmentState::Running,
        Some(VerificationProgress::Working) => AssignmentState::Failed("timed out"),
        None if was_running => AssignmentState::Failed("the assigned node has restarted"),
        None if age > START_TIMEOUT => AssignmentState::NotStartedInTime,
        None => AssignmentState::Pending,
    }
}

/// The total size of the files that a verification covers.
pub fn bytes_to_verify(backups: &[VerifiableBackup], work: &Verification) -> u64 {
    let backup = backups.iter().find(|backup| backup.backup == work.backup());
    let files = backup.into_iter().flat_map(|backup| &backup.files);
    let of = files.filter(|file| match work {
        Verification::ReadAllFiles { .. } => true,
        Verification::TestRestore { index, shard, .. } => {
            (file.collection_index, file.shard) == (*index, *shard)
        }
    });
    of.map(|file| file.bytes).sum()
}

/// Describes a verification with its collection's name, if `backups` has it, instead of the directory's.
pub fn describe(backups: &[VerifiableBackup], verification: &Verification) -> String {
    if let Verification::TestRestore {
        backup,
        index,
        shard,
    } = verification
        && let Some(found) = backups.iter().find(|it| it.backup == *backup)
        && let Some(file) = found.files.iter().find(|it| it.collection_index == *index)
    {
        let name = &file.collection_name;
        return format!("test restore of shard {shard} of collection {name} from backup {backup}");
    }
    verification.to_string()
}

/// Returns the alarm text if the newest checked backup failed verification.
pub fn failure_alarm(backups: &[VerifiableBackup], running: &str) -> Option<String> {
    let checked = backups
        .iter()
        .filter(|backup| !backup.verifications.is_empty());
    let newest = checked.max_by_key(|backup| backup.backup)?;
    newest.is_corrupt(running).then(|| {
        let VerificationRecency {
            newest_passed_by_level: good,
            ..
        } = verification_ages(backups, running);
        let good = good.values().max();
        let good = good.map_or("no backup is known to be good".to_owned(), |backup| {
            format!("the newest verified backup is {backup}")
        });
        format!("backup {} failed verification; {good}", newest.backup)
    })
}
