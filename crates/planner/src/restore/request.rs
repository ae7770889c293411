//! Validates a manual restore request, and decides which backup and which collection names it uses.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::choose::{
    DesiredCollections, SkipReason, check_qdrant_can_restore, choose_backup_to_restore,
};
use super::names::{self, own_name, unused_name};
use super::put_back;
use crate::backup::catalog::{BackupContents, BackupState, CatalogedBackup};
use crate::names::CollectionName;
use crate::records::BackupKind;
use crate::records::backup::ids::BackupId;
use crate::records::backup::{BackupManifest, ManifestCollection};
use crate::records::{JobCollection, JobCollectionState, NameTakeover};
use crate::time::Utc;

/// The body of `POST /v1/restores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    #[serde(rename = "owner")]
    pub requested_by: String,
    /// The backup to restore. Defaults to the newest one that has the requested collections.
    #[serde(rename = "set", default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// Restore the state at this time, from the write log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Utc>,
    /// Another cluster's store to restore from: a directory, or `s3://bucket/prefix`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "from")]
    pub source_store_url: Option<String>,
    /// The collection to restore. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<CollectionName>,
    /// The name of the restored collection. Defaults to its name in the backup.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub new_name: Option<CollectionName>,
    /// Move the existing collection's aliases to the restored one at the end.
    #[serde(default)]
    #[serde(rename = "switch")]
    pub switch_alias: bool,
    /// Delete the existing collections. Their names then lead to the restored ones.
    #[serde(default)]
    #[serde(rename = "replace")]
    pub replace_existing: bool,
    /// Whether those names stay collections, or become aliases; see [`Self::keeps_names`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_name: Option<bool>,
    /// Delete the existing collections without backing them up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_backup: bool,
    /// Insert the points that the existing collection lacks, and restore nothing else.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub put_back: bool,
    /// Accept the loss of collections that disaster recovery cannot restore, or that only earlier generations had.
    #[serde(default)]
    pub accept_loss: bool,
    /// Restore a backup from a newer Qdrant version without a prior test restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "newer_qdrant")]
    pub allow_newer_qdrant_backup: bool,
    /// Report what would be done without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// Why a request is rejected. Each variant carries a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Invalid(String),
    /// The backup or collection does not exist.
    NotFound(String),
    /// The request conflicts with the current state.
    Conflict(String),
    /// Required state is temporarily unreadable.
    StateUnreadable(String),
}

impl Refusal {
    /// The message for the operator.
    pub fn message(&self) -> &str {
        let (Self::Invalid(why)
        | Self::NotFound(why)
        | Self::Conflict(why)
        | Self::StateUnreadable(why)) = self;
        why
    }
}

fn conflict<T>(why: String) -> Result<T, Refusal> {
    Err(Refusal::Conflict(why))
}

impl RestoreRequest {
    /// Whether the existing collections are deleted first, so that the restored ones get their names.
    pub fn keeps_names(&self) -> bool {
        self.replace_existing && self.keep_name.unwrap_or(self.new_name.is_none())
    }

    /// Spells out the default of `keep_name`, which is another for a task of 0.5.0.
    #[must_use]
    pub fn with_explicit_names(mut self) -> Self {
        if self.keeps_names() {
            self.keep_name = Some(true);
        }
        self
    }

    /// Checks that the options are valid and compatible.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] with the first mistake.
    pub fn validate(&self) -> Result<(), Refusal> {
        let bad = |why: &str| Err(Refusal::Invalid(why.to_owned()));
        if self.new_name.is_some() && self.collection.is_none() {
            return bad("--as needs --collection: it renames a single collection");
        }
        if !self.new_name.iter().all(names::is_valid) {
            return bad(
                "--as needs a name that Qdrant accepts: 1 to 255 bytes, not . or .., and without any of < > : \" / \\ | ? *",
            );
        }
        let has_source = self.backup.is_some() || self.source_store_url.is_some();
        if self.until.is_some() && (has_source || self.accept_loss) {
            return bad(
                "--until chooses the backup itself, in this cluster's store: omit --backup, --from and --accept-loss",
            );
        }
        if self.source_store_url.is_some() && self.collection.is_none() {
            return bad("--from needs --collection: one collection is restored at a time");
        }
        if self.switch_alias && self.new_name.is_none() {
            return bad("--switch needs --as: it moves aliases to a collection with another name");
        }
        if self.switch_alias && self.replace_existing {
            return bad("--switch keeps the existing collection, --replace deletes it: choose one");
        }
        if (self.keep_name == Some(true) || self.no_backup) && !self.replace_existing {
            return bad("--keep-name and --no-backup need --replace");
        }
        if self.keep_name == Some(true) && self.new_name.is_some() {
            return bad("--keep-name keeps the collection's name, --as changes it: choose one");
        }
        if self.put_back && self.collection.is_none() {
            return bad(put_back::NEEDS_COLLECTION);
        }
        if self.put_back && (self.new_name.is_some() || self.replace_existing) {
            return bad(
                "--put-back adds points to the existing collection: omit --as and --replace",
            );
        }
        let more = self.backup.is_some()
            || self.collection.is_some()
            || self.replace_existing
            || self.switch_alias;
        if self.accept_loss && (more || self.allow_newer_qdrant_backup) {
            return bad("--accept-loss cannot be combined with other restore options");
        }
        Ok(())
    }
}

/// Checks that the backup specified with `--backup` can be restored.
///
/// # Errors
/// The backup is missing, unfinished, unreadable, foreign or being deleted, or the running Qdrant cannot open it.
pub fn check_requested_backup(
    seen: &[CatalogedBackup],
    backup: BackupId,
    request: &RestoreRequest,
) -> Result<BackupId, Refusal> {
    let not = |why: String| Err(Refusal::Conflict(format!("backup {backup}: {why}")));
    match seen.iter().find(|seen| seen.id == backup) {
        None => Err(Refusal::NotFound(format!("backup {backup} does not exist"))),
        Some(seen) if seen.tombstoned => not("it is being deleted".to_owned()),
        Some(seen) => match &seen.state {
            BackupState::Finished(contents) => {
                check_qdrant_version(backup, contents, request).map(|()| backup)
            }
            BackupState::EmptyDirectory | BackupState::Unfinished { .. } => {
                not("it is not finished".to_owned())
            }
            BackupState::ForeignOrInvalid(why) => not(why.clone()),
            BackupState::Unreadable(why) => {
                Err(Refusal::StateUnreadable(format!("backup {backup}: {why}")))
            }
        },
    }
}

/// Checks that the running Qdrant can open the requested collections, ignoring any that are incomplete in this backup.
///
/// # Errors
/// The backup is from a newer Qdrant version and has not passed a test restore.
pub fn check_qdrant_version(
    backup: BackupId,
    contents: &BackupContents,
    request: &RestoreRequest,
) -> Result<(), Refusal> {
    let complete = contents
        .collections
        .iter()
        .filter(|(_, entry)| entry.has_all_shards);
    let desired = complete.map(|(name, _)| name.clone());
    let desired = desired.filter(|name| request.collection.as_ref().is_none_or(|one| one == name));
    let may = check_qdrant_can_restore(contents, &desired.collect());
    may.map_err(|why| Refusal::Conflict(format!("backup {backup}: {why}")))
}

/// Chooses the newest backup that has the requested collections. Those that a restore has made do not count, or
/// repeating a request would undo it, and a look at a point in time would change the next restore.
///
/// # Errors
/// No backup is usable, or a newer one was skipped for a reason that needs the operator's decision.
pub fn newest_usable_backup(
    seen: &[CatalogedBackup],
    request: &RestoreRequest,
) -> Result<BackupId, Refusal> {
    let desired = match &request.collection {
        Some(name) => DesiredCollections::Named(BTreeSet::from([name.clone()])),
        None => DesiredCollections::All,
    };
    let mut seen = seen.to_vec();
    seen.retain(|backup| {
        backup
            .contents()
            .is_none_or(|it| !it.kind.is_made_by_a_restore())
    });
    let choice = choose_backup_to_restore(&seen, &desired, &BTreeSet::new());
    if let Some(backup) = choice.backup {
        let untested =
            |(_, why): &&(BackupId, SkipReason)| matches!(why, SkipReason::NewerQdrant(..));
        if let Some((newer, why)) = choice.skipped_newer_backups.iter().find(untested) {
            return conflict(format!(
                "backup {newer} is newer than the restorable backup {backup}: {why}; or choose {backup} with --backup"
            ));
        }
        let unsettled = choice
            .skipped_newer_backups
            .iter()
            .find(|(_, why)| !why.allows_automatic_fallback());
        return match (unsettled, &request.collection) {
            // If only one collection is requested, use the newest backup that contains it, even if newer ones were
            // skipped.
            (None, _) | (_, Some(_)) => Ok(backup),
            (Some((newer, why)), None) => conflict(format!(
                "backup {newer} is newer than {backup} but cannot be restored: {why}; choose a backup with --backup"
            )),
        };
    }
    let is_listed = |name| {
        let mut finished = seen.iter().filter_map(CatalogedBackup::contents);
        finished.any(|contents| contents.collections.contains_key(name))
    };
    let unlisted = request.collection.as_ref().filter(|name| !is_listed(*name));
    let why = match (choice.skipped_newer_backups.first(), unlisted) {
        (Some(_), Some(name)) => {
            format!("no readable backup has a collection {name}: check the name")
        }
        (Some((backup, why)), None) => {
            format!("no backup can be restored; the newest is {backup}: {why}")
        }
        (None, _) => "the store has no backups".to_owned(),
    };
    Err(Refusal::NotFound(why))
}

/// The cluster's current collections and aliases.
#[derive(Clone, Debug, Default)]
pub struct ExistingCollections {
    /// Each collection, with its uuid where it has one.
    pub uuids: BTreeMap<CollectionName, Option<String>>,
    /// Each alias, with its collection.
    pub aliases: BTreeMap<CollectionName, CollectionName>,
}

impl ExistingCollections {
    pub(super) fn is_taken(&self, name: &CollectionName) -> bool {
        self.uuids.contains_key(name) || self.aliases.contains_key(name)
    }

    /// Resolves `name` if it is an alias.
    pub fn resolve_alias<'a>(&'a self, name: &'a CollectionName) -> &'a CollectionName {
        self.aliases.get(name).unwrap_or(name)
    }
}

/// Finds the collection that had this name or alias when the backup was taken. Only a name that meant nothing then
/// stands for its current target, which may still have been loading when the alias pointed elsewhere.
pub fn resolve_collection<'a>(
    name: &CollectionName,
    manifest: &'a BackupManifest,
    existing: &ExistingCollections,
) -> Option<&'a ManifestCollection> {
    let now = manifest
        .collections
        .iter()
        .find(|entry| entry.name == *existing.resolve_alias(name));
    manifest.collection_by_name_or_alias(&name.0).or(now)
}

/// Plans the collections that the job creates, keyed by their new names.
///
/// # Errors
/// A collection is missing or incomplete in the backup, or a name conflicts with an existing collection.
pub fn plan_job_collections(
    request: &RestoreRequest,
    manifest: &BackupManifest,
    existing: &ExistingCollections,
) -> Result<BTreeMap<CollectionName, JobCollection>, Refusal> {
    let backup = manifest.backup;
    let desired: Vec<_> = match &request.collection {
        // This cluster's aliases say nothing about the collections of another cluster.
        Some(name) if request.source_store_url.is_some() => manifest
            .collection_by_name_or_alias(&name.0)
            .into_iter()
            .collect(),
        Some(name) => resolve_collection(name, manifest, existing)
            .into_iter()
            .collect(),
        None => manifest.collections.iter().collect(),
    };
    if desired.is_empty() {
        let what = request.collection.as_ref().map_or_else(
            || "no collections".to_owned(),
            |name| format!("no collection {name}"),
        );
        return Err(Refusal::NotFound(format!("backup {backup} has {what}")));
    }
    let mut targets = BTreeMap::new();
    for entry in desired {
        let from = &entry.name;
        let may_lack_shards = manifest.kind() == BackupKind::Upload && request.keeps_names();
        if !(entry.has_all_shards || may_lack_shards) || entry.description.is_none() {
            return conflict(format!(
                "collection {from} is incomplete in backup {backup}: restore it separately from another backup with --collection and --backup"
            ));
        }
        let requested = request.collection.as_ref().unwrap_or(from);
        let present = existing.resolve_alias(requested);
        if targets
            .values()
            .any(|other: &JobCollection| other.existing_name() == present)
        {
            return conflict(format!(
                "two collections of backup {backup} would replace {present}: restore them one by one with --collection"
            ));
        }
        let old = existing.uuids.get(present);
        if old.is_some() && !entry.has_all_shards && request.no_backup {
            return conflict(format!(
                "the other shards of {present} are kept through a backup, so this needs backups: set ENTRYPOINT_BACKUP_INTERVAL, or upload a snapshot of the whole collection"
            ));
        }
        let beside = unused_name(present, backup, |name| {
            existing.is_taken(name) || targets.contains_key(name)
        });
        let mut aliases = BTreeSet::new();
        let (name, name_takeover) = match (&request.new_name, request.replace_existing, old) {
            (Some(name), false, _) => (name.clone(), NameTakeover::NoTakeover),
            (None, _, None) => {
                let name;
                (name, aliases) = former_names(request, requested, entry, existing);
                (name, NameTakeover::NoTakeover)
            }
            (None, false, Some(_)) => {
                let other_way = match request.collection {
                    Some(_) => {
                        "add its missing points with --put-back, restore it under another name with --as (add --switch to move its aliases)"
                    }
                    None => "choose one collection with --collection",
                };
                return conflict(format!(
                    "collection {requested} already exists: {other_way}, or use --replace"
                ));
            }
            (Some(_), true, None) => {
                return conflict(format!(
                    "cannot replace collection {requested}: it does not exist"
                ));
            }
            (name, true, Some(old)) => {
                let Some(uuid) = old.clone() else {
                    return conflict(format!(
                        "collection {present} has no uuid, so it cannot be replaced safely: restore it under another name with --as"
                    ));
                };
                let name = match request.keeps_names() {
                    true => own_name(present, |it| existing.aliases.get(it) == Some(present)),
                    false => name.clone().unwrap_or(beside),
                };
                (name, NameTakeover::ReplaceExisting { uuid })
            }
        };
        let name_takeover = match request.switch_alias {
            true if old.is_none() => {
                return conflict(format!(
                    "cannot switch the aliases of collection {requested}: it does not exist"
                ));
            }
            true => NameTakeover::SwitchAlias,
            false => name_takeover,
        };
        if existing.is_taken(&name) && !request.keeps_names() {
            return conflict(format!(
                "a collection or alias named {name} already exists: choose another name with --as"
            ));
        }
        let target = JobCollection {
            name_in_backup: from.clone(),
            state: JobCollectionState::NotStarted,
            existing_collection: (present != from && name_takeover != NameTakeover::NoTakeover)
                .then(|| present.clone()),
            name_takeover,
            aliases,
        };
        targets.insert(name, target);
    }
    Ok(targets)
}

/// The name and the aliases with which a deleted collection comes back. `requested` is one of them, and none is in use.
fn former_names(
    request: &RestoreRequest,
    requested: &CollectionName,
    entry: &ManifestCollection,
    existing: &ExistingCollections,
) -> (CollectionName, BTreeSet<CollectionName>) {
    // Another cluster's other names mean nothing here.
    if request.source_store_url.is_some() {
        return (requested.clone(), BTreeSet::new());
    }
    let aliases = entry.description.iter().flat_map(|it| &it.aliases);
    let mut aliases: BTreeSet<_> = aliases.cloned().map(CollectionName).collect();
    aliases.retain(|alias| !existing.is_taken(alias));
    let name = Some(own_name(&entry.name, |it| aliases.contains(it)))
        .filter(|name| !existing.is_taken(name))
        .unwrap_or_else(|| requested.clone());
    if request.collection.is_some() {
        aliases.insert(requested.clone());
    }
    aliases.remove(&name);
    (name, aliases)
}
