//! Decides when data that no backup needs is removed from the backup repository.
//!
//! What a backup needs is known by its snapshot in the repository. So nothing is pruned while a
//! backup that counts has none, or while one could not be read: it may count.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::backup::catalog::{BackupState, KnownBackup};
use crate::backup::schedule::Interval;
use crate::records::backup::ids::BackupId;
use crate::time::Utc;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// For so long a prune waits for a moment without a backup. Where backups fill their interval there is none.
const PUT_OFF: Duration = Duration::from_secs(6 * 3600);

/// Whether a prune that has been due for `waited` is put off: somebody has asked for a backup, or the next scheduled
/// one begins within a quarter of the interval.
pub fn is_backup_near(interval: Interval, now: Utc, requested: bool, waited: Duration) -> bool {
    let scheduled = interval.next(now).since(now) < interval.length() / 4;
    (requested || scheduled) && waited < PUT_OFF
}

/// What comes next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepositoryStep {
    /// This backup counts and its snapshot is not there: it is made again.
    Keep(BackupId),
    /// This backup has a snapshot, and was removed by hand long ago.
    Forget(BackupId),
    /// Every backup that counts has its snapshot.
    Prune,
    /// Nothing; for people.
    Wait(String),
}

/// What may be done, by all backups that there are and the snapshots in the repository.
/// `missing_for`: how long each backup that has a snapshot has been observed without its folder.
pub fn next_repository_step(
    backups: &[KnownBackup],
    snapshots: &BTreeSet<BackupId>,
    missing_for: &BTreeMap<BackupId, Duration>,
) -> RepositoryStep {
    for backup in backups {
        match &backup.state {
            BackupState::Unread(why) => {
                return RepositoryStep::Wait(format!("backup {}: {why}", backup.id));
            }
            BackupState::Unfinished { .. } if !backup.tombstoned => {
                return RepositoryStep::Wait(format!("backup {} is being made", backup.id));
            }
            BackupState::Made(there)
                if there.repository && !backup.tombstoned && !snapshots.contains(&backup.id) =>
            {
                return RepositoryStep::Keep(backup.id);
            }
            _ => {}
        }
    }
    // While no backups are made, nothing goes.
    let newest = backups.iter().map(|backup| backup.id).max();
    let is_old = |id: &BackupId| newest.is_some_and(|newest| newest.time().since(id.time()) > DAY);
    let is_dead = |id: &&BackupId| !backups.iter().any(|backup| backup.id == **id);
    // Two listings an hour apart must miss the folder. A day would never pass on a node that is stopped daily,
    // and the packs stay marked for two more days.
    let stays_away = |id: &BackupId| missing_for.get(id).is_some_and(|time| *time >= HOUR);
    // What is older than every folder may be of folders that somebody has moved away to keep them.
    let is_among = |id: &&BackupId| backups.iter().any(|backup| backup.id < **id);
    let mut dead = snapshots.iter().filter(is_dead).filter(is_among);
    match dead.find(|id| is_old(id) && stays_away(id)) {
        Some(dead) => RepositoryStep::Forget(*dead),
        None => RepositoryStep::Prune,
    }
}
