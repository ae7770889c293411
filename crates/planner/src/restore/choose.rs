//! Chooses the backup that a restore uses.
//!
//! It picks the newest usable backup and reports every newer one that it skips. A backup that is missing a collection
//! of any earlier backup, with no recorded deletion, may have been taken after a disaster. Comparing only with the
//! previous backup would not detect that: the second backup after a disaster has everything that the first had.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupContents, BackupState, CatalogedBackup, unexplained_missing};
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::records::{BackupKind, RestoreProgress};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredCollections {
    /// All collections in the backup.
    All,
    Named(BTreeSet<CollectionName>),
}

/// The result of choosing a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChosenBackup {
    /// The backup to restore; `None` if no backup is usable.
    pub backup: Option<BackupId>,
    /// Whether the chosen backup is read and hashed before it is used, because a newer one is corrupt.
    pub verify_before_restore: bool,
    /// The newer backups that were skipped, newest first.
    pub skipped_newer_backups: Vec<(BackupId, SkipReason)>,
}

/// Why a backup is not chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The backup is being deleted.
    Tombstoned,
    /// The backup is invalid or belongs to another cluster.
    ForeignOrInvalid(String),
    /// The backup's records are unreadable.
    Unreadable(String),
    /// The backup has no manifest.
    Unfinished,
    /// The backup covers a single collection, but all are wanted.
    SingleCollectionOnly,
    /// These collections are missing from the backup.
    MissingCollection(BTreeSet<CollectionName>),
    IncompleteCollections(BTreeSet<CollectionName>),
    CorruptCollections(BTreeSet<CollectionName>),
    /// A restore from the backup has failed twice.
    RestoreFailedRepeatedly,
    /// Earlier backups have these collections, and no deletion was recorded.
    MissingWithoutDeletionRecord(BTreeSet<CollectionName>),
    /// A newer Qdrant version created the backup, and the running version has not test-restored these collections.
    NewerQdrant(String, BTreeSet<CollectionName>),
}

impl SkipReason {
    /// Whether the restore may fall back to an older backup automatically. It may if the skipped backup is corrupt or
    /// is not a full backup. Otherwise an operator must accept the loss: the backup may be only temporarily unreadable,
    /// or falling back would roll back every collection for the sake of one.
    pub fn allows_automatic_fallback(&self) -> bool {
        match self {
            Self::Tombstoned
            | Self::Unfinished
            | Self::SingleCollectionOnly
            | Self::CorruptCollections(_)
            | Self::RestoreFailedRepeatedly => true,
            Self::ForeignOrInvalid(_)
            | Self::Unreadable(_)
            | Self::MissingCollection(_)
            | Self::IncompleteCollections(_)
            | Self::MissingWithoutDeletionRecord(_)
            | Self::NewerQdrant(..) => false,
        }
    }
}

/// Chooses the newest backup from which all wanted collections can be restored.
pub fn choose_backup_to_restore(
    backups: &[CatalogedBackup],
    desired: &DesiredCollections,
    given_up: &BTreeSet<BackupId>,
) -> ChosenBackup {
    choose_among(backups, backups.iter().collect(), desired, given_up)
}

fn choose_among(
    backups: &[CatalogedBackup],
    mut newest_first: Vec<&CatalogedBackup>,
    desired: &DesiredCollections,
    given_up: &BTreeSet<BackupId>,
) -> ChosenBackup {
    newest_first.sort_unstable_by_key(|backup| core::cmp::Reverse(backup.id));
    let mut choice = ChosenBackup::default();
    for backup in newest_first {
        match usable(backups, backup, desired, given_up) {
            Ok(()) => {
                choice.backup = Some(backup.id);
                break;
            }
            Err(why) => {
                choice.verify_before_restore |= matches!(
                    why,
                    SkipReason::CorruptCollections(_) | SkipReason::RestoreFailedRepeatedly
                );
                choice.skipped_newer_backups.push((backup.id, why));
            }
        }
    }
    choice
}

/// Chooses the backups for disaster recovery: the newest one, and for each collection that is incomplete or corrupt in
/// it, the newest backup in which that collection is intact. A collection that is intact in no backup does not block
/// the others. If the choice is uncertain, the newest backup is skipped and an operator must decide. A later backup of
/// a single collection comes before all of these.
pub fn choose_after_total_loss(
    backups: &[CatalogedBackup],
    record: &RestoreProgress,
) -> (ChosenBackup, BTreeMap<CollectionName, BackupId>) {
    let mut backups = backups.to_vec();
    for backup in &mut backups {
        if let BackupState::Finished(contents) = &mut backup.state {
            for (name, listed) in &mut contents.collections {
                listed.failed_verification |= record
                    .corrupt_collections
                    .contains(&(backup.id, name.clone()));
            }
        }
    }
    let contents = |id| backups.iter().find(|it| it.id == id)?.contents();
    let mut choice = choose_backup_to_restore(
        &backups,
        &DesiredCollections::All,
        &record.abandoned_backups,
    );
    // Skip the upfront verification for a backup in the restic repository: one corrupt collection would disqualify the
    // whole backup, and each chunk is checked when it is read anyway.
    choice.verify_before_restore &= !choice
        .backup
        .and_then(contents)
        .is_some_and(|it| it.is_in_restic_repository);
    for (id, why) in &mut choice.skipped_newer_backups {
        // Do not roll back the other collections because of the corrupt ones.
        if let SkipReason::CorruptCollections(bad) = why
            && contents(*id).is_some_and(|it| it.collections.len() > bad.len())
        {
            *why = SkipReason::IncompleteCollections(bad.clone());
        }
    }
    let unsettled = choice
        .skipped_newer_backups
        .iter()
        .find(|(_, why)| !why.allows_automatic_fallback());
    let mut sources = BTreeMap::new();
    if let Some(&(newest, SkipReason::IncompleteCollections(_))) = unsettled
        && let Some(older) = older_sources(&backups, newest, &record.abandoned_backups)
    {
        choice.skipped_newer_backups.retain(|(id, _)| *id > newest);
        (choice.backup, choice.verify_before_restore) = (Some(newest), false);
        sources = older;
    }
    if let Some(chosen) = choice.backup {
        sources.extend(later_sources(&backups, chosen, &record.abandoned_backups));
    }
    (choice, sources)
}

/// The newest manual or undo backup of each single collection since `chosen`. There is none after a fold of the write log.
fn later_sources(
    backups: &[CatalogedBackup],
    chosen: BackupId,
    given_up: &BTreeSet<BackupId>,
) -> BTreeMap<CollectionName, BackupId> {
    let mut sources = BTreeMap::new();
    for backup in backups.iter().filter(|it| it.id > chosen) {
        let was_served = |it: &&BackupContents| match it.kind {
            BackupKind::Ordinary | BackupKind::Undo | BackupKind::AheadOfUndo => {
                !it.covers_all_collections
            }
            BackupKind::Upload | BackupKind::RecoveryFold | BackupKind::RestoreFold => false,
        };
        let contents = backup.contents().filter(was_served);
        for name in contents.into_iter().flat_map(|it| it.collections.keys()) {
            let desired = DesiredCollections::Named([name.clone()].into());
            if usable(backups, backup, &desired, given_up).is_ok() {
                let newest = sources.entry(name.clone()).or_insert(backup.id);
                *newest = backup.id.max(*newest);
            }
        }
    }
    sources
}

/// Whether a disaster recovery may serve an empty cluster, if the write log has no collection either. An upload is not
/// the cluster's data, and whatever cannot be read may be.
pub fn has_nothing_to_recover(backups: &[CatalogedBackup], record: &RestoreProgress) -> bool {
    let is_no_source = |backup: &CatalogedBackup| match &backup.state {
        BackupState::Finished(contents) => contents.kind == BackupKind::Upload,
        BackupState::Unfinished { .. } | BackupState::EmptyDirectory => true,
        BackupState::ForeignOrInvalid(_) | BackupState::Unreadable(_) => false,
    };
    let has_begun = !record.collections.is_empty() || !record.abandoned_backups.is_empty();
    !has_begun && backups.iter().all(is_no_source)
}

/// The older backup to use for each collection that `newest` cannot provide, or `None` if any choice is uncertain.
fn older_sources(
    backups: &[CatalogedBackup],
    newest: BackupId,
    given_up: &BTreeSet<BackupId>,
) -> Option<BTreeMap<CollectionName, BackupId>> {
    let contents = backups.iter().find(|it| it.id == newest)?.contents()?;
    if !restorable_missing(backups, newest, contents).is_empty() {
        return None;
    }
    let mut older = BTreeMap::new();
    let restorable: Vec<_> = contents
        .collections
        .keys()
        .filter(|name| may_be_good_somewhere(backups, name))
        .collect();
    let mut has_any = false;
    for name in restorable {
        // A backup of this collection alone counts too, because an undo backup is one. An upload may never have served.
        let is_candidate = |it: &&CatalogedBackup| {
            let is_about_it = |listed: &BackupContents| {
                let has_it = listed.collections.contains_key(name);
                listed.covers_all_collections || (has_it && listed.kind != BackupKind::Upload)
            };
            it.id <= newest && it.contents().is_none_or(is_about_it)
        };
        let candidates = backups.iter().filter(is_candidate).collect();
        let desired = DesiredCollections::Named([name.clone()].into());
        let own = choose_among(backups, candidates, &desired, given_up);
        // Stop at a backup without the collection: in older backups, the name may refer to a different collection.
        let passed = |why: &SkipReason| {
            why.allows_automatic_fallback() || matches!(why, SkipReason::IncompleteCollections(_))
        };
        let obstacle = own
            .skipped_newer_backups
            .iter()
            .find(|(_, why)| !passed(why));
        match (obstacle, own.backup) {
            (None, Some(from)) => {
                has_any = true;
                older.extend((from != newest).then(|| (name.clone(), from)));
            }
            // It is left out, with an alarm that names the backup which has a collection of this name.
            (None, None) | (Some((_, SkipReason::MissingCollection(_))), _) => {}
            (Some(_), _) => return None,
        }
    }
    has_any.then_some(older)
}

fn may_be_good_somewhere(backups: &[CatalogedBackup], name: &CollectionName) -> bool {
    backups.iter().any(|backup| match &backup.state {
        BackupState::Finished(contents) => contents
            .collections
            .get(name)
            .is_some_and(|listed| listed.is_restorable()),
        BackupState::Unreadable(_) | BackupState::ForeignOrInvalid(_) => true,
        BackupState::Unfinished { .. } | BackupState::EmptyDirectory => false,
    })
}

fn usable(
    backups: &[CatalogedBackup],
    backup: &CatalogedBackup,
    desired: &DesiredCollections,
    given_up: &BTreeSet<BackupId>,
) -> Result<(), SkipReason> {
    if backup.tombstoned {
        return Err(SkipReason::Tombstoned);
    }
    let contents = match &backup.state {
        BackupState::Finished(contents) => contents,
        BackupState::Unfinished { .. } | BackupState::EmptyDirectory => {
            return Err(SkipReason::Unfinished);
        }
        BackupState::ForeignOrInvalid(why) => {
            return Err(SkipReason::ForeignOrInvalid(why.clone()));
        }
        BackupState::Unreadable(why) => return Err(SkipReason::Unreadable(why.clone())),
    };
    if given_up.contains(&backup.id) {
        return Err(SkipReason::RestoreFailedRepeatedly);
    }
    let names = match desired {
        DesiredCollections::Named(names) => names.clone(),
        DesiredCollections::All if !contents.covers_all_collections => {
            return Err(SkipReason::SingleCollectionOnly);
        }
        DesiredCollections::All => contents.collections.keys().cloned().collect(),
    };
    let which = |matches: &dyn Fn(&CollectionName) -> bool| {
        let found: BTreeSet<_> = names.iter().filter(|name| matches(name)).cloned().collect();
        (!found.is_empty()).then_some(found)
    };
    let entry = |name: &CollectionName| contents.collections.get(name);
    if let Some(names) = which(&|name| entry(name).is_none()) {
        return Err(SkipReason::MissingCollection(names));
    }
    if let Some(names) = which(&|name| entry(name).is_some_and(|entry| !entry.has_all_shards)) {
        return Err(SkipReason::IncompleteCollections(names));
    }
    if let Some(names) = which(&|name| entry(name).is_some_and(|entry| entry.failed_verification)) {
        return Err(SkipReason::CorruptCollections(names));
    }
    if *desired == DesiredCollections::All {
        let fewer = restorable_missing(backups, backup.id, contents);
        if !fewer.is_empty() {
            return Err(SkipReason::MissingWithoutDeletionRecord(fewer));
        }
    }
    check_qdrant_can_restore(contents, &names)
}

/// Checks that the running Qdrant may restore these collections. A backup from a newer Qdrant version needs a
/// successful test restore first.
///
/// # Errors
/// [`SkipReason::NewerQdrant`].
pub fn check_qdrant_can_restore(
    contents: &BackupContents,
    names: &BTreeSet<CollectionName>,
) -> Result<(), SkipReason> {
    let Some(made_by) = &contents.newer_qdrant_version else {
        return Ok(());
    };
    let untested = |name: &&CollectionName| {
        let listed = contents.collections.get(*name);
        !listed.is_some_and(|listed| listed.passed_test_restore)
    };
    let untested: BTreeSet<_> = names.iter().filter(untested).cloned().collect();
    match untested.is_empty() {
        true => Ok(()),
        false => Err(SkipReason::NewerQdrant(made_by.clone(), untested)),
    }
}

/// The collections from [`unexplained_missing`] that may still be restorable. Only these justify waiting for an
/// operator.
fn restorable_missing(
    backups: &[CatalogedBackup],
    id: BackupId,
    contents: &BackupContents,
) -> BTreeSet<CollectionName> {
    let mut missing = unexplained_missing(backups, id, contents);
    missing.retain(|name| may_be_good_somewhere(backups, name));
    missing
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: &BTreeSet<CollectionName>| {
            let names: Vec<_> = names.iter().map(|name| name.0.as_str()).collect();
            names.join(", ")
        };
        match self {
            Self::Tombstoned => f.write_str("it is being deleted"),
            Self::ForeignOrInvalid(why) => {
                write!(f, "it is not a valid backup of this cluster: {why}")
            }
            Self::Unreadable(why) => write!(f, "it cannot be read: {why}"),
            Self::Unfinished => f.write_str("it is not finished"),
            Self::SingleCollectionOnly => f.write_str("it covers only one collection"),
            Self::MissingCollection(names) => write!(f, "it does not contain {}", list(names)),
            Self::IncompleteCollections(names) => {
                write!(f, "it has incomplete collections: {}", list(names))
            }
            Self::CorruptCollections(names) => {
                write!(f, "it has corrupt collections: {}", list(names))
            }
            Self::RestoreFailedRepeatedly => f.write_str("a restore from it failed twice"),
            Self::MissingWithoutDeletionRecord(names) => write!(
                f,
                "it is missing {}, which earlier backups contain, and no deletion was recorded: restore a specific \
                 backup with --backup",
                list(names)
            ),
            Self::NewerQdrant(made_by, names) => write!(
                f,
                "it was created by Qdrant {made_by}, which is newer than or not comparable with the running version, \
                 and {} has not passed a test restore on this version: run `entrypoint restore --backup` with \
                 --newer-qdrant to restore it anyway",
                list(names)
            ),
        }
    }
}
