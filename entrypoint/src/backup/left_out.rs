//! Raises an alarm about collections that disaster recovery skipped or restored from an older backup. Disaster recovery
//! pins the affected backup, and the alarm lasts until that backup is unpinned. The pin is needed because a client may
//! recreate such a collection, after which no later backup shows that data is missing.

use planner::backup::catalog::KnownBackup;
use planner::backup::folder::RecordRead;

use super::BackupStore;

/// The owner of the pins that disaster recovery sets on backups with unrestored collections.
pub(super) const PINNED_BY: &str = "the restore";

/// The alarm text for the newest backup that disaster recovery pinned. If a pin is unreadable, returns the previous
/// alarm text, `before`.
pub(super) async fn alarm(
    backup_store: &BackupStore,
    backups: &[KnownBackup],
    before: Option<String>,
) -> Option<String> {
    for id in backups.iter().rev().filter(|it| it.pinned).map(|it| it.id) {
        match backup_store.pin(id).await {
            RecordRead::Good(pin) if pin.by == PINNED_BY => {
                return Some(format!(
                    "disaster recovery did not restore all of backup {id}: {}. Restore what you need manually or accept the loss, then run `entrypoint backup unpin {id}`",
                    pin.why
                ));
            }
            RecordRead::Unread(_) if before.is_some() => return before,
            _ => {}
        }
    }
    None
}
