//! Decides when unreferenced data is removed from the restic repository.
//!
//! A backup's restic snapshot determines which data it needs. Pruning therefore waits while any valid backup has no
//! restic snapshot, or while any backup is unreadable and so might be valid.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupState, CatalogedBackup};
use crate::backup::schedule::Interval;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The maximum time that a prune waits for a gap between backups. If backups run back to back, no gap ever comes.
pub const MAX_POSTPONEMENT: Duration = Duration::from_secs(6 * 3600);

/// Whether to postpone a prune that has been due for `waited`, because a manual backup is requested or the next
/// scheduled backup starts within a quarter of the interval.
pub fn should_postpone_for_backup(
    interval: Interval,
    now: Utc,
    requested: bool,
    waited: Duration,
) -> bool {
    let scheduled = interval.next_scheduled_time(now).since(now) < interval.length() / 4;
    (requested || scheduled) && waited < MAX_POSTPONEMENT
}

/// The next step in pruning the restic repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepositoryPruneStep {
    /// Recreate the missing restic snapshot of this backup.
    RecreateResticSnapshot(BackupId),
    /// Remove the restic snapshot of this backup, whose directory an operator deleted some time ago.
    ForgetResticSnapshot(BackupId),
    /// Prune now: every valid backup has its restic snapshot.
    Prune,
    /// Do nothing yet. Holds the reason.
    Wait(String),
}

/// Decides the next step from all backups in the store and the restic snapshots in the repository. `missing_for` holds,
/// for each restic snapshot, how long its backup's directory has been missing.
pub fn next_repository_step(
    backups: &[CatalogedBackup],
    snapshots: &BTreeSet<BackupId>,
    missing_for: &BTreeMap<BackupId, Duration>,
) -> RepositoryPruneStep {
    for backup in backups {
        match &backup.state {
            BackupState::Unreadable(why) => {
                return RepositoryPruneStep::Wait(format!("backup {}: {why}", backup.id));
            }
            BackupState::Unfinished { .. } if !backup.tombstoned => {
                return RepositoryPruneStep::Wait(format!("backup {} is in progress", backup.id));
            }
            BackupState::Finished(contents)
                if contents.is_in_restic_repository
                    && !backup.tombstoned
                    && !snapshots.contains(&backup.id) =>
            {
                return RepositoryPruneStep::RecreateResticSnapshot(backup.id);
            }
            _ => {}
        }
    }
    // Measure age from the newest backup, so that nothing expires while no backups are taken.
    let newest = backups.iter().map(|backup| backup.id).max();
    let is_old = |id: &BackupId| newest.is_some_and(|newest| newest.time().since(id.time()) > DAY);
    let has_no_folder = |id: &&BackupId| !backups.iter().any(|backup| backup.id == **id);
    // The backup's directory must be missing from two listings an hour apart. A full day would be too long for a node
    // that is stopped daily, and packs that are marked for deletion are kept for two more days anyway.
    let stays_missing = |id: &BackupId| missing_for.get(id).is_some_and(|time| *time >= HOUR);
    // Keep restic snapshots older than every backup directory: an operator may have moved their directories elsewhere.
    let has_older_folder = |id: &&BackupId| backups.iter().any(|backup| backup.id < **id);
    let mut orphaned = snapshots
        .iter()
        .filter(has_no_folder)
        .filter(has_older_folder);
    match orphaned.find(|id| is_old(id) && stays_missing(id)) {
        Some(orphaned) => RepositoryPruneStep::ForgetResticSnapshot(*orphaned),
        None => RepositoryPruneStep::Prune,
    }
}
