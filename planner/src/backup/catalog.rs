//! What is known of each backup in the store. Retention and restores decide by it.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::backup::schedule::ScheduledBackups;
use crate::backup::verify::findings::Findings;
use crate::ids::GenerationId;
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{
    BackupManifest, BackupOrigin, BackupPlan, BackupScope, CollectionEntry, REPOSITORY_FORMAT,
    VerificationLevel, VerificationRecord,
};
use crate::release::is_older;

/// A folder of `sets/` that is named like a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownBackup {
    /// Its name.
    pub id: BackupId,
    /// How it is.
    pub state: BackupState,
    /// It has a pin.
    pub pinned: bool,
    /// It has a tombstone of ours.
    pub tombstoned: bool,
    /// A restore is reading it.
    pub restoring: bool,
}

/// How a backup is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupState {
    /// It has a manifest.
    Made(BackupContents),
    /// It has a plan of ours, or what is left of a deletion, and no manifest.
    Unfinished {
        /// It is being made.
        under_way: bool,
        /// For how long it has been seen like this, by the observer's own clock.
        age: Duration,
    },
    /// A folder in which there is nothing.
    Bare,
    /// It is not ours: of another cluster, without a plan, or its manifest is refused. For people.
    Foreign(String),
    /// It could not be read now; for people.
    Unread(String),
}

/// What a backup with a manifest holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupContents {
    /// Why it was made.
    pub origin: BackupOrigin,
    /// It is of all collections that there were.
    pub all: bool,
    /// The generation that it is of.
    pub generation: GenerationId,
    /// The Qdrant that made it, unless the one that would restore it is known to be as new.
    pub newer: Option<String>,
    /// Every collection that it lists.
    pub collections: BTreeMap<CollectionName, BackedUpCollection>,
    /// Collections of earlier backups whose end was seen, by the first backup after it.
    pub deleted: BTreeMap<CollectionName, BackupId>,
    /// The bytes of all its files.
    pub bytes: u64,
    /// They are in the backup repository.
    pub repository: bool,
    /// From its beginning to its end, in seconds.
    pub seconds: u64,
}

/// How a collection stands in a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackedUpCollection {
    /// Every shard is there.
    pub complete: bool,
    /// Something was found to be wrong with one of its files.
    pub failed: bool,
    /// The highest level at which each of its files was found to be good, by any version of Qdrant.
    pub verified: Option<VerificationLevel>,
    /// The Qdrant that would restore it has restored each of its files for a test, and found it good.
    pub restored: bool,
}

impl BackedUpCollection {
    /// It can be restored, as far as is known.
    pub fn is_good(&self) -> bool {
        self.complete && !self.failed
    }
}

impl BackupContents {
    /// What a manifest says, and what was found about its files. `running` is the version of Qdrant
    /// that a restore would use.
    pub fn of(
        manifest: &BackupManifest,
        verifications: &[VerificationRecord],
        running: &str,
    ) -> Self {
        let verifications: Vec<_> = verifications
            .iter()
            .filter(|p| p.backup == manifest.backup)
            .collect();
        let repository = manifest.format == REPOSITORY_FORMAT;
        let standing = |entry: &CollectionEntry| BackedUpCollection {
            complete: entry.complete,
            failed: entry.files.iter().any(|file| {
                Findings::of(verifications.iter().copied(), entry.index, file.shard)
                    .is_failed(repository, running)
            }),
            verified: verified(entry, &verifications),
            restored: restored(entry, &verifications, running),
        };
        let made_by = &manifest.source.qdrant;
        let entries = manifest.collections.iter();
        Self {
            origin: manifest.origin,
            all: manifest.scope == BackupScope::All,
            generation: manifest.source.generation.clone(),
            newer: match is_older(Some(running), Some(made_by)) {
                Some(false) => None,
                Some(true) | None => Some(made_by.clone()),
            },
            collections: entries
                .clone()
                .map(|e| (e.name.clone(), standing(e)))
                .collect(),
            deleted: manifest.deleted.clone(),
            bytes: entries.flat_map(|e| &e.files).map(|f| f.bytes).sum(),
            repository,
            seconds: manifest
                .ended
                .unix()
                .saturating_sub(manifest.started.unix()),
        }
    }

    /// Some collection of it can be restored, as far as is known.
    pub fn has_complete(&self) -> bool {
        self.collections.values().any(|there| there.complete)
    }

    /// Every collection of it can be restored, as far as is known.
    pub fn is_complete(&self) -> bool {
        self.all && self.collections.values().all(BackedUpCollection::is_good)
    }

    /// The level at which all of it was found to be good.
    pub fn verified(&self) -> Option<VerificationLevel> {
        let least = self
            .collections
            .values()
            .map(|there| there.verified)
            .min()?;
        least.filter(|_| self.is_complete())
    }

    /// It was made by the clock or by a stop, and so it is for retention to keep or delete.
    pub(crate) fn is_automatic(&self) -> bool {
        self.origin != BackupOrigin::Hand
    }
}

fn verified(
    entry: &CollectionEntry,
    verifications: &[&VerificationRecord],
) -> Option<VerificationLevel> {
    let levels = VerificationLevel::ALL.into_iter().rev();
    let mut passed = levels.filter(|level| {
        entry.files.iter().all(|file| {
            verifications
                .iter()
                .filter(|p| p.level >= *level)
                .any(|verification| {
                    let mut checked = verification.checked.iter();
                    checked.any(|c| {
                        c.index == entry.index && c.shard == file.shard && c.wrong.is_none()
                    })
                })
        })
    });
    // Of a collection without files there is nothing that a verification could name.
    passed.next().filter(|_| entry.complete)
}

fn restored(entry: &CollectionEntry, verifications: &[&VerificationRecord], running: &str) -> bool {
    let tests = || {
        let tests = verifications.iter();
        tests.filter(|verification| {
            verification.level == VerificationLevel::L2 && verification.qdrant == running
        })
    };
    entry.files.iter().all(|file| {
        let mut checked = tests().flat_map(|verification| &verification.checked);
        checked.any(|c| c.index == entry.index && c.shard == file.shard && c.wrong.is_none())
    })
}

impl KnownBackup {
    /// What it holds, when that counts: it has a manifest of ours and no tombstone.
    pub fn contents(&self) -> Option<&BackupContents> {
        match &self.state {
            BackupState::Made(contents) if !self.tombstoned => Some(contents),
            _ => None,
        }
    }
}

/// The newest backup with a manifest of all collections.
pub(super) fn newest_of_all(backups: &[KnownBackup]) -> Option<(BackupId, &BackupContents)> {
    let made = backups
        .iter()
        .filter_map(|backup| Some((backup.id, backup.contents()?)));
    made.filter(|(_, contents)| contents.all)
        .max_by_key(|(id, _)| *id)
}

/// The plans that the clock goes by, each with whether the backup has a tombstone: the newest that
/// has none, and those that have one.
pub fn scheduled_backups<'a>(
    plans: impl IntoIterator<Item = (&'a BackupPlan, bool)>,
) -> ScheduledBackups {
    let mut taken = ScheduledBackups::default();
    for (plan, tombstoned) in plans {
        if plan.origin == BackupOrigin::Hand {
            continue;
        }
        match tombstoned {
            true => drop(taken.given_up.insert(plan.backup)),
            false => taken.newest = taken.newest.max(Some(plan.backup)),
        }
    }
    taken
}
