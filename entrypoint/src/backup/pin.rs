//! Pins a backup to protect it from deletion, and unpins it.
//!
//! A pin is a record in the backup's directory, created exclusively. Deletion writes a tombstone and then checks for a
//! pin; pinning writes the pin and then checks for a tombstone. In a race, at least one side therefore sees the other.

use anyhow::{Context, Result, anyhow, bail};
use planner::backup::catalog::BackupState;
use planner::backup::folder::{BackupFolder, RecordRead, catalog_entry};
use planner::ids::StoreId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupFolderEntry;
use planner::records::backup::{FORMAT, Pin};

use super::BackupStore;
use super::error::RequestRejection::{Conflict, Invalid, NotFound};
use crate::clock::now_utc;
use crate::log::error_chain;
use crate::store::CreateOutcome;

/// A request to pin a backup.
#[derive(Debug, Clone)]
pub(crate) struct NewPin {
    pub backup: BackupId,
    pub owner: String,
    pub reason: String,
}

/// Pins a backup, and returns a message for the operator.
pub(crate) async fn pin_backup(
    backup_store: &BackupStore,
    store_id: &StoreId,
    request: &NewPin,
) -> Result<String> {
    let backup = request.backup;
    if request.owner.trim().is_empty() || request.reason.trim().is_empty() {
        bail!(Invalid("a pin needs an owner and a reason".to_owned()));
    }
    read_own_cluster_backup(backup_store, store_id, backup).await?;
    if backup_store.deletion_reason(backup).await?.is_some() {
        bail!(Conflict(format!(
            "backup {backup} is being deleted and can no longer be pinned"
        )));
    }
    let pin = Pin {
        format: FORMAT,
        backup,
        at: now_utc().context("system time is out of range")?,
        pinned_by: request.owner.clone(),
        why: request.reason.clone(),
        replaced: None,
    };
    match backup_store.create_record(&pin).await {
        Ok(CreateOutcome::OursStored) => {}
        Ok(CreateOutcome::OtherExists(_)) => {
            let pin = describe_stored_pin(backup_store, backup).await;
            bail!(Conflict(format!(
                "backup {backup} is already pinned: {pin}"
            )));
        }
        Err(error) if error.may_have_succeeded() => {
            let why = error_chain(&error);
            bail!("cannot tell whether backup {backup} was pinned; run the command again: {why:#}");
        }
        Err(error) => return Err(error.into()),
    }
    match backup_store.deletion_reason(backup).await {
        Ok(None) => Ok(format!("backup {backup} is pinned")),
        Ok(Some(_)) => bail!(Conflict(format!(
            "backup {backup} was marked for deletion while it was being pinned and can no longer be restored; \
             its remaining files are kept until you run `entrypoint backup unpin {backup}`"
        ))),
        Err(why) => Err(anyhow!(
            "backup {backup} is pinned, but the check for a concurrent deletion failed: {why:#}"
        )),
    }
}

/// Unpins a backup, and returns a message that describes the removed pin. An operator's pin from before a loss stays.
pub(crate) async fn unpin_backup(
    backup_store: &BackupStore,
    store_id: &StoreId,
    backup: BackupId,
) -> Result<String> {
    let pin = removable_pin(backup_store, store_id, backup).await?;
    if let Some(earlier) = &pin.replaced {
        backup_store.replace_pin(earlier).await?;
        return Ok(format!(
            "the loss is acknowledged; backup {backup} stays pinned: {}",
            describe_pin(earlier)
        ));
    }
    let removed = backup_store
        .remove_entry(backup, BackupFolderEntry::Pin)
        .await;
    match removed? {
        true => Ok(format!(
            "backup {backup} is no longer pinned; removed pin: {}",
            describe_pin(&pin)
        )),
        false => bail!(Conflict(format!(
            "backup {backup} was just unpinned by another user"
        ))),
    }
}

/// Returns the backup's pin, if [`unpin_backup`] may remove it.
pub(super) async fn removable_pin(
    backup_store: &BackupStore,
    store_id: &StoreId,
    backup: BackupId,
) -> Result<Pin> {
    read_own_cluster_backup(backup_store, store_id, backup).await?;
    match backup_store.read_pin(backup).await {
        RecordRead::Valid(pin) => Ok(pin),
        RecordRead::Absent => bail!(Conflict(format!("backup {backup} is not pinned"))),
        // Keep an invalid pin: a newer version may have written it.
        RecordRead::Invalid(why) => bail!(Conflict(format!("{why:#}"))),
        RecordRead::Unreadable(why) => bail!("cannot read the pin of backup {backup}: {why:#}"),
    }
}

/// Checks that the backup exists and belongs to this cluster, and returns its records.
pub(super) async fn read_own_cluster_backup(
    backup_store: &BackupStore,
    store_id: &StoreId,
    backup: BackupId,
) -> Result<BackupFolder> {
    let backups = backup_store.list_backup_ids().await?;
    if !backups.contains(&backup) {
        let store = backup_store.describe_location();
        bail!(NotFound(format!("there is no backup {backup} in {store}")));
    }
    let folder = backup_store.read_all_records(backup).await;
    match catalog_entry(&folder, store_id, "").state {
        BackupState::Finished(_) | BackupState::Unfinished { .. } => Ok(folder),
        BackupState::EmptyDirectory => {
            bail!(Conflict(format!("backup {backup} is an empty directory")))
        }
        BackupState::ForeignOrInvalid(why) => bail!(Conflict(format!(
            "backup {backup} is not a valid backup of this cluster: {why:#}"
        ))),
        BackupState::Unreadable(why) => bail!("cannot read backup {backup}: {why:#}"),
    }
}

async fn describe_stored_pin(backup_store: &BackupStore, backup: BackupId) -> String {
    match backup_store.read_pin(backup).await {
        RecordRead::Valid(pin) => describe_pin(&pin),
        RecordRead::Invalid(why) => why.to_string(),
        RecordRead::Absent => "the pin has just been removed".to_owned(),
        RecordRead::Unreadable(why) => why,
    }
}

fn describe_pin(pin: &Pin) -> String {
    format!("{} (pinned at {} by {})", pin.why, pin.at, pin.pinned_by)
}
