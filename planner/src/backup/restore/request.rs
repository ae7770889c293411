//! Decides what a restore by hand will do: which backup, which collections under which names, and what is in the
//! way.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::choose::{SkipReason, WantedCollections, choose_backup_to_restore, may_open};
use crate::backup::catalog::{BackupContents, BackupState, KnownBackup};
use crate::names::CollectionName;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, CollectionEntry};
use crate::records::{JobCollection, JobCollectionState, NameChange};

/// The body of `POST /v1/restores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// Who asks.
    pub owner: String,
    /// The backup; otherwise the newest that has what is wanted.
    #[serde(rename = "set", default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// Another cluster's store to restore from: a directory, or `s3://bucket/prefix`. Earlier releases refuse a
    /// request with this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The one collection that is wanted; otherwise all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionName>,
    /// What it is to be called; otherwise as in the backup.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub new_name: Option<CollectionName>,
    /// The aliases of the collection that is there lead to the restored one in the end.
    #[serde(default)]
    pub switch: bool,
    /// Collections that are there are deleted in the end, and their names lead to the restored ones.
    #[serde(default)]
    pub replace: bool,
    /// What is missing stays lost: while everything is restored, and of earlier lives of the cluster.
    #[serde(default)]
    pub accept_loss: bool,
    /// A backup of a newer Qdrant is restored although the one that is here has not done so for a
    /// test. The first released version refuses a request that names it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub newer_qdrant: bool,
    /// Say what would be done, and do nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Why nothing comes of a request; each for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// What is asked for makes no sense.
    Bad(String),
    /// It is not there.
    NotFound(String),
    /// Something that is there is in the way.
    InTheWay(String),
    /// It cannot be said now.
    Unread(String),
}

impl Refusal {
    /// The reason.
    pub fn why(&self) -> &str {
        let (Self::Bad(why) | Self::NotFound(why) | Self::InTheWay(why) | Self::Unread(why)) = self;
        why
    }
}

fn in_the_way<T>(why: String) -> Result<T, Refusal> {
    Err(Refusal::InTheWay(why))
}

impl RestoreRequest {
    /// Whether its words agree.
    ///
    /// # Errors
    /// [`Refusal::Bad`] with the first contradiction.
    pub fn makes_sense(&self) -> Result<(), Refusal> {
        let bad = |why: &str| Err(Refusal::Bad(why.to_owned()));
        if self.new_name.is_some() && self.collection.is_none() {
            return bad("--as needs --collection: one name cannot be given to all");
        }
        if self.from.is_some() && self.collection.is_none() {
            return bad("--from needs --collection: one collection is restored at a time");
        }
        if self.switch && self.new_name.is_none() {
            return bad("--switch needs --as: aliases are led to a collection of another name");
        }
        if self.switch && self.replace {
            return bad(
                "--switch keeps the collection that is there, --replace deletes it: choose one",
            );
        }
        let more =
            self.backup.is_some() || self.collection.is_some() || self.replace || self.switch;
        if self.accept_loss && (more || self.newer_qdrant) {
            return bad("--accept-loss stands alone");
        }
        Ok(())
    }
}

/// A backup that is named counts when it is ours, nobody deletes it, and the Qdrant that is here
/// can open what is wanted of it.
///
/// # Errors
/// What speaks against it.
pub fn named_backup(
    seen: &[KnownBackup],
    backup: BackupId,
    ask: &RestoreRequest,
) -> Result<BackupId, Refusal> {
    let not = |why: String| Err(Refusal::InTheWay(format!("backup {backup}: {why}")));
    match seen.iter().find(|seen| seen.id == backup) {
        None => Err(Refusal::NotFound(format!("there is no backup {backup}"))),
        Some(seen) if seen.tombstoned => not("it is being deleted".to_owned()),
        Some(seen) => match &seen.state {
            BackupState::Made(contents) => opens(backup, contents, ask).map(|()| backup),
            BackupState::Bare | BackupState::Unfinished { .. } => {
                not("it is not finished".to_owned())
            }
            BackupState::Foreign(why) => not(why.clone()),
            BackupState::Unread(why) => Err(Refusal::Unread(format!("backup {backup}: {why}"))),
        },
    }
}

/// The Qdrant that is here can open what is wanted of this backup, as far as it is complete.
///
/// # Errors
/// What speaks against it.
pub fn opens(
    backup: BackupId,
    contents: &BackupContents,
    ask: &RestoreRequest,
) -> Result<(), Refusal> {
    let complete = contents
        .collections
        .iter()
        .filter(|(_, there)| there.complete);
    let wanted = complete.map(|(name, _)| name.clone());
    let wanted = wanted.filter(|name| ask.collection.as_ref().is_none_or(|one| one == name));
    let may = may_open(contents, &wanted.collect());
    may.map_err(|why| Refusal::InTheWay(format!("backup {backup}: {why}")))
}

/// The newest backup that has what is asked for.
///
/// # Errors
/// What speaks against it.
pub fn newest_backup(seen: &[KnownBackup], ask: &RestoreRequest) -> Result<BackupId, Refusal> {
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
    Err(Refusal::NotFound(why))
}

/// What is served now.
#[derive(Clone, Debug, Default)]
pub struct ExistingCollections {
    /// Each collection, with its uuid where it has one.
    pub uuids: BTreeMap<CollectionName, Option<String>>,
    /// Each alias, with its collection.
    pub aliases: BTreeMap<CollectionName, CollectionName>,
}

impl ExistingCollections {
    fn is_taken(&self, name: &CollectionName) -> bool {
        self.uuids.contains_key(name) || self.aliases.contains_key(name)
    }

    /// The collection that a name leads to: itself, unless it is an alias.
    pub fn target<'a>(&'a self, name: &'a CollectionName) -> &'a CollectionName {
        self.aliases.get(name).unwrap_or(name)
    }
}

/// The collection of a backup that `name` means: the one that it leads to now, or else the one that it led to then.
pub fn meant<'a>(
    name: &CollectionName,
    manifest: &'a BackupManifest,
    there: &ExistingCollections,
) -> Option<&'a CollectionEntry> {
    let now = manifest
        .collections
        .iter()
        .find(|entry| entry.name == *there.target(name));
    now.or_else(|| manifest.named(&name.0))
}

/// Qdrant's limit in characters, and that of a directory in bytes.
const LONGEST_NAME: usize = 255;

/// A name that nobody uses, so that nobody writes to what is half restored: `NAME-BACKUP`, with a number if that is
/// taken. It does not grow when a restored collection is restored again.
fn unused_name(
    name: &CollectionName,
    backup: BackupId,
    is_taken: impl Fn(&CollectionName) -> bool,
) -> CollectionName {
    let restored = name.0.rsplit_once('-').filter(|(_, suffix)| {
        let id = suffix.split_once('_').map_or(*suffix, |(id, _)| id);
        id.parse::<BackupId>().is_ok()
    });
    let stem = restored.map_or(name.0.as_str(), |(stem, _)| stem);
    let mut suffix = format!("-{backup}");
    let mut number = 1_u64;
    loop {
        let end = stem.floor_char_boundary(LONGEST_NAME - suffix.len());
        let candidate = CollectionName(format!("{}{suffix}", stem.get(..end).unwrap_or_default()));
        if !is_taken(&candidate) {
            return candidate;
        }
        number += 1;
        suffix = format!("-{backup}_{number}");
    }
}

/// What is made, by the name that it gets.
///
/// # Errors
/// What speaks against it.
pub fn job_collections(
    ask: &RestoreRequest,
    manifest: &BackupManifest,
    there: &ExistingCollections,
) -> Result<BTreeMap<CollectionName, JobCollection>, Refusal> {
    let backup = manifest.backup;
    let wanted: Vec<_> = match &ask.collection {
        // This cluster's aliases say nothing about the collections of another cluster.
        Some(name) if ask.from.is_some() => manifest.named(&name.0).into_iter().collect(),
        Some(name) => meant(name, manifest, there).into_iter().collect(),
        None => manifest.collections.iter().collect(),
    };
    if wanted.is_empty() {
        let what = ask.collection.as_ref().map_or_else(
            || "no collection".to_owned(),
            |name| format!("no collection {name}"),
        );
        return Err(Refusal::NotFound(format!(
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
        let asked = ask.collection.as_ref().unwrap_or(from);
        let present = there.target(asked);
        if pieces
            .values()
            .any(|other: &JobCollection| other.subject() == present)
        {
            return in_the_way(format!(
                "two collections of backup {backup} would take the place of {present}: restore them one by one, with --collection"
            ));
        }
        let old = there.uuids.get(present);
        let beside = unused_name(asked, backup, |name| {
            there.is_taken(name) || pieces.contains_key(name)
        });
        let (name, then) = match (&ask.new_name, ask.replace, old) {
            (Some(name), false, _) => (name.clone(), NameChange::Nothing),
            (None, _, None) => (beside, NameChange::Name),
            (None, false, Some(_)) => {
                return in_the_way(format!(
                    "there is a {asked} already: restore it --as another name (with --switch its aliases follow), or --replace it"
                ));
            }
            (Some(_), true, None) => {
                return in_the_way(format!("there is no collection {asked} to be replaced"));
            }
            (name, true, Some(old)) => {
                let Some(uuid) = old.clone() else {
                    return in_the_way(format!(
                        "{present} has no uuid, so it could not be told from another one: restore it --as another name"
                    ));
                };
                (name.clone().unwrap_or(beside), NameChange::Replace { uuid })
            }
        };
        let then = match ask.switch {
            true if old.is_none() => {
                return in_the_way(format!(
                    "there is no collection {asked} whose aliases could be switched"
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
            present: (present != from && then != NameChange::Nothing).then(|| present.clone()),
            then,
        };
        pieces.insert(name, piece);
    }
    Ok(pieces)
}
