//! Raises an alarm about the writes that disaster recovery lost, and the collections that it skipped or restored from an
//! older backup. It pins the affected backup, and the alarm lasts until that backup is unpinned. The pin is needed
//! because no later backup shows that data is missing, and the cluster may be stopped before an operator has looked.

use anyhow::{Context, Result, bail};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::folder::RecordRead;
use planner::backup::scheduler::PinnedLoss;
use planner::records::backup::Pin;
use planner::records::backup::ids::BackupId;
use planner::records::{BackupKind, PinKind};

use super::BackupStore;
use crate::store::CreateOutcome;

/// Pins a backup with a description of the loss. A backup has only one pin, so an earlier one becomes part of it.
pub(crate) async fn pin_backup_with_loss(
    backup_store: &BackupStore,
    backup: BackupId,
    loss: String,
) -> Result<()> {
    let now = crate::clock::now_utc().context("system time is out of range")?;
    let mut pin = Pin::of_loss(backup, now, loss);
    match backup_store.read_pin(backup).await {
        RecordRead::Absent => {
            return match backup_store.create_record(&pin).await? {
                CreateOutcome::OursStored => Ok(()),
                CreateOutcome::OtherExists(_) => {
                    bail!("backup {backup} was pinned at the same time")
                }
            };
        }
        RecordRead::Valid(earlier) => {
            if matches!(earlier.kind(), PinKind::Loss(text) if text.starts_with(&pin.why)) {
                return Ok(());
            }
            pin.why += &format!("; pinned earlier by {}: {}", earlier.pinned_by, earlier.why);
            pin.replaced = earlier.into_operators();
        }
        RecordRead::Invalid(_) => pin.why += "; it had an invalid pin",
        RecordRead::Unreadable(why) => bail!("cannot read the pin of backup {backup}: {why}"),
    }
    Ok(backup_store.replace_pin(&pin).await?)
}

/// The loss on the newest backup that a recovery has pinned. If a pin is unreadable, returns the one known `before`.
pub(crate) async fn pinned_loss(
    backup_store: &BackupStore,
    backups: &[CatalogedBackup],
    before: Option<PinnedLoss>,
) -> Option<PinnedLoss> {
    for backup in backups.iter().rev().filter(|it| it.pinned) {
        match backup_store.read_pin(backup.id).await {
            RecordRead::Valid(pin) => match pin.kind() {
                PinKind::Loss(what) => {
                    return Some(PinnedLoss {
                        backup: backup.id,
                        what: what.to_owned(),
                        is_of_shards: (backup.contents())
                            .is_some_and(|it| it.kind == BackupKind::RestoreFold),
                    });
                }
                PinKind::Kept => {}
            },
            RecordRead::Unreadable(_) if before.is_some() => return before,
            _ => {}
        }
    }
    None
}
