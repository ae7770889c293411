//! Checks that a manifest is consistent.
//!
//! A manifest must account for every shard, because a restore relies solely on its `complete` flags and file lists.

use std::collections::BTreeSet;

use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::CollectionIndex;
use crate::records::backup::layout;
use crate::records::backup::refusal::{CollectionFault, RecordFault};
use crate::records::backup::{
    BackupManifest, BackupOrigin, BackupScope, CollectionDescription, CollectionEntry, Requester,
    Sharding, storage_matches_format,
};

pub(super) fn check(manifest: &BackupManifest) -> Result<(), RecordFault> {
    let entries = &manifest.collections;
    let named = entries
        .iter()
        .map(|entry| (entry.index, &entry.name, entry.description.as_ref()));
    check_names(&manifest.scope, named)?;
    check_requester(manifest.origin, manifest.requester.as_ref())?;
    let mut files = BTreeSet::new();
    for entry in entries {
        if manifest.deleted_collections.contains_key(&entry.name) {
            return Err(RecordFault::Deleted(entry.name.clone()));
        }
        for file in &entry.files {
            let wanted = layout::shard_file_path(entry.index, file.shard, file.peer);
            if file.path != wanted {
                let found = file.path.clone();
                return Err(RecordFault::Path {
                    found,
                    desired: wanted,
                });
            }
            if !files.insert(&file.path) {
                return Err(RecordFault::DuplicateFile(wanted));
            }
            if !storage_matches_format(manifest.format, file.sha256, file.tree) {
                return Err(RecordFault::WrongStorage(wanted));
            }
            if file.bytes == 0 {
                return Err(RecordFault::NoBytes(wanted));
            }
        }
        account(entry).map_err(|fault| RecordFault::Collection(entry.name.clone(), fault))?;
    }
    Ok(())
}

/// Checks that a requester is recorded only for a manual backup.
pub(super) fn check_requester(
    origin: BackupOrigin,
    requested: Option<&Requester>,
) -> Result<(), RecordFault> {
    match requested {
        Some(_) if origin != BackupOrigin::Manual => Err(RecordFault::UnexpectedRequester),
        _ => Ok(()),
    }
}

/// Checks that indexes, names and aliases are unique, and that the collections match the scope.
pub(super) fn check_names<'a>(
    scope: &BackupScope,
    collections: impl Iterator<
        Item = (
            CollectionIndex,
            &'a CollectionName,
            Option<&'a CollectionDescription>,
        ),
    >,
) -> Result<(), RecordFault> {
    let (mut indexes, mut names, mut aliases) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (index, name, description) in collections {
        if !indexes.insert(index) {
            return Err(RecordFault::SameIndex(index));
        }
        if !names.insert(name) {
            return Err(RecordFault::SameName(name.clone()));
        }
        let of = description.into_iter().flat_map(|present| &present.aliases);
        for alias in of {
            if !aliases.insert(alias) {
                return Err(RecordFault::SameAlias(alias.clone()));
            }
        }
    }
    match scope {
        _ if names.is_empty() => Err(RecordFault::Empty),
        BackupScope::One(name) if names != BTreeSet::from([name]) => Err(RecordFault::Scope),
        BackupScope::One(_) | BackupScope::All => Ok(()),
    }
}

/// Checks that every shard either has exactly one file or is listed as missing.
fn account(entry: &CollectionEntry) -> Result<(), CollectionFault> {
    if entry.complete != entry.missing.is_empty() {
        return Err(CollectionFault::Contradiction);
    }
    let mut present = BTreeSet::new();
    for file in &entry.files {
        if !present.insert(file.shard) {
            return Err(CollectionFault::SecondFile(file.shard));
        }
    }
    let missing: BTreeSet<_> = entry.missing.iter().filter_map(|m| m.shard).collect();
    if let Some(both) = present.intersection(&missing).next() {
        return Err(CollectionFault::PresentAndMissing(*both));
    }
    let Some(description) = &entry.description else {
        let nothing = !entry.complete && present.is_empty();
        return nothing.then_some(()).ok_or(CollectionFault::Undescribed);
    };
    let all = check_shards(description).ok_or(CollectionFault::ShardKeysMismatch)?;
    let named = present.union(&missing);
    if let Some(unknown) = named.copied().find(|shard| !all.contains(shard)) {
        return Err(CollectionFault::UnknownShard(unknown));
    }
    let absent = all
        .difference(&present)
        .copied()
        .find(|shard| !missing.contains(shard));
    match absent {
        None => Ok(()),
        Some(shard) if entry.complete => Err(CollectionFault::CompleteWithoutShard(shard)),
        // A reason given for the whole collection accounts for all of its shards.
        Some(_) if entry.missing.iter().any(|m| m.shard.is_none()) => Ok(()),
        Some(shard) => Err(CollectionFault::Unaccounted(shard)),
    }
}

/// The ids of a collection's shards: consecutive from 0, or arbitrary with custom shard keys. `None` if the keys do not
/// match the shard count.
pub(crate) fn check_shards(description: &CollectionDescription) -> Option<BTreeSet<ShardId>> {
    match description.sharding {
        Sharding::Auto => {
            // Reject absurd shard counts, which would take a long time to enumerate.
            let sane =
                (1..=1 << 20).contains(&description.shards) && description.shard_keys.is_empty();
            sane.then(|| (0..description.shards).map(ShardId).collect())
        }
        Sharding::Custom => {
            let keys: BTreeSet<_> = description.shard_keys.keys().copied().collect();
            (u32::try_from(keys.len()) == Ok(description.shards)).then_some(keys)
        }
    }
}
