//! Decides which backup is verified next, and which task does it.
//!
//! Backups that may need a lost pack are read first. Then the newest backup is read (one read verifies
//! `l0` and `l1`), older ones that were never read, and corrupt ones that may have been repaired. Then
//! single shards are restored, those first whose restore was verified longest ago. At last all backups
//! are read again: what is kept for a year must be readable in a year. At most one
//! verification runs at a time. It deletes nothing; what it finds is recorded beside the backup.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::backup::verify::findings::Findings;
use crate::ids::{PeerId, TaskId};
use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::{BackupId, CollectionIndex};
use crate::records::backup::{
    BackupManifest, REPOSITORY_FORMAT, VerificationLevel, VerificationRecord,
};
use crate::repair::cluster_view::{ClusterView, Peer};
use crate::repair::liveness::Liveness;
use crate::time::Utc;

/// Test restores read about this much in each [`VerificationPace::restored_again`].
const RESTORE_BUDGET: u64 = 25 << 30;

/// How often is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationPace {
    /// Between the end of one verification and the next.
    pub between: Duration,
    /// A shard is restored again after this at the earliest.
    pub restored_again: Duration,
    /// A backup is read again after this.
    pub read_again: Duration,
    /// What could not be looked at is tried again after this.
    pub tried_again: Duration,
}

impl VerificationPace {
    /// By the pause alone: with a minute each shard is restored every six hours, and each backup
    /// read again after thirty days.
    pub fn of(between: Duration) -> Self {
        Self {
            between,
            restored_again: between.saturating_mul(6 * 60),
            read_again: between.saturating_mul(30 * 24 * 60),
            tried_again: between.saturating_mul(10),
        }
    }

    /// The time between two test restores of a shard. It grows with the size of the newest backup, whose
    /// `files` these are, because each test restore reads its whole shard.
    pub fn restore_interval(&self, files: &[VerifiableFile]) -> Duration {
        let bytes = files.iter().map(|file| file.bytes);
        let factor = bytes.fold(0, u64::saturating_add).div_ceil(RESTORE_BUDGET);
        let factor = u32::try_from(factor.max(1)).unwrap_or(u32::MAX);
        let interval = self.restored_again.saturating_mul(factor);
        interval.min(self.read_again)
    }

    /// Backups in the repository share most of their chunks. A task reads each of those again after this.
    pub fn chunk_again(&self) -> Duration {
        self.read_again / 2
    }
}

/// One verification.
#[derive(Clone, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verification {
    /// All files of a backup are read: hashes, archives, configuration.
    #[display("reading backup {backup}")]
    Read {
        /// The backup.
        #[serde(rename = "set")]
        backup: BackupId,
    },
    /// One file is restored into a scratch Qdrant and compared.
    #[display("restoring shard {shard} of {index} of backup {backup}")]
    Restore {
        /// The backup.
        #[serde(rename = "set")]
        backup: BackupId,
        /// The collection's folder.
        index: CollectionIndex,
        /// The shard.
        shard: ShardId,
    },
}

impl Verification {
    /// Of which backup.
    pub fn backup(&self) -> BackupId {
        match self {
            Self::Read { backup } | Self::Restore { backup, .. } => *backup,
        }
    }
}

/// A verification, who is to do it, and since when: the word of whoever leads, in its node report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VerificationOrder {
    /// What.
    pub work: Verification,
    /// Whose Qdrant's task.
    pub peer: PeerId,
    /// When it was given, by the clock of who gave it: tells one order from the next.
    pub at: Utc,
}

/// What a task says of the order that it has heard.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VerificationAnswer {
    /// Which.
    pub order: VerificationOrder,
    /// How far it is.
    pub stands: VerificationProgress,
}

/// How far a verification is.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationProgress {
    /// It is being done.
    Working,
    /// What it found is on record.
    Recorded,
    /// Something could not be looked at, which is no finding; for people.
    Nothing(String),
}

/// What a task says about verifications in its node report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VerificationReport {
    /// The largest file that it would restore into a scratch Qdrant now; zero: none.
    #[serde(default)]
    pub room: u64,
    /// Its Qdrant leads, and this is to be done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<VerificationOrder>,
    /// What it makes of the last order that it has heard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<VerificationAnswer>,
}

/// A backup with a manifest and without a tombstone, as far as verifications go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiableBackup {
    /// Which.
    pub backup: BackupId,
    /// Its files are in the backup repository.
    pub repository: bool,
    /// Its files.
    pub files: Vec<VerifiableFile>,
    /// What was found so far.
    pub verifications: Vec<VerificationRecord>,
}

/// A file of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiableFile {
    /// The collection's folder.
    pub index: CollectionIndex,
    /// The collection.
    pub name: CollectionName,
    /// The shard.
    pub shard: ShardId,
    /// Its size.
    pub bytes: u64,
}

impl VerifiableBackup {
    /// What a manifest lists.
    pub fn of(manifest: &BackupManifest, verifications: Vec<VerificationRecord>) -> Self {
        let mut files = Vec::new();
        for there in &manifest.collections {
            files.extend(there.files.iter().map(|file| VerifiableFile {
                index: there.index,
                name: there.name.clone(),
                shard: file.shard,
                bytes: file.bytes,
            }));
        }
        Self {
            backup: manifest.backup,
            repository: manifest.format == REPOSITORY_FORMAT,
            files,
            verifications,
        }
    }

    pub(super) fn restore_of(&self, file: &VerifiableFile) -> Verification {
        Verification::Restore {
            backup: self.backup,
            index: file.index,
            shard: file.shard,
        }
    }

    /// What was found of one file: each record with whether something is wrong.
    pub(super) fn findings(
        &self,
        file: &VerifiableFile,
    ) -> impl Iterator<Item = (&VerificationRecord, bool)> {
        Findings::of(&self.verifications, file.index, file.shard).all()
    }

    /// The times at which a file in the repository has failed a read since its last good one.
    fn read_failures(&self, index: CollectionIndex, shard: ShardId) -> Vec<Utc> {
        let findings = Findings::of(&self.verifications, index, shard);
        let failures = findings.standing_failures();
        failures.filter(|_| self.repository).collect()
    }

    /// When a file in the repository last failed a read, unless a good one has followed.
    pub fn last_failed_read(&self, index: CollectionIndex, shard: ShardId) -> Option<Utc> {
        self.read_failures(index, shard).into_iter().max()
    }

    /// Since when data that it needs is missing from the repository or corrupt there.
    pub(super) fn corrupt_since(&self) -> Option<Utc> {
        let files = self.files.iter();
        let failures = files.flat_map(|file| self.read_failures(file.index, file.shard));
        failures.min()
    }

    /// The time for a new record: `now`, or just after the records that it overrules. Those may be from
    /// a task whose clock is ahead.
    pub fn time_for(&self, record: &VerificationRecord, now: Utc) -> Utc {
        if !self.repository || record.level == VerificationLevel::L2 {
            return now;
        }
        let earliest = record.checked.iter().filter_map(|checked| {
            Findings::of(&self.verifications, checked.index, checked.shard)
                .overruled_from(checked.wrong.is_some())
        });
        earliest.fold(now, Utc::max)
    }

    /// When all of it was last looked at; `None` while a file never was.
    fn read_at(&self) -> Option<Utc> {
        let last = |file: &VerifiableFile| {
            self.findings(file)
                .map(|(verification, _)| verification.at)
                .max()
        };
        let all: Option<Vec<Utc>> = self.files.iter().map(last).collect();
        all?.into_iter().min()
    }

    /// A file that was read and found to be good, and that nothing speaks against where `running` runs.
    fn is_trusted(&self, file: &VerifiableFile, running: &str) -> bool {
        self.findings(file).any(|(_, wrong)| !wrong) && !self.is_failed(file, running)
    }

    fn is_failed(&self, file: &VerifiableFile, running: &str) -> bool {
        Findings::of(&self.verifications, file.index, file.shard)
            .is_failed(self.repository, running)
    }

    /// Something was found to be wrong with it where `running` runs.
    pub fn is_bad(&self, running: &str) -> bool {
        self.files.iter().any(|file| self.is_failed(file, running))
    }
}

/// The verification that is due; `None`: none is. `room` is the largest file that anybody would
/// restore, `tried` what could not be done lately, `suspects` the backups that may need a pack that
/// was lost or put back since they were read.
pub fn due_verification(
    pace: &VerificationPace,
    backups: &[VerifiableBackup],
    suspects: &BTreeSet<BackupId>,
    running: &str,
    now: Utc,
    room: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let mut newest_first: Vec<_> = backups
        .iter()
        .filter(|backup| !backup.files.is_empty())
        .collect();
    newest_first.sort_unstable_by_key(|backup| core::cmp::Reverse(backup.backup));
    let read = |backup: &VerifiableBackup| Verification::Read {
        backup: backup.backup,
    };
    let free = |work: &Verification| !tried.contains(work);
    let suspect = newest_first
        .iter()
        .filter(|backup| suspects.contains(&backup.backup));
    if let Some(work) = suspect.map(|backup| read(backup)).find(free) {
        return Some(work);
    }
    let never = newest_first
        .iter()
        .filter(|backup| backup.read_at().is_none());
    if let Some(work) = never.map(|backup| read(backup)).find(free) {
        return Some(work);
    }
    let old = newest_first.iter().filter_map(|backup| {
        let at = backup.read_at()?;
        let corrupt = backup.corrupt_since();
        // The backoff grows with the age of the failure, because each read adds a record.
        let again = corrupt.map_or(pace.read_again, |since| {
            (at.since(since) / 2)
                .max(pace.tried_again)
                .min(pace.read_again)
        });
        (now.since(at) >= again).then_some((corrupt.is_none(), at, read(backup)))
    });
    let restore = || restore_due(pace, &newest_first, running, now, room, tried);
    match old.filter(|(_, _, work)| free(work)).min() {
        Some((false, _, corrupt)) => Some(corrupt),
        sound => restore().or(sound.map(|(_, _, work)| work)),
    }
}

/// Of each shard of the newest backup the newest file that is trusted; of those the one whose shard
/// was verified longest ago, when that is long enough.
fn restore_due(
    pace: &VerificationPace,
    newest_first: &[&VerifiableBackup],
    running: &str,
    now: Utc,
    room: u64,
    tried: &BTreeSet<Verification>,
) -> Option<Verification> {
    let mut best: Option<(Option<Utc>, Verification)> = None;
    let files = &newest_first.first()?.files;
    let interval = pace.restore_interval(files);
    for wanted in files {
        let same =
            |file: &&VerifiableFile| (&file.name, file.shard) == (&wanted.name, wanted.shard);
        let of_shard = newest_first
            .iter()
            .filter_map(|backup| Some((*backup, backup.files.iter().find(same)?)));
        let of_shard: Vec<_> = of_shard.collect();
        let verified = of_shard.iter().flat_map(|(backup, file)| {
            let good = backup.findings(file).filter(|(_, wrong)| !wrong);
            good.map(|(verification, _)| verification)
        });
        let verified = verified.filter(|verification| {
            verification.level == VerificationLevel::L2 && verification.qdrant == running
        });
        let last = verified.map(|verification| verification.at).max();
        let newest = of_shard
            .iter()
            .find(|(backup, file)| backup.is_trusted(file, running));
        let Some((backup, file)) = newest.filter(|(_, file)| file.bytes <= room) else {
            continue;
        };
        let restored = |verification: &VerificationRecord| {
            verification.level == VerificationLevel::L2 && verification.qdrant == running
        };
        let which = |found: &dyn Fn(&VerificationRecord, bool) -> bool| {
            let mut newest_first = of_shard.iter();
            let found = newest_first.find(|(backup, file)| {
                backup
                    .findings(file)
                    .any(|(verification, wrong)| found(verification, wrong))
            });
            found.map(|(backup, _)| backup.backup)
        };
        // After a file that failed the next one is not trusted on its word, newer or older.
        let good = which(&|verification, wrong| !wrong && restored(verification));
        let failed = which(&|_, wrong| wrong) > good;
        let itself = backup
            .findings(file)
            .any(|(verification, wrong)| !wrong && restored(verification));
        let due = last.is_none_or(|last| now.since(last) >= interval);
        let work = backup.restore_of(file);
        if !(due || (failed && !itself)) || tried.contains(&work) {
            continue;
        }
        if best.as_ref().is_none_or(|(at, _)| last < *at) {
            best = Some((last, work));
        }
    }
    best.map(|(_, work)| work)
}

/// Decides when reads move to another task, which then has to read every chunk again.
#[derive(Debug, Default)]
pub struct ReadFailures {
    /// The peer whose read was the last one, if that had no result, and whether reads leave it.
    last: Option<(PeerId, bool)>,
}

impl ReadFailures {
    /// Counts a read that had no result.
    pub fn failed(&mut self, peer: PeerId, unreachable: bool) {
        let again = self.last.is_some_and(|(last, _)| last == peer);
        self.last = Some((peer, unreachable || again));
    }

    /// The peer that was unreachable or has failed twice in a row.
    pub fn avoided(&self) -> Option<PeerId> {
        self.last.and_then(|(peer, moves)| moves.then_some(peer))
    }
}

/// Why nobody verifies anything now; for people.
pub type NoVerifier = String;

/// Who does a verification of a file of so many bytes (none: it only reads): a task that does not
/// lead, is not being stopped or emptied, and whose copies are calm. A cluster of one has nobody else.
/// What is found counts where `running` runs, so that is what its task must run, as far as it says.
///
/// Test restores rotate. Reads stay with the task that read last, because only that one can skip the
/// chunks that it has verified, unless it has `failed` (see [`ReadFailures`]).
///
/// # Errors
/// Why there is nobody now.
pub fn choose_verifier(
    view: &ClusterView,
    bytes: Option<u64>,
    running: &str,
    last: &BTreeMap<TaskId, Utc>,
    failed: Option<PeerId>,
) -> Result<PeerId, NoVerifier> {
    if let Some((_, why)) = view.unknown() {
        return Err(format!("the copies cannot be read: {why}"));
    }
    let working = |peer: &Peer| {
        let answer = peer.details.verification.answer.as_ref();
        answer.is_some_and(|answer| answer.stands == VerificationProgress::Working)
    };
    let mut others = view.peers.iter().filter(|(id, _)| **id != view.us);
    if let Some((id, _)) =
        others.find(|(_, peer)| peer.liveness == Liveness::Alive && working(peer))
    {
        return Err(format!("peer {id} is still at an earlier one"));
    }
    let alone = view.peers.len() == 1;
    let able = view.peers.iter().filter(|(id, peer)| {
        (alone || **id != view.us)
            && peer.stays()
            && !is_emptied(view, **id)
            && is_calm(view, **id)
            && bytes.is_none_or(|bytes| bytes <= peer.details.verification.room)
            && peer
                .details
                .qdrant
                .as_ref()
                .is_none_or(|runs| runs == running)
    });
    let able = able.filter_map(|(id, peer)| Some((last.get(peer.task.as_ref()?), *id)));
    let chosen = match bytes {
        Some(_) => able.min(),
        None => able.min_by_key(|(at, id)| (failed == Some(*id), core::cmp::Reverse(*at), *id)),
    };
    let chosen = chosen.map(|(_, id)| id);
    chosen.ok_or_else(|| "no task has the time and the room for it".to_owned())
}

fn is_emptied(view: &ClusterView, peer: PeerId) -> bool {
    let leaving = view.service.orders.leaving.as_ref();
    leaving.is_some_and(|leaving| leaving.peer == peer)
}

/// Its copies are Active, and nothing is moved to it or from it.
fn is_calm(view: &ClusterView, peer: PeerId) -> bool {
    view.known().all(|(_, there)| {
        let moved = there
            .transfers
            .iter()
            .any(|t| t.from == peer || t.to == peer);
        let mut copies = there.shards.values().filter_map(|s| s.copies.get(&peer));
        !moved && copies.all(|copy| copy.is_active())
    })
}

/// How old the verifications are: what a person and a meter look at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationAges {
    /// For each level the newest backup of which every file was found to be good at it.
    pub newest: BTreeMap<VerificationLevel, BackupId>,
    /// For each level when it last found anything good.
    pub last: BTreeMap<VerificationLevel, Utc>,
    /// The backups of which a file was found to be bad.
    pub bad: BTreeSet<BackupId>,
}

/// What the verifications in the store come to, where `running` runs.
pub fn verification_ages(backups: &[VerifiableBackup], running: &str) -> VerificationAges {
    let mut ages = VerificationAges::default();
    for backup in backups.iter().filter(|backup| !backup.files.is_empty()) {
        let bad = backup.is_bad(running);
        if bad {
            ages.bad.insert(backup.backup);
        }
        for level in VerificationLevel::ALL {
            let counts = |verification: &VerificationRecord| {
                verification.level >= level
                    && (level < VerificationLevel::L2 || verification.qdrant == running)
            };
            let good = |file: &VerifiableFile| {
                let found = backup.findings(file);
                let found = found.filter(|(verification, wrong)| !wrong && counts(verification));
                found.map(|(verification, _)| verification.at).max()
            };
            let times: Vec<Option<Utc>> = backup.files.iter().map(good).collect();
            if let Some(last) = times.iter().flatten().max() {
                let known = ages.last.entry(level).or_insert(*last);
                *known = (*known).max(*last);
            }
            if !bad && times.iter().all(Option::is_some) {
                let newest = ages.newest.entry(level).or_insert(backup.backup);
                *newest = (*newest).max(backup.backup);
            }
        }
    }
    ages
}

/// When each task last did a verification of the same kind as `work`.
pub fn last_by(backups: &[VerifiableBackup], work: &Verification) -> BTreeMap<TaskId, Utc> {
    let restores = matches!(work, Verification::Restore { .. });
    let all = backups.iter().flat_map(|backup| &backup.verifications);
    let mut last = BTreeMap::new();
    for verification in all.filter(|record| (record.level == VerificationLevel::L2) == restores) {
        let known = last
            .entry(verification.task.clone())
            .or_insert(verification.at);
        *known = (*known).max(verification.at);
    }
    last
}
