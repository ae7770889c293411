//! Chooses the backup that a restore uses.
//!
//! The newest, unless something speaks against it; everything that was passed over is named. A
//! backup with fewer collections than any earlier one had, whose end is on no record, may be what a
//! disaster left. Comparing with its predecessor only would not do: the second backup after a
//! disaster lacks nothing that the first had.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupContents, BackupState, KnownBackup, newest_of_all};
use crate::names::CollectionName;
use crate::records::RestoreProgress;
use crate::records::backup::ids::BackupId;

/// What is to be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WantedCollections {
    /// All that a backup has.
    All,
    /// These.
    These(BTreeSet<CollectionName>),
}

/// What was chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChosenBackup {
    /// The backup.
    pub backup: Option<BackupId>,
    /// A newer one has failed: this one is read and hashed before anything of it is used.
    pub verify_first: bool,
    /// The newer ones, the newest first, each with what speaks against it.
    pub skipped: Vec<(BackupId, SkipReason)>,
}

/// What speaks against a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// It is being deleted.
    Tombstoned,
    /// It is not ours; for people.
    Foreign(String),
    /// It cannot be read; for people.
    Unread(String),
    /// It has no manifest.
    Unfinished,
    /// It is of one collection, and all are wanted.
    OfOne,
    /// It does not have these.
    Lacks(BTreeSet<CollectionName>),
    /// These are not complete in it.
    NotWhole(BTreeSet<CollectionName>),
    /// These were found to be bad.
    Failed(BTreeSet<CollectionName>),
    /// A restore from it has failed twice.
    GivenUp,
    /// Earlier backups have these, and nobody saw them end.
    Fewer(BTreeSet<CollectionName>),
    /// A newer Qdrant made it, and the one that is here has not restored these for a test.
    Newer(String, BTreeSet<CollectionName>),
}

impl SkipReason {
    /// An older backup may be restored instead without asking anybody: this one is no backup of
    /// everything, or was found to be bad. Of all else a person has to say that it is to be lost:
    /// what cannot be read or believed now, and what would take every other collection back in time
    /// for the sake of one.
    pub fn is_settled(&self) -> bool {
        match self {
            Self::Tombstoned | Self::Unfinished | Self::OfOne | Self::Failed(_) | Self::GivenUp => {
                true
            }
            Self::Foreign(_)
            | Self::Unread(_)
            | Self::Lacks(_)
            | Self::NotWhole(_)
            | Self::Fewer(_)
            | Self::Newer(..) => false,
        }
    }
}

/// The newest backup from which all that is wanted can be restored.
pub fn choose_backup_to_restore(
    backups: &[KnownBackup],
    wanted: &WantedCollections,
    given_up: &BTreeSet<BackupId>,
) -> ChosenBackup {
    let mut newest_first: Vec<_> = backups.iter().collect();
    newest_first.sort_unstable_by_key(|backup| core::cmp::Reverse(backup.id));
    let mut choice = ChosenBackup::default();
    for backup in newest_first {
        match usable(backups, backup, wanted, given_up) {
            Ok(()) => {
                choice.backup = Some(backup.id);
                break;
            }
            Err(why) => {
                choice.verify_first |= matches!(why, SkipReason::Failed(_) | SkipReason::GivenUp);
                choice.skipped.push((backup.id, why));
            }
        }
    }
    choice
}

/// What comes back after a total loss: the newest backup, and each collection that is incomplete or bad in it from
/// the newest one in which it is good. One that is good in none holds up no other.
/// Where that leaves a doubt, the newest is skipped for a person to decide.
pub fn choose_after_total_loss(
    backups: &[KnownBackup],
    record: &RestoreProgress,
) -> (ChosenBackup, BTreeMap<CollectionName, BackupId>) {
    let mut backups = backups.to_vec();
    for backup in &mut backups {
        if let BackupState::Made(contents) = &mut backup.state {
            for (name, there) in &mut contents.collections {
                there.failed |= record.bad.contains(&(backup.id, name.clone()));
            }
        }
    }
    let contents = |id| backups.iter().find(|it| it.id == id)?.contents();
    let mut choice = choose_backup_to_restore(&backups, &WantedCollections::All, &record.given_up);
    // Reading it first would give all of it up for one collection, and each chunk is compared when it is read.
    choice.verify_first &= !choice
        .backup
        .and_then(contents)
        .is_some_and(|it| it.repository);
    for (id, why) in &mut choice.skipped {
        // Its other collections are not taken back in time for these.
        if let SkipReason::Failed(bad) = why
            && contents(*id).is_some_and(|it| it.collections.len() > bad.len())
        {
            *why = SkipReason::NotWhole(bad.clone());
        }
    }
    let unsettled = choice.skipped.iter().find(|(_, why)| !why.is_settled());
    if let Some(&(newest, SkipReason::NotWhole(_))) = unsettled
        && let Some(older) = older_sources(&backups, newest, &record.given_up)
    {
        choice.skipped.retain(|(id, _)| *id > newest);
        (choice.backup, choice.verify_first) = (Some(newest), false);
        return (choice, older);
    }
    (choice, BTreeMap::new())
}

/// Where the collections come from that `newest` cannot give; `None`: that is not certain of all.
fn older_sources(
    backups: &[KnownBackup],
    newest: BackupId,
    given_up: &BTreeSet<BackupId>,
) -> Option<BTreeMap<CollectionName, BackupId>> {
    let contents = backups.iter().find(|it| it.id == newest)?.contents()?;
    if !restorable_missing(backups, newest, contents).is_empty() {
        return None;
    }
    let mut candidates = backups.to_vec();
    candidates.retain(|it| it.id <= newest && it.contents().is_none_or(|there| there.all));
    let mut older = BTreeMap::new();
    let restorable: Vec<_> = contents
        .collections
        .keys()
        .filter(|name| may_be_good_somewhere(backups, name))
        .collect();
    restorable.first()?;
    for name in restorable {
        let wanted = WantedCollections::These([name.clone()].into());
        let own = choose_backup_to_restore(&candidates, &wanted, given_up);
        // Before a backup that lacks it the name was another collection's.
        let passed = |why: &SkipReason| why.is_settled() || matches!(why, SkipReason::NotWhole(_));
        let from = own
            .backup
            .filter(|_| own.skipped.iter().all(|(_, why)| passed(why)))?;
        if from != newest {
            older.insert(name.clone(), from);
        }
    }
    Some(older)
}

fn may_be_good_somewhere(backups: &[KnownBackup], name: &CollectionName) -> bool {
    backups.iter().any(|backup| match &backup.state {
        BackupState::Made(contents) => contents
            .collections
            .get(name)
            .is_some_and(|there| there.is_good()),
        BackupState::Unread(_) | BackupState::Foreign(_) => true,
        BackupState::Unfinished { .. } | BackupState::Bare => false,
    })
}

fn usable(
    backups: &[KnownBackup],
    backup: &KnownBackup,
    wanted: &WantedCollections,
    given_up: &BTreeSet<BackupId>,
) -> Result<(), SkipReason> {
    if backup.tombstoned {
        return Err(SkipReason::Tombstoned);
    }
    let contents = match &backup.state {
        BackupState::Made(contents) => contents,
        BackupState::Unfinished { .. } | BackupState::Bare => return Err(SkipReason::Unfinished),
        BackupState::Foreign(why) => return Err(SkipReason::Foreign(why.clone())),
        BackupState::Unread(why) => return Err(SkipReason::Unread(why.clone())),
    };
    if given_up.contains(&backup.id) {
        return Err(SkipReason::GivenUp);
    }
    let names = match wanted {
        WantedCollections::These(names) => names.clone(),
        WantedCollections::All if !contents.all => return Err(SkipReason::OfOne),
        WantedCollections::All => contents.collections.keys().cloned().collect(),
    };
    let which = |wrong: &dyn Fn(&CollectionName) -> bool| {
        let found: BTreeSet<_> = names.iter().filter(|name| wrong(name)).cloned().collect();
        (!found.is_empty()).then_some(found)
    };
    let there = |name: &CollectionName| contents.collections.get(name);
    if let Some(names) = which(&|name| there(name).is_none()) {
        return Err(SkipReason::Lacks(names));
    }
    if let Some(names) = which(&|name| there(name).is_some_and(|there| !there.complete)) {
        return Err(SkipReason::NotWhole(names));
    }
    if let Some(names) = which(&|name| there(name).is_some_and(|there| there.failed)) {
        return Err(SkipReason::Failed(names));
    }
    if *wanted == WantedCollections::All {
        let fewer = restorable_missing(backups, backup.id, contents);
        if !fewer.is_empty() {
            return Err(SkipReason::Fewer(fewer));
        }
    }
    may_open(contents, &names)
}

/// May the Qdrant that is here restore these collections of a backup? One that a newer Qdrant made
/// only when it has done so for a test.
///
/// # Errors
/// [`SkipReason::Newer`].
pub fn may_open(
    contents: &BackupContents,
    names: &BTreeSet<CollectionName>,
) -> Result<(), SkipReason> {
    let Some(made_by) = &contents.newer else {
        return Ok(());
    };
    let untested = |name: &&CollectionName| {
        let there = contents.collections.get(*name);
        !there.is_some_and(|there| there.restored)
    };
    let untested: BTreeSet<_> = names.iter().filter(untested).cloned().collect();
    match untested.is_empty() {
        true => Ok(()),
        false => Err(SkipReason::Newer(made_by.clone(), untested)),
    }
}

/// What earlier backups have, the newest of all collections lacks, and nobody saw end: a person
/// must restore it or accept its loss, for until then no newer backup is chosen by itself.
pub fn unexplained_losses(backups: &[KnownBackup]) -> BTreeSet<CollectionName> {
    let newest = newest_of_all(backups);
    newest.map_or_else(BTreeSet::new, |(id, contents)| {
        unexplained_missing(backups, id, contents)
    })
}

/// Those of [`unexplained_missing`] that are worth waiting for a person.
fn restorable_missing(
    backups: &[KnownBackup],
    id: BackupId,
    contents: &BackupContents,
) -> BTreeSet<CollectionName> {
    let mut missing = unexplained_missing(backups, id, contents);
    missing.retain(|name| may_be_good_somewhere(backups, name));
    missing
}

/// What earlier backups have, this one lacks, and nobody saw end.
fn unexplained_missing(
    backups: &[KnownBackup],
    id: BackupId,
    contents: &BackupContents,
) -> BTreeSet<CollectionName> {
    let earlier = backups.iter().filter(|backup| backup.id < id);
    let earlier = earlier
        .filter_map(KnownBackup::contents)
        .filter(|there| there.all);
    let had = earlier.flat_map(|there| there.collections.keys());
    had.filter(|name| !contents.collections.contains_key(*name))
        .filter(|name| !contents.deleted.contains_key(*name))
        .cloned()
        .collect()
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: &BTreeSet<CollectionName>| {
            let names: Vec<_> = names.iter().map(|name| name.0.as_str()).collect();
            names.join(", ")
        };
        match self {
            Self::Tombstoned => f.write_str("it is being deleted"),
            Self::Foreign(why) => write!(f, "it is not ours: {why}"),
            Self::Unread(why) => write!(f, "it cannot be read: {why}"),
            Self::Unfinished => f.write_str("it is not finished"),
            Self::OfOne => f.write_str("it is of one collection"),
            Self::Lacks(names) => write!(f, "it does not have {}", list(names)),
            Self::NotWhole(names) => write!(f, "not complete in it: {}", list(names)),
            Self::Failed(names) => write!(f, "found to be bad in it: {}", list(names)),
            Self::GivenUp => f.write_str("a restore from it failed twice"),
            Self::Fewer(names) => write!(
                f,
                "earlier backups have {}, and nobody saw them end: restore it by name, or accept the loss",
                list(names)
            ),
            Self::Newer(made_by, names) => write!(
                f,
                "Qdrant {made_by} made it, which is newer than the one here or cannot be compared with it, and \
                 this one has not restored {} for a test yet: `entrypoint restore --backup` with --newer-qdrant takes \
                 it all the same",
                list(names)
            ),
        }
    }
}
