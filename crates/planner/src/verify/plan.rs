//! Decides which backup is verified next, and which task does it.
//!
//! Backups that may need a lost pack are read first. Next come backups that were never read, newest first (one read
//! covers `l0` and `l1`), and corrupt backups that may have been repaired. Then single shards are test-restored, least
//! recently verified first. Finally all backups are read again periodically, because a backup kept for a year must
//! still be readable then. Only one verification runs at a time. It deletes nothing, and its result is stored in the
//! backup's directory.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::backup::findings::FileVerificationHistory;
use crate::cluster::liveness::Liveness;
use crate::cluster::view::{ClusterView, Peer};
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use crate::records::backup::{
    BackupManifest, RESTIC_BACKUP_RECORD_FORMAT, VerificationLevel, VerificationRecord,
};
use crate::records::verification::{Verification, VerificationProgress};
use crate::time::Utc;

/// The approximate number of bytes that test restores may read per [`VerificationIntervals::test_restore_every`] interval.
const RESTORE_BUDGET: u64 = 25 << 30;

/// How often backups are verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationIntervals {
    /// The pause between the end of one verification and the start of the next.
    pub pause_between: Duration,
    /// The minimum time between two test restores of a shard.
    pub test_restore_every: Duration,
    /// The time after which a verified backup is read again to check its hashes.
    pub reread_every: Duration,
    /// The retry delay for a verification that ended without a result.
    pub retry_delay: Duration,
    /// Routine test restores take the backup before the newest, so that the same load tests the log between the two.
    pub tests_write_log: bool,
}

impl VerificationIntervals {
    /// Derives all intervals from the pause between verifications. With a pause of one minute, each shard is
    /// test-restored every six hours and each backup is read again after 30 days.
    pub fn from_pause(pause_between: Duration) -> Self {
        Self {
            pause_between,
            test_restore_every: pause_between.saturating_mul(6 * 60),
            reread_every: pause_between.saturating_mul(30 * 24 * 60),
            retry_delay: pause_between.saturating_mul(10),
            tests_write_log: false,
        }
    }

    /// The time between two test restores of a shard. It grows with the total size of `files`, the files of the newest
    /// backup, because each test restore reads a whole shard.
    pub fn test_restore_interval(&self, files: &[VerifiableFile]) -> Duration {
        let bytes = files.iter().map(|file| file.bytes);
        let factor = bytes.fold(0, u64::saturating_add).div_ceil(RESTORE_BUDGET);
        let factor = u32::try_from(factor.max(1)).unwrap_or(u32::MAX);
        let interval = self.test_restore_every.saturating_mul(factor);
        interval.min(self.reread_every)
    }

    /// How long a task may skip rereading a chunk that it has already verified. Backups in the repository share most of
    /// their chunks.
    pub fn chunk_reread_interval(&self) -> Duration {
        self.reread_every / 2
    }
}

/// The files and verification records of a backup that has a manifest and no tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiableBackup {
    pub backup: BackupId,
    pub is_in_restic_repository: bool,
    /// The shard files listed in the manifest.
    pub files: Vec<VerifiableFile>,
    /// The verification results recorded so far.
    pub verifications: Vec<VerificationRecord>,
}

/// One shard file of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiableFile {
    /// The collection's index within the backup.
    pub collection_index: CollectionDirectoryIndex,
    pub collection_name: CollectionName,
    /// The shard that the file holds.
    pub shard: ShardId,
    pub bytes: u64,
}

impl VerifiableBackup {
    /// Combines the files of a manifest with their verification records.
    pub fn from_manifest(
        manifest: &BackupManifest,
        verifications: Vec<VerificationRecord>,
    ) -> Self {
        let mut files = Vec::new();
        for collection in &manifest.collections {
            files.extend(collection.files.iter().map(|file| VerifiableFile {
                collection_index: collection.directory_index,
                collection_name: collection.name.clone(),
                shard: file.shard,
                bytes: file.bytes,
            }));
        }
        Self {
            backup: manifest.backup,
            is_in_restic_repository: manifest.format == RESTIC_BACKUP_RECORD_FORMAT,
            files,
            verifications,
        }
    }

    pub(super) fn test_restore_of(&self, file: &VerifiableFile) -> Verification {
        Verification::TestRestore {
            backup: self.backup,
            index: file.collection_index,
            shard: file.shard,
        }
    }

    /// The verification records of one file, each with whether the file failed.
    pub(super) fn verification_history(
        &self,
        file: &VerifiableFile,
    ) -> impl Iterator<Item = (&VerificationRecord, bool)> {
        FileVerificationHistory::for_file(&self.verifications, file.collection_index, file.shard)
            .all()
    }

    /// The times of a backup file's failed reads since its last successful one. Empty unless it is in the repository.
    fn read_failures(&self, index: CollectionDirectoryIndex, shard: ShardId) -> Vec<Utc> {
        let findings = FileVerificationHistory::for_file(&self.verifications, index, shard);
        let failures = findings.unresolved_read_failure_times();
        failures.filter(|_| self.is_in_restic_repository).collect()
    }

    /// When a file in the repository last failed a read, unless a later read succeeded.
    pub fn last_failed_read(&self, index: CollectionDirectoryIndex, shard: ShardId) -> Option<Utc> {
        self.read_failures(index, shard).into_iter().max()
    }

    /// When this backup's data was first found to be missing or corrupt in the restic repository, if it still is.
    pub(super) fn corrupt_since(&self) -> Option<Utc> {
        let files = self.files.iter();
        let failures = files.flat_map(|file| self.read_failures(file.collection_index, file.shard));
        failures.min()
    }

    /// The timestamp for a new verification record: `now`, or just after the records that it overrides if those are
    /// later. They may come from a task whose clock is ahead.
    pub fn next_record_time(&self, record: &VerificationRecord, now: Utc) -> Utc {
        if !self.is_in_restic_repository || record.level == VerificationLevel::L2 {
            return now;
        }
        let earliest = record.checked_files.iter().filter_map(|checked| {
            FileVerificationHistory::for_file(
                &self.verifications,
                checked.collection_index,
                checked.shard,
            )
            .earliest_overriding_time(checked.corruption.is_some())
        });
        earliest.fold(now, Utc::max)
    }

    /// When the least recently verified file was last checked, or `None` if any file has never been checked.
    fn read_at(&self) -> Option<Utc> {
        let last = |file: &VerifiableFile| {
            self.verification_history(file)
                .map(|(verification, _)| verification.finished_at)
                .max()
        };
        let all: Option<Vec<Utc>> = self.files.iter().map(last).collect();
        all?.into_iter().min()
    }

    /// Whether the file has passed a verification and has no failure that applies to Qdrant version `running`.
    fn is_trusted(&self, file: &VerifiableFile, running: &str) -> bool {
        self.verification_history(file).any(|(_, wrong)| !wrong) && !self.is_failed(file, running)
    }

    fn is_failed(&self, file: &VerifiableFile, running: &str) -> bool {
        FileVerificationHistory::for_file(&self.verifications, file.collection_index, file.shard)
            .is_unrestorable_by(self.is_in_restic_repository, running)
    }

    /// Whether any file has a verification failure that applies to Qdrant version `running`.
    pub fn is_corrupt(&self, running: &str) -> bool {
        self.files.iter().any(|file| self.is_failed(file, running))
    }
}

/// The next verification that is due, if any. `capacity` is the largest file size that any task can restore, and `tried`
/// holds recent attempts that ended without a result. `suspects` are the backups that may need a pack that was lost or
/// put back since they were last read.
pub fn due_verification(
    pace: &VerificationIntervals,
    backups: &[VerifiableBackup],
    suspects: &BTreeSet<BackupId>,
    running: &str,
    now: Utc,
    capacity: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let mut newest_first: Vec<_> = backups
        .iter()
        .filter(|backup| !backup.files.is_empty())
        .collect();
    newest_first.sort_unstable_by_key(|backup| core::cmp::Reverse(backup.backup));
    let read = |backup: &VerifiableBackup| Verification::ReadAllFiles {
        backup: backup.backup,
    };
    let not_tried = |work: &Verification| !tried.contains(work);
    let suspect = newest_first
        .iter()
        .filter(|backup| suspects.contains(&backup.backup));
    if let Some(work) = suspect.map(|backup| read(backup)).find(not_tried) {
        return Some(work);
    }
    let never = newest_first
        .iter()
        .filter(|backup| backup.read_at().is_none());
    if let Some(work) = never.map(|backup| read(backup)).find(not_tried) {
        return Some(work);
    }
    let old = newest_first.iter().filter_map(|backup| {
        let at = backup.read_at()?;
        let corrupt = backup.corrupt_since();
        // Reread a corrupt backup less often as the failure gets older, because each read adds a verification record.
        let again = corrupt.map_or(pace.reread_every, |since| {
            (at.since(since) / 2)
                .max(pace.retry_delay)
                .min(pace.reread_every)
        });
        (now.since(at) >= again).then_some((corrupt.is_none(), at, read(backup)))
    });
    let restore = || restore_due(pace, &newest_first, running, now, capacity, tried);
    match old.filter(|(_, _, work)| not_tried(work)).min() {
        Some((false, _, corrupt)) => Some(corrupt),
        sound => restore().or(sound.map(|(_, _, work)| work)),
    }
}

/// The next test restore that is due. For each shard of the newest backup, the candidate is its newest file that passed
/// verification, or the one before for [`VerificationIntervals::tests_write_log`]. The shard with the oldest test restore wins.
fn restore_due(
    pace: &VerificationIntervals,
    newest_first: &[&VerifiableBackup],
    running: &str,
    now: Utc,
    capacity: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let mut best: Option<(Option<Utc>, Verification)> = None;
    let files = &newest_first.first()?.files;
    let interval = pace.test_restore_interval(files);
    for desired in files {
        let same = |file: &&VerifiableFile| {
            (&file.collection_name, file.shard) == (&desired.collection_name, desired.shard)
        };
        let of_shard = newest_first
            .iter()
            .filter_map(|backup| Some((*backup, backup.files.iter().find(same)?)));
        let of_shard: Vec<_> = of_shard.collect();
        let verified = of_shard.iter().flat_map(|(backup, file)| {
            let good = backup
                .verification_history(file)
                .filter(|(_, has_failed)| !has_failed);
            good.map(|(verification, _)| verification)
        });
        let verified = verified.filter(|verification| {
            verification.level == VerificationLevel::L2 && verification.qdrant_version == running
        });
        let last = verified.map(|verification| verification.finished_at).max();
        let mut trusted = of_shard
            .iter()
            .filter(|(backup, file)| backup.is_trusted(file, running));
        let fits = |it: &&(_, &VerifiableFile)| it.1.bytes <= capacity;
        let Some(newest) = trusted.next().filter(fits) else {
            continue;
        };
        let restored = |verification: &VerificationRecord| {
            verification.level == VerificationLevel::L2 && verification.qdrant_version == running
        };
        let newest_where = |found: &dyn Fn(&VerificationRecord, bool) -> bool| {
            let mut newest_first = of_shard.iter();
            let found = newest_first.find(|(backup, file)| {
                backup
                    .verification_history(file)
                    .any(|(verification, has_failed)| found(verification, has_failed))
            });
            found.map(|(backup, _)| backup.backup)
        };
        // After a file fails verification, immediately test-restore the next candidate, whether it is newer or older.
        let good = newest_where(&|verification, has_failed| !has_failed && restored(verification));
        let failed = newest_where(&|_, has_failed| has_failed) > good;
        let is_restored = |(backup, file): &(&VerifiableBackup, &VerifiableFile)| {
            let mut history = backup.verification_history(file);
            history.any(|(verification, has_failed)| !has_failed && restored(verification))
        };
        let already_restored = is_restored(newest);
        let before = trusted.next().filter(fits);
        let before = before.filter(|it| pace.tests_write_log && !failed && !is_restored(it));
        let (backup, file) = before.unwrap_or(newest);
        let due = last.is_none_or(|last| now.since(last) >= interval);
        let work = backup.test_restore_of(file);
        if !(due || (failed && !already_restored)) || tried.contains(&work) {
            continue;
        }
        if best.as_ref().is_none_or(|(at, _)| last < *at) {
            best = Some((last, work));
        }
    }
    best.map(|(_, work)| work)
}

/// Tracks failed verification reads to decide when to switch to another task, which must then reread every chunk.
#[derive(Debug, Default)]
pub struct ReadFailures {
    /// The peer whose last read ended without a result, and whether the next read should avoid that peer.
    last_pass_time_by_level: Option<(PeerId, bool)>,
}

impl ReadFailures {
    /// Records that a verification read on `peer` ended without a result.
    pub fn record_failure(&mut self, peer: PeerId, unreachable: bool) {
        let again = self
            .last_pass_time_by_level
            .is_some_and(|(last, _)| last == peer);
        self.last_pass_time_by_level = Some((peer, unreachable || again));
    }

    /// The peer that the next verification read should avoid, because it was unreachable or failed twice in a row.
    pub fn peers_to_avoid(&self) -> Option<PeerId> {
        self.last_pass_time_by_level
            .and_then(|(peer, moves)| moves.then_some(peer))
    }
}

/// The reason why no task can run a verification now.
pub type NoVerifierReason = String;

/// Chooses the task for a verification. `bytes` is the file size for a test restore, or `None` for a read. The task
/// must not be the leader (unless it is the only one), must not be stopping or draining, and must have only Active
/// replicas and no transfers. If it reports a Qdrant version, that must be `running`, because results apply per
/// version.
///
/// Test restores rotate between tasks. Reads stay with the task that read last, because only that task can skip the
/// chunks it has already verified, unless it has `failed` (see [`ReadFailures`]).
///
/// # Errors
/// Returns the reason if no task is eligible.
pub fn choose_verifier(
    view: &ClusterView,
    bytes: Option<u64>,
    running: &str,
    last: &BTreeMap<TaskId, Utc>,
    failed: Option<PeerId>,
) -> Result<PeerId, NoVerifierReason> {
    if let Some((_, why)) = view.first_read_error() {
        return Err(format!("cannot read the replica states: {why}"));
    }
    let working = |peer: &Peer| {
        let answer = peer.details.verification.own_assignment_progress.as_ref();
        answer.is_some_and(|answer| answer.progress == VerificationProgress::Working)
    };
    let mut others = view.peers.iter().filter(|(id, _)| **id != view.local_peer);
    if let Some((id, _)) =
        others.find(|(_, peer)| peer.liveness == Liveness::Alive && working(peer))
    {
        return Err(format!(
            "peer {id} is still running an earlier verification"
        ));
    }
    let alone = view.peers.len() == 1;
    let eligible = view.peers.iter().filter(|(id, peer)| {
        (alone || **id != view.local_peer)
            && peer.is_eligible_for_replicas()
            && !is_draining(view, **id)
            && is_stable(view, **id)
            && bytes.is_none_or(|bytes| bytes <= peer.details.verification.max_test_restore_bytes)
            && peer
                .details
                .qdrant_version
                .as_ref()
                .is_none_or(|runs| runs == running)
    });
    let eligible = eligible.filter_map(|(id, peer)| Some((last.get(peer.task.as_ref()?), *id)));
    let chosen = match bytes {
        Some(_) => eligible.min(),
        None => eligible.min_by_key(|(at, id)| (failed == Some(*id), core::cmp::Reverse(*at), *id)),
    };
    let chosen = chosen.map(|(_, id)| id);
    chosen.ok_or_else(|| "no eligible node is idle and has enough free disk and memory".to_owned())
}

fn is_draining(view: &ClusterView, peer: PeerId) -> bool {
    let leaving = view.service.admission_and_drain.drain.as_ref();
    leaving.is_some_and(|leaving| leaving.peer == peer)
}

/// Whether all of the peer's replicas are Active and it takes part in no transfer.
fn is_stable(view: &ClusterView, peer: PeerId) -> bool {
    view.readable_collections().all(|(_, collection)| {
        let moved = collection
            .transfers
            .iter()
            .any(|t| t.from == peer || t.to == peer);
        let mut replicas = collection
            .shards
            .values()
            .filter_map(|s| s.replicas.get(&peer));
        !moved && replicas.all(|replica| replica.is_active())
    })
}

/// How recently backups were verified, for the status output and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationRecency {
    /// For each level, the newest backup whose files all passed it.
    #[serde(rename = "newest")]
    pub newest_passed_by_level: BTreeMap<VerificationLevel, BackupId>,
    /// For each level, when a file last passed it.
    #[serde(rename = "last")]
    pub last_pass_time_by_level: BTreeMap<VerificationLevel, Utc>,
    /// The backups with a file that failed verification.
    #[serde(rename = "bad")]
    pub corrupt_backups: BTreeSet<BackupId>,
}

/// Summarizes the verification records in the store for Qdrant version `running`.
pub fn verification_ages(backups: &[VerifiableBackup], running: &str) -> VerificationRecency {
    let mut ages = VerificationRecency::default();
    for backup in backups.iter().filter(|backup| !backup.files.is_empty()) {
        let bad = backup.is_corrupt(running);
        if bad {
            ages.corrupt_backups.insert(backup.backup);
        }
        for level in VerificationLevel::ALL {
            let counts = |verification: &VerificationRecord| {
                verification.level >= level
                    && (level < VerificationLevel::L2 || verification.qdrant_version == running)
            };
            let good = |file: &VerifiableFile| {
                let found = backup.verification_history(file);
                let found = found.filter(|(verification, wrong)| !wrong && counts(verification));
                found
                    .map(|(verification, _)| verification.finished_at)
                    .max()
            };
            let times: Vec<Option<Utc>> = backup.files.iter().map(good).collect();
            if let Some(last) = times.iter().flatten().max() {
                let known = ages.last_pass_time_by_level.entry(level).or_insert(*last);
                *known = (*known).max(*last);
            }
            if !bad && times.iter().all(Option::is_some) {
                let newest = ages
                    .newest_passed_by_level
                    .entry(level)
                    .or_insert(backup.backup);
                *newest = (*newest).max(backup.backup);
            }
        }
    }
    ages
}

/// When each task last ran a verification of the same kind (read or test restore) as `work`.
pub fn last_run_per_task(
    backups: &[VerifiableBackup],
    work: &Verification,
) -> BTreeMap<TaskId, Utc> {
    let restores = matches!(work, Verification::TestRestore { .. });
    let all = backups.iter().flat_map(|backup| &backup.verifications);
    let mut last = BTreeMap::new();
    for verification in all.filter(|record| (record.level == VerificationLevel::L2) == restores) {
        let known = last
            .entry(verification.task.clone())
            .or_insert(verification.finished_at);
        *known = (*known).max(verification.finished_at);
    }
    last
}
