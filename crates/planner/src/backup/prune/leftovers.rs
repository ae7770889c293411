//! Decides when the leftovers of interrupted writes (partial files and empty directories) may be removed from a
//! backup's directory. No record refers to these, and no listing shows them.

use core::time::Duration;

use crate::backup::catalog::{BackupState, CatalogedBackup};
use crate::backup::create::resume::MAX_BACKUP_STALL;
use crate::backup::schedule::Interval;
use crate::records::backup::ids::BackupId;

/// The number of backup intervals after which no late writes are expected. [`late_write_window`] caps the time at one hour.
const SLOTS: u32 = 4;

/// The time after which no late writes to a backup are expected. A file unmodified for this long is abandoned: a hung
/// writer times out much earlier, and every task has learned by then that the backup has ended.
pub fn late_write_window(interval: Interval) -> Duration {
    let scheduled_times = interval.length().saturating_mul(SLOTS);
    scheduled_times.min(MAX_BACKUP_STALL)
}

/// Whether the leftovers in this backup's directory may be removed. `since` is how long its state has been unchanged.
/// `newest` is the newest backup in the store; older backups are no longer being written.
pub fn may_remove_leftovers(
    backup: &CatalogedBackup,
    since: Duration,
    newest: Option<BackupId>,
    interval: Interval,
) -> bool {
    let is_own = match &backup.state {
        BackupState::Finished(_) | BackupState::EmptyDirectory | BackupState::Unfinished { .. } => {
            true
        }
        // Never clean up a directory that is not known to belong to this cluster.
        BackupState::ForeignOrInvalid(_) | BackupState::Unreadable(_) => false,
    };
    let superseded = newest.is_some_and(|newest| backup.id < newest);
    is_own && superseded && !backup.is_being_restored && since >= late_write_window(interval)
}
