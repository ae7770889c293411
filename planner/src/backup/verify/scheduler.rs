//! Decides when the leader assigns a verification, which one, and when it abandons one.

use core::time::Duration;
use std::collections::BTreeSet;

use super::before_restore::test_due;
use super::plan::{
    VerifiableBackup, Verification, VerificationAges, VerificationPace, VerificationProgress,
    due_verification, verification_ages,
};
use super::suspects::SuspectBackups;
use super::test_restores::TestRestores;
use crate::records::backup::ids::BackupId;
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
    /// Disaster recovery is in progress.
    pub is_recovering: bool,
    /// Disaster recovery waits for a test restore.
    pub is_test_awaited: bool,
    /// A task has a verification to run.
    pub is_assigned: bool,
    /// More backups may depend on corrupt packs.
    pub has_suspects: bool,
    /// A backup is being written.
    pub is_backup_running: bool,
    /// The time since the last verification ended, or none was found due.
    pub idle_for: Duration,
}

/// What the verification scheduler does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerificationStep {
    /// Withdraw any assignment until disaster recovery has ended.
    Suspend,
    /// Check on the assigned verification.
    Follow,
    /// Keep the pause between two verifications.
    Pause,
    /// Leave the store to the running backup.
    WaitForBackup,
    /// Read the backups, and assign a verification if one is due.
    Assign,
}

impl VerificationState {
    /// Chooses the next step. `pause` is the time between two routine verifications.
    pub fn next_step(&self, pause: Duration) -> VerificationStep {
        let is_urgent = self.has_suspects || self.is_test_awaited;
        if self.is_recovering && !self.is_test_awaited {
            VerificationStep::Suspend
        } else if self.is_assigned {
            VerificationStep::Follow
        } else if self.idle_for < pause && !is_urgent {
            VerificationStep::Pause
        } else if self.is_backup_running {
            VerificationStep::WaitForBackup
        } else {
            VerificationStep::Assign
        }
    }
}

/// How long a verification that ended without a result is not assigned again.
pub fn retry_delay(pace: &VerificationPace, is_test_awaited: bool) -> Duration {
    match is_test_awaited {
        true => pace.retry_delay.min(AWAITED_RETRY_DELAY),
        false => pace.retry_delay,
    }
}

/// Everything but the backups that decides which verification is due.
pub struct VerificationChoice<'a> {
    /// The configured intervals.
    pub pace: &'a VerificationPace,
    /// The backup that disaster recovery waits for.
    pub awaited: Option<BackupId>,
    /// The version that must be able to restore the backups.
    pub qdrant_version: &'a str,
    /// The backups that may depend on corrupt packs.
    pub suspects: &'a SuspectBackups,
    /// The test restores that are backing off.
    pub test_restores: &'a TestRestores,
    /// The verifications that wait for their [`retry_delay`].
    pub postponed: BTreeSet<Verification>,
    /// The size of the largest file that any task can test-restore.
    pub capacity: u64,
    /// The wall-clock time.
    pub now: Utc,
}

impl VerificationChoice<'_> {
    /// The verification to assign, if any is due.
    pub fn among(&self, backups: &[VerifiableBackup]) -> Option<Verification> {
        let Self {
            pace,
            qdrant_version: version,
            capacity,
            now,
            ..
        } = *self;
        if let Some(backup) = self.awaited {
            return test_due(backups, backup, version, capacity, &self.postponed);
        }
        let mut postponed = self.postponed.clone();
        postponed.extend(self.test_restores.waiting(pace, backups, version, now));
        let suspects = self.suspects.to_reread(backups);
        due_verification(pace, backups, &suspects, version, now, capacity, &postponed)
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
    /// The task is working on it.
    Running,
    /// Its result is in the store.
    Recorded,
    /// It will have no result.
    Failed(&'a str),
    /// The task has not started it in time.
    Ignored,
}

/// Judges an assignment of this `age` by what its task has `reported` about it.
pub fn assignment_state(
    reported: Option<&VerificationProgress>,
    was_running: bool,
    age: Duration,
    bytes: u64,
) -> AssignmentState<'_> {
    match reported {
        Some(VerificationProgress::Recorded) => AssignmentState::Recorded,
        Some(VerificationProgress::Inconclusive(why)) => AssignmentState::Failed(why),
        Some(VerificationProgress::Working) if age <= timeout(bytes) => AssignmentState::Running,
        Some(VerificationProgress::Working) => AssignmentState::Failed("timed out"),
        None if was_running => AssignmentState::Failed("the assigned task has restarted"),
        None if age > START_TIMEOUT => AssignmentState::Ignored,
        None => AssignmentState::Pending,
    }
}

/// The total size of the files that a verification covers.
pub fn covered_bytes(backups: &[VerifiableBackup], work: &Verification) -> u64 {
    let backup = backups.iter().find(|backup| backup.backup == work.backup());
    let files = backup.into_iter().flat_map(|backup| &backup.files);
    let of = files.filter(|file| match work {
        Verification::Read { .. } => true,
        Verification::Restore { index, shard, .. } => (file.index, file.shard) == (*index, *shard),
    });
    of.map(|file| file.bytes).sum()
}

/// Returns the alarm text if the newest checked backup failed verification.
pub fn failure_alarm(backups: &[VerifiableBackup], running: &str) -> Option<String> {
    let checked = backups
        .iter()
        .filter(|backup| !backup.verifications.is_empty());
    let newest = checked.max_by_key(|backup| backup.backup)?;
    newest.is_corrupt(running).then(|| {
        let VerificationAges { newest: good, .. } = verification_ages(backups, running);
        let good = good.values().max();
        let good = good.map_or("no backup is known to be good".to_owned(), |backup| {
            format!("the newest verified backup is {backup}")
        });
        format!("backup {} failed verification; {good}", newest.backup)
    })
}
