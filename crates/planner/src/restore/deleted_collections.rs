//! Distinguishes deliberately deleted collections from those lost in a disaster.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{CatalogedBackup, newest_full_backup};
use crate::ids::GenerationId;
use crate::names::CollectionName;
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
    let before = before
        .into_iter()
        .flatten()
        .map(|(name, by)| (name.clone(), *by));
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

/// The same in a generation that a quorum recovery has begun. Its survivors had all that the store has, so it continues
/// every generation since the last disaster recovery, whose records it has kept.
pub fn counted_as_deleted_after_quorum_recovery(
    backups: &[CatalogedBackup],
    restore: Option<&RestoreProgress>,
    decision: Option<&OperatorRestoreDecision>,
) -> BTreeSet<CollectionName> {
    let first = restore.map(|record| &record.generation);
    let continued = (backups.iter().filter_map(CatalogedBackup::contents))
        .filter(|contents| first.is_none_or(|it| it.number <= contents.generation.number));
    let backed_up = continued.flat_map(|contents| contents.collections.keys().cloned());
    let restored = first.map(|it| counted_as_deleted_if_missing(it, restore, decision));
    backed_up.chain(restored.into_iter().flatten()).collect()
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
