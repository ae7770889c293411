//! Decides which backups a recovery from a total loss still needs, whatever retention, an expiry or an operator says.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupContents, CatalogedBackup};
use crate::backup::write_log::fold::{Folded, Sources};
use crate::backup::write_log::history::History;
use crate::ids::PeerId;
use crate::operations::MOST_KEPT;
use crate::records::backup::ids::BackupId;
use crate::records::write_log::{IDLE, Millis, UNSHIPPED, millis};
use crate::records::{BackupKind, Operation, OperationKind, RestoreProgress};
use crate::time::Utc;

/// The complete backups that were taken of the running cluster.
fn complete(backups: &[CatalogedBackup]) -> impl Iterator<Item = (BackupId, &BackupContents)> {
    let finished = (backups.iter()).filter_map(|backup| Some((backup.id, backup.contents()?)));
    finished.filter(|(_, contents)| contents.is_complete() && !contents.kind.is_folded())
}

/// The backups from which live collections may have been loaded since the last complete automatic backup. The write log
/// of such a collection begins at its backup. An operation without a time of its end counts as the most recent.
pub fn restore_sources(
    backups: &[CatalogedBackup],
    operations: &[Operation],
    recovery: Option<&RestoreProgress>,
) -> BTreeSet<BackupId> {
    let automatic = complete(backups).filter(|(_, contents)| contents.is_automatic());
    let newest = automatic.max_by_key(|(id, _)| *id);
    let is_recent = |operation: &&Operation| {
        let began = newest.map(|(id, _)| id.time());
        operation.ended_at.is_none_or(|ended| Some(ended) >= began)
    };
    let recent = operations.iter().filter(is_recent);
    // Only the last operations have records, so any earlier backup may have been restored before them.
    let ends = recent.clone().filter_map(|operation| operation.ended_at);
    let forgotten_until = ends.clone().min().filter(|_| ends.count() >= MOST_KEPT);
    let is_of_kind = |backup: &CatalogedBackup, kind| {
        (backup.contents()).is_some_and(|contents| contents.kind == kind)
    };
    let mut sources = BTreeSet::new();
    for restore in recent.filter(|operation| matches!(operation.kind, OperationKind::Restore(_))) {
        // The shards that an upload lacks come from its undo backup.
        let is_upload = (backups.iter()).any(|backup| {
            Some(backup.id) == restore.backup && is_of_kind(backup, BackupKind::Upload)
        });
        let may_be_source = |backup: &&CatalogedBackup| {
            Some(backup.id.time()) <= forgotten_until
                || (is_upload
                    && is_of_kind(backup, BackupKind::Undo)
                    && backup.ended() >= Some(restore.requested_at))
        };
        sources.extend(backups.iter().filter(may_be_source).map(|backup| backup.id));
        sources.extend(restore.backup);
    }
    let backed_up_generation = newest.map(|(_, contents)| contents.generation.number);
    if let Some(recovery) = recovery
        && backed_up_generation < Some(recovery.generation.number)
    {
        sources.extend(recovery.backup);
        sources.extend(recovery.fallback_backups.values());
    }
    sources
}

/// Whether a backup may hold the newest state that the store has of a collection.
pub fn may_be_newest_state(backup: &CatalogedBackup, backups: &[CatalogedBackup]) -> bool {
    let was_served = backup.contents().is_some_and(|contents| {
        contents.covers_all_collections
            || !matches!(contents.kind, BackupKind::Upload | BackupKind::RestoreFold)
    });
    was_served && complete(backups).all(|(id, _)| id <= backup.id)
}

/// The catalog without its manual backups, any of which may be deleted at the same time.
pub fn automatic_backups(backups: &[CatalogedBackup]) -> Vec<CatalogedBackup> {
    let is_automatic =
        |backup: &&CatalogedBackup| backup.contents().is_some_and(BackupContents::is_automatic);
    backups.iter().filter(is_automatic).cloned().collect()
}

/// Whether `sources` and the log have everything that a backup has which `ended` then. `log_due` has the time that the
/// log of each task must reach to be current, and is empty if the log is off.
pub fn is_covered_by_log(
    sources: &Sources,
    history: &History,
    log_due: &BTreeMap<PeerId, Millis>,
    ended: Utc,
) -> bool {
    let mut tasks = log_due.iter();
    if log_due.is_empty() || !tasks.all(|(peer, due)| history.has_reported(*peer, *due)) {
        return false;
    }
    let Some(fold) = sources.plan(history) else {
        // The log ends before the reference, so the tasks have been idle since.
        return sources.reference().is_some_and(|reference| {
            let mut entries = reference.collections.iter();
            reference.is_in_restic_repository() && entries.all(|entry| entry.has_all_shards)
        });
    };
    let is_logged = |folded: &Folded<'_>| matches!(folded, Folded::FromLog(..));
    !fold.needs_base
        && fold.lost.is_empty()
        && fold.collections.values().all(is_logged)
        && fold.reached + IDLE + UNSHIPPED >= millis(ended)
}
