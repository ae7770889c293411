//! Raises an alarm about the writes that disaster recovery lost, and the collections that it skipped or restored from an
//! older backup. It pins the affected backup, and the alarm lasts until that backup is unpinned. The pin is needed
//! because no later backup shows that data is missing, and the cluster may be stopped before an operator has looked.

use anyhow::{Context, Result, bail};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::folder::RecordRead;
use planner::backup::scheduler::PinnedLoss;
use planner::records::backup::Pin;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::{BackupKind, PinKind};

use super::BackupStore;
use crate::store::CreateOutcome;

/// Pins a backup with a description of the loss. A backup has only one pin, so an earlier one becomes part of it.
/// Retention spares the backups of a running restore, also between the two.
pub(crate) async fn pin_backup_with_loss(
    backup_store: &BackupStore,
    backup: BackupId,
    loss: String,
) -> Result<()> {
    let earlier = match backup_store.read_pin(backup).await {
        RecordRead::Absent => None,
        RecordRead::Valid(pin) if matches!(pin.kind(), PinKind::Loss(it) if it.starts_with(&loss)) =>
        {
            return Ok(());
        }
        RecordRead::Valid(pin) => Some(format!(
            "; pinned earlier by {}: {}",
            pin.pinned_by, pin.why
        )),
        RecordRead::Invalid(_) => Some("; it had an invalid pin".to_owned()),
        RecordRead::Unreadable(why) => bail!("cannot read the pin of backup {backup}: {why}"),
    };
    if earlier.is_some() {
        backup_store
            .remove_entry(backup, BackupFolderEntry::Pin)
            .await?;
    }
    let now = crate::clock::now_utc().context("system time is out of range")?;
    let pin = Pin::of_loss(backup, now, loss + &earlier.unwrap_or_default());
    match backup_store.create_record(&pin).await? {
        CreateOutcome::OursStored => Ok(()),
        CreateOutcome::OtherExists(_) => bail!("backup {backup} was pinned at the same time"),
    }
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
