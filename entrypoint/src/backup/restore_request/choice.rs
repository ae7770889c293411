//! Works out what a requested restore will do: which backup, which collections, and what is in the
//! way.

use std::collections::{BTreeMap, BTreeSet};

use planner::backup::catalog::{BackupContents, BackupState, KnownBackup};
use planner::backup::restore::choose::{
    SkipReason, WantedCollections, choose_backup_to_restore, may_open,
};
use planner::names::CollectionName;
use planner::records::backup::BackupManifest;
use planner::records::backup::ids::BackupId;
use planner::records::{JobCollection, JobCollectionState, NameChange};
use qdrant_api::{Alias, CollectionIdentity};

use super::{Ask, NotTaken, in_the_way};

/// A backup that is named counts when it is ours, nobody deletes it, and the Qdrant that is here
/// can open what is wanted of it.
pub(super) fn counts(
    seen: &[KnownBackup],
    backup: BackupId,
    ask: &Ask,
) -> Result<BackupId, NotTaken> {
    let not = |why: String| Err(NotTaken::InTheWay(format!("backup {backup}: {why}")));
    match seen.iter().find(|seen| seen.id == backup) {
        None => Err(NotTaken::NotFound(format!("there is no backup {backup}"))),
        Some(seen) if seen.tombstoned => not("it is being deleted".to_owned()),
        Some(seen) => match &seen.state {
            BackupState::Made(contents) => opens(backup, contents, ask).map(|()| backup),
            BackupState::Bare | BackupState::Unfinished { .. } => {
                not("it is not finished".to_owned())
            }
            BackupState::Foreign(why) => not(why.clone()),
            BackupState::Unread(why) => Err(NotTaken::Unread(format!("backup {backup}: {why}"))),
        },
    }
}

/// The Qdrant that is here can open what is wanted of this backup, as far as it is complete.
pub(super) fn opens(
    backup: BackupId,
    contents: &BackupContents,
    ask: &Ask,
) -> Result<(), NotTaken> {
    let complete = contents
        .collections
        .iter()
        .filter(|(_, there)| there.complete);
    let wanted = complete.map(|(name, _)| name.clone());
    let wanted = wanted.filter(|name| ask.collection.as_ref().is_none_or(|one| one == name));
    let may = may_open(contents, &wanted.collect());
    may.map_err(|why| NotTaken::InTheWay(format!("backup {backup}: {why}")))
}

/// The newest backup that has what is asked for.
pub(super) fn newest(seen: &[KnownBackup], ask: &Ask) -> Result<BackupId, NotTaken> {
    let wanted = match &ask.collection {
        Some(name) => WantedCollections::These(BTreeSet::from([name.clone()])),
        None => WantedCollections::All,
    };
    let choice = choose_backup_to_restore(seen, &wanted, &BTreeSet::new());
    if let Some(backup) = choice.backup {
        let untested = |(_, why): &&(BackupId, SkipReason)| matches!(why, SkipReason::Newer(..));
        if let Some((newer, why)) = choice.skipped.iter().find(untested) {
            return in_the_way(format!(
                "backup {newer} is newer than {backup}, which could be restored: {why}; or name {backup} with --backup"
            ));
        }
        let unsettled = choice.skipped.iter().find(|(_, why)| !why.is_settled());
        return match (unsettled, &ask.collection) {
            // One collection by itself comes from the newest backup that has it.
            (None, _) | (_, Some(_)) => Ok(backup),
            (Some((newer, why)), None) => in_the_way(format!(
                "backup {newer} is newer than {backup} and not restored: {why}; name the backup with --backup"
            )),
        };
    }
    let why = match choice.skipped.first() {
        Some((backup, why)) => format!("no backup can be restored; the newest is {backup}: {why}"),
        None => "there is no backup".to_owned(),
    };
    Err(NotTaken::NotFound(why))
}

/// What is served now.
pub(super) struct ExistingCollections {
    pub(super) identities: BTreeMap<String, CollectionIdentity>,
    pub(super) aliases: Vec<Alias>,
}

impl ExistingCollections {
    fn collection(&self, name: &CollectionName) -> Option<&CollectionIdentity> {
        self.identities.get(&name.0)
    }

    fn is_taken(&self, name: &CollectionName) -> bool {
        let is_alias = |alias: &Alias| alias.alias_name == name.0;
        self.collection(name).is_some() || self.aliases.iter().any(is_alias)
    }
}

/// What is made, by the name that it gets.
pub(super) fn pieces(
    ask: &Ask,
    manifest: &BackupManifest,
    there: &ExistingCollections,
) -> Result<BTreeMap<CollectionName, JobCollection>, NotTaken> {
    let backup = manifest.backup;
    let of_set = manifest.collections.iter();
    let wanted: Vec<_> = of_set
        .filter(|entry| {
            ask.collection
                .as_ref()
                .is_none_or(|name| *name == entry.name)
        })
        .collect();
    if wanted.is_empty() {
        let what = ask.collection.as_ref().map_or_else(
            || "no collection".to_owned(),
            |name| format!("no collection {name}"),
        );
        return Err(NotTaken::NotFound(format!(
            "there is {what} in backup {backup}"
        )));
    }
    let mut pieces = BTreeMap::new();
    for entry in wanted {
        let from = &entry.name;
        if !entry.complete || entry.description.is_none() {
            return in_the_way(format!(
                "{from} is not complete in backup {backup}: ask for it by itself from another backup, with --collection and --backup"
            ));
        }
        let old = there.collection(from);
        // Nobody uses this name, so nobody writes to what is half there.
        let beside = CollectionName(format!("{from}-{backup}"));
        let (name, then) = match (&ask.new_name, ask.replace, old) {
            (Some(name), false, _) => (name.clone(), NameChange::Nothing),
            (None, _, None) if !there.is_taken(from) => (beside.clone(), NameChange::Name),
            (None, _, None) => {
                return in_the_way(format!(
                    "{from} is an alias now: restore it --as another name, and lead the alias there"
                ));
            }
            (None, false, Some(_)) => {
                return in_the_way(format!(
                    "there is a {from} already: restore it --as another name (with --switch its aliases follow), or --replace it"
                ));
            }
            (Some(_), true, None) => {
                return in_the_way(format!("there is no collection {from} to be replaced"));
            }
            (name, true, Some(old)) => {
                let Some(uuid) = old.uuid.clone() else {
                    return in_the_way(format!(
                        "{from} has no uuid, so it could not be told from another one: restore it --as another name"
                    ));
                };
                (name.clone().unwrap_or(beside), NameChange::Replace { uuid })
            }
        };
        let then = match ask.switch {
            true if old.is_none() => {
                return in_the_way(format!(
                    "there is no collection {from} whose aliases could be switched"
                ));
            }
            true => NameChange::Switch,
            false => then,
        };
        if there.is_taken(&name) {
            return in_the_way(format!(
                "there is a {name} already: choose another name with --as"
            ));
        }
        let piece = JobCollection {
            from: from.clone(),
            at: JobCollectionState::Waiting,
            then,
        };
        pieces.insert(name, piece);
    }
    Ok(pieces)
}
