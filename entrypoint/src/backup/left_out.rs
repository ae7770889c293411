//! Tells of the collections that the restore after a total loss has left out or taken from an older backup, for as long as its pin stands.
//! A client may create one anew, and then no later backup shows that anything is missing.

use planner::backup::catalog::KnownBackup;
use planner::backup::folder::RecordRead;

use super::BackupStore;

/// Who has pinned a backup with such a collection.
pub(super) const PINNED_BY: &str = "the restore";

/// What a person must know of the newest of these pins. While one cannot be read, what was said `before` stands.
pub(super) async fn alarm(
    backup_store: &BackupStore,
    backups: &[KnownBackup],
    before: Option<String>,
) -> Option<String> {
    for id in backups.iter().rev().filter(|it| it.pinned).map(|it| it.id) {
        match backup_store.pin(id).await {
            RecordRead::Good(pin) if pin.by == PINNED_BY => {
                return Some(format!(
                    "the restore did not bring back all of backup {id}: {}. Restore what you need by hand or accept the loss, then run `entrypoint backup unpin {id}`",
                    pin.why
                ));
            }
            RecordRead::Unread(_) if before.is_some() => return before,
            _ => {}
        }
    }
    None
}
