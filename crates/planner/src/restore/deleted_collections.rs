//! Distinguishes deliberately deleted collections from those lost in a disaster.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{CatalogedBackup, newest_full_backup};
use crate::ids::{GenerationId, PeerId};
use crate::names::CollectionName;
use crate::records::backup::ManifestCollection;
use crate::records::backup::ids::BackupId;
use crate::records::{CollectionProgress, RestoreProgress};
use crate::restore::decision::{OperatorRestoreDecision, RestoreChoice};

/// The deletions to record in the backup being planned, each with the first backup after the deletion.
///
/// A missing collection counts as deleted only within one generation, where Raft is authoritative. One that is missing
/// from a new generation may have been lost in a disaster, and counts only if it is in `accepted`. Collections that
/// exist again, or that no backup lists anymore, are dropped from the result.
pub fn deletions_to_record(
    backups: &[CatalogedBackup],
    backup: BackupId,
    generation: &GenerationId,
    present: &BTreeSet<CollectionName>,
    accepted: &BTreeSet<CollectionName>,
) -> BTreeMap<CollectionName, BackupId> {
    let made = || backups.iter().filter_map(CatalogedBackup::contents);
    let listed: BTreeSet<_> = made()
        .flat_map(|contents| contents.collections.keys())
        .collect();
    let before = newest_full_backup(backups).map(|(_, contents)| &contents.deleted_collections);
    let before = before.cloned().unwrap_or_default();
    let own = made().filter(|contents| contents.generation == *generation);
    let own = own.flat_map(|contents| contents.collections.keys());
    let ended = own.chain(accepted).map(|name| (name.clone(), backup));
    let mut deleted: BTreeMap<_, _> = ended.collect();
    deleted.extend(before);
    deleted.retain(|name, _| !present.contains(name) && listed.contains(name));
    deleted
}

/// The collections that count as deleted when they are missing, even though no backup of this generation lists them.
/// These are the collections that disaster recovery restored or found deleted, and those whose loss an operator
/// accepted in a decision that has taken effect.
pub fn counted_as_deleted_if_missing(
    generation: &GenerationId,
    restore: Option<&RestoreProgress>,
    decision: Option<&OperatorRestoreDecision>,
) -> BTreeSet<CollectionName> {
    let restore = restore.filter(|record| record.generation == *generation && record.finished);
    let brought_back = restore.into_iter().flat_map(|record| &record.collections);
    let mut accepted: BTreeSet<_> = brought_back
        .filter(|(_, at)| matches!(at, CollectionProgress::Done { .. }))
        .map(|(name, _)| name.clone())
        .chain(
            restore
                .into_iter()
                .flat_map(|record| record.deleted_collections.clone()),
        )
        .collect();
    let decision = decision.filter(|decision| decision.generation == *generation);
    let decision = decision.filter(|decision| match decision.choice {
        RestoreChoice::AcceptLoss => true,
        RestoreChoice::UseBackup(backup) => {
            restore.is_some_and(|record| record.backup == Some(backup))
        }
    });
    accepted.extend(
        decision
            .into_iter()
            .flat_map(|decision| decision.collections_accepted_as_lost.clone()),
    );
    accepted
}

/// The newest backup of an earlier generation that has all of a collection, and so tells whether it [`is_inherited`].
pub fn last_whole_backup(
    backups: &[CatalogedBackup],
    generation: &GenerationId,
    name: &CollectionName,
) -> Option<BackupId> {
    let has_it = |backup: &&CatalogedBackup| {
        backup.contents().is_some_and(|it| {
            it.generation != *generation
                && it.covers_all_collections
                && !it.kind.is_folded()
                && it.collections.get(name).is_some_and(|it| it.has_all_shards)
        })
    };
    backups.iter().rfind(has_it).map(|backup| backup.id)
}

/// Whether a collection that is missing after a quorum recovery has been deleted. The recovery continues the state of its
/// `bootstrapper`, which can lack a new collection, but not one that it has uploaded. One without shards has no data to
/// lose.
pub fn is_inherited(entry: &ManifestCollection, bootstrapper: PeerId) -> bool {
    let mut sources = entry.files.iter().map(|file| file.source_peer);
    sources.any(|peer| peer == bootstrapper) || (entry.has_all_shards && entry.files.is_empty())
}

/// The collections that would be lost if only `kept` were restored: every other collection in any backup, except those
/// recorded as deleted.
pub fn lost_if_only_restoring(
    backups: &[CatalogedBackup],
    kept: &BTreeSet<CollectionName>,
) -> BTreeSet<CollectionName> {
    let ended = newest_full_backup(backups).map(|(_, contents)| &contents.deleted_collections);
    let listed = backups.iter().filter_map(CatalogedBackup::contents);
    listed
        .flat_map(|contents| contents.collections.keys())
        .filter(|name| !kept.contains(*name))
        .filter(|name| !ended.is_some_and(|ended| ended.contains_key(*name)))
        .cloned()
        .collect()
}
