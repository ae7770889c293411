//! Tells of the collections that the restore after a total loss has left out, for as long as its pin stands.
//! A client may create one anew, and then no later backup shows that anything is missing.

use planner::backup::catalog::KnownBackup;
use planner::backup::folder::RecordRead;
use planner::records::backup::Pin;
use planner::records::backup::layout::BackupEntry;

use super::BackupStore;

/// Who has pinned a backup with such a collection.
pub(super) const PINNED_BY: &str = "the restore";

/// What a person must know of the newest of these pins.
pub(super) async fn alarm(backup_store: &BackupStore, backups: &[KnownBackup]) -> Option<String> {
    for id in backups.iter().rev().filter(|it| it.pinned).map(|it| it.id) {
        if let RecordRead::Good(pin) = backup_store.read::<Pin>(id, BackupEntry::Pin).await
            && pin.by == PINNED_BY
        {
            return Some(format!(
                "the restore has left out a part of backup {id}: {}. Restore it or give it up, then `entrypoint backup unpin {id}`",
                pin.why
            ));
        }
    }
    None
}
