//! Checks that a manifest is consistent.
//!
//! A manifest must account for every shard, because a restore relies solely on its `complete` flags and file lists.

use std::collections::BTreeSet;

use crate::names::{CollectionName, ShardId};
use crate::records::backup::ids::CollectionDirectoryIndex;
use crate::records::backup::layout;
use crate::records::backup::refusal::{CollectionFault, RecordFault};
use crate::records::backup::{
    BackupManifest, BackupScope, BackupTrigger, CollectionDescription, ManifestCollection,
    Requester, Sharding, storage_matches_format,
};

pub(super) fn check(manifest: &BackupManifest) -> Result<(), RecordFault> {
    let entries = &manifest.collections;
    let named = entries.iter().map(|entry| {
        (
            entry.directory_index,
            &entry.name,
            entry.description.as_ref(),
        )
    });
    check_names(&manifest.scope, named)?;
    check_requester(manifest.trigger, manifest.requester.as_ref())?;
    let mut files = BTreeSet::new();
    for entry in entries {
        if manifest.deleted_collections.contains_key(&entry.name) {
            return Err(RecordFault::CollectionPresentAndDeleted(entry.name.clone()));
        }
        for file in &entry.files {
            let desired =
                layout::shard_file_path(entry.directory_index, file.shard, file.source_peer);
            if file.path != desired {
                let found = file.path.clone();
                return Err(RecordFault::WrongShardFilePath { found, desired });
            }
            if !files.insert(&file.path) {
                return Err(RecordFault::DuplicateFile(desired));
            }
            if !storage_matches_format(manifest.format, file.sha256, file.restic_tree_id) {
                return Err(RecordFault::FileStorageContradictsFormat(desired));
            }
            if file.bytes == 0 {
                return Err(RecordFault::EmptyShardFile(desired));
            }
        }
        check_shard_files(entry)
            .map_err(|fault| RecordFault::InvalidCollection(entry.name.clone(), fault))?;
    }
    Ok(())
}

/// Checks that a requester is recorded only for a manual backup.
pub(super) fn check_requester(
    origin: BackupTrigger,
    requested: Option<&Requester>,
) -> Result<(), RecordFault> {
    match requested {
        Some(_) if origin != BackupTrigger::Manual => Err(RecordFault::RequesterOnAutomaticBackup),
        _ => Ok(()),
    }
}

/// Checks that indexes, names and aliases are unique, and that the collections match the scope.
pub(super) fn check_names<'a>(
    scope: &BackupScope,
    collections: impl Iterator<
        Item = (
            CollectionDirectoryIndex,
            &'a CollectionName,
            Option<&'a CollectionDescription>,
        ),
    >,
) -> Result<(), RecordFault> {
    let (mut indexes, mut names, mut aliases) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (index, name, description) in collections {
        if !indexes.insert(index) {
            return Err(RecordFault::DuplicateCollectionIndex(index));
        }
        if !names.insert(name) {
            return Err(RecordFault::DuplicateCollectionName(name.clone()));
        }
        let of = description.into_iter().flat_map(|present| &present.aliases);
        for alias in of {
            if !aliases.insert(alias) {
                return Err(RecordFault::DuplicateAlias(alias.clone()));
            }
        }
    }
    match scope {
        _ if names.is_empty() => Err(RecordFault::NoCollections),
        BackupScope::OneCollection(name) if names != BTreeSet::from([name]) => {
            Err(RecordFault::CollectionsOutsideScope)
        }
        BackupScope::OneCollection(_) | BackupScope::AllCollections => Ok(()),
    }
}

/// Checks that every shard either has exactly one file or is listed as missing.
fn check_shard_files(entry: &ManifestCollection) -> Result<(), CollectionFault> {
    if entry.has_all_shards != entry.missing_data.is_empty() {
        return Err(CollectionFault::InconsistentCompleteFlag);
    }
    let mut present = BTreeSet::new();
    for file in &entry.files {
        if !present.insert(file.shard) {
            return Err(CollectionFault::MultipleFilesForShard(file.shard));
        }
    }
    let missing: BTreeSet<_> = entry.missing_data.iter().filter_map(|m| m.shard).collect();
    if let Some(both) = present.intersection(&missing).next() {
        return Err(CollectionFault::ShardBothPresentAndMissing(*both));
    }
    let Some(description) = &entry.description else {
        let nothing = !entry.has_all_shards && present.is_empty();
        return nothing.ok_or(CollectionFault::MissingDescription);
    };
    let all = validated_shard_ids(description).ok_or(CollectionFault::ShardKeysMismatch)?;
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
        Some(shard) if entry.has_all_shards => {
            Err(CollectionFault::MarkedCompleteButShardMissing(shard))
        }
        // A reason given for the whole collection accounts for all of its shards.
        Some(_) if entry.missing_data.iter().any(|m| m.shard.is_none()) => Ok(()),
        Some(shard) => Err(CollectionFault::ShardNeitherPresentNorMissing(shard)),
    }
}

/// The ids of a collection's shards: consecutive from 0, or arbitrary with custom shard keys. `None` if the keys do not
/// match the shard count.
pub(crate) fn validated_shard_ids(
    description: &CollectionDescription,
) -> Option<BTreeSet<ShardId>> {
    match description.sharding {
        Sharding::Auto => {
            // Reject absurd shard counts, which would take a long time to enumerate.
            let sane = (1..=1 << 20).contains(&description.shard_count)
                && description.shard_keys.is_empty();
            sane.then(|| (0..description.shard_count).map(ShardId).collect())
        }
        Sharding::Custom => {
            let keys: BTreeSet<_> = description.shard_keys.keys().copied().collect();
            (u32::try_from(keys.len()) == Ok(description.shard_count)).then_some(keys)
        }
    }
}
