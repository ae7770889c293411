//! Protects a backup from deletion, and ends that.
//!
//! A pin is a record in the backup, created exclusively. A deletion begins with a tombstone and
//! looks for a pin after it, and a pin looks for the tombstone afterwards: so of the two at least
//! one sees the other.

use anyhow::{Context, Result, anyhow, bail};
use planner::backup::catalog::BackupState;
use planner::backup::folder::{RecordRead, known_backup};
use planner::ids::StoreId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{FORMAT, Pin};

use super::{BackupStore, now};
use crate::log::chain;
use crate::store::Created;

/// Who pins which backup, and why.
#[derive(Debug, Clone)]
pub(crate) struct Wish {
    /// The backup.
    pub backup: BackupId,
    /// Who.
    pub owner: String,
    /// Why.
    pub reason: String,
}

/// Pins a backup, and describes the result.
pub(crate) async fn pinned(
    backup_store: &BackupStore,
    ours: &StoreId,
    wish: &Wish,
) -> Result<String> {
    let backup = wish.backup;
    if wish.owner.trim().is_empty() || wish.reason.trim().is_empty() {
        bail!("a pin needs an owner and a reason");
    }
    is_ours(backup_store, ours, backup).await?;
    if backup_store.deletion(backup).await?.is_some() {
        bail!("backup {backup} is being deleted: it counts for nothing any more");
    }
    let pin = Pin {
        format: FORMAT,
        backup,
        at: now().context("the wall clock says no time that a pin could have")?,
        by: wish.owner.clone(),
        why: wish.reason.clone(),
    };
    match backup_store.create(&pin).await {
        Ok(Created::Ours) => {}
        Ok(Created::Exists(_)) => {
            bail!(
                "backup {backup} has a pin already: {}",
                said(backup_store, backup).await
            );
        }
        Err(error) if error.is_unclear() => {
            let why = chain(&error);
            bail!("backup {backup} may be pinned or not, ask again: {why:#}");
        }
        Err(error) => return Err(error.into()),
    }
    match backup_store.deletion(backup).await {
        Ok(None) => Ok(format!("backup {backup} is pinned")),
        Ok(Some(_)) => Err(anyhow!(
            "backup {backup} got its tombstone meanwhile, and counts for nothing any more: what is left of \
             its files stays while the pin does; `entrypoint backup unpin {backup}` lets it go"
        )),
        Err(why) => Err(anyhow!(
            "backup {backup} is pinned, and whether it is being deleted is not known: {why:#}"
        )),
    }
}

/// Removes the pin of a backup, and describes it.
pub(crate) async fn unpinned(
    backup_store: &BackupStore,
    ours: &StoreId,
    backup: BackupId,
) -> Result<String> {
    is_ours(backup_store, ours, backup).await?;
    let pin = match backup_store.pin(backup).await {
        RecordRead::Good(pin) => pin,
        RecordRead::Absent => bail!("backup {backup} has no pin"),
        // It may say more than this version knows.
        RecordRead::Refused(why) => bail!("{why:#}"),
        RecordRead::Unread(why) => {
            bail!("the pin of backup {backup} is not read: {why:#}");
        }
    };
    let removed = backup_store.remove(backup, BackupEntry::Pin).await;
    match removed? {
        true => Ok(format!(
            "backup {backup} is not pinned any more: {}",
            words(&pin)
        )),
        false => Err(anyhow!("somebody else has just unpinned backup {backup}")),
    }
}

/// The backup is there, and of this cluster.
async fn is_ours(backup_store: &BackupStore, ours: &StoreId, backup: BackupId) -> Result<()> {
    let backups = backup_store.backups().await?;
    if !backups.contains(&backup) {
        bail!("there is no backup {backup} in {}", backup_store.describe());
    }
    let folder = backup_store.folder(backup).await;
    match known_backup(&folder, ours, "").state {
        BackupState::Made(_) | BackupState::Unfinished { .. } => Ok(()),
        BackupState::Bare => Err(anyhow!("backup {backup} is an empty folder")),
        BackupState::Foreign(why) => Err(anyhow!("backup {backup} is not ours: {why:#}")),
        BackupState::Unread(why) => Err(anyhow!("backup {backup} is not read: {why:#}")),
    }
}

async fn said(backup_store: &BackupStore, backup: BackupId) -> String {
    match backup_store.pin(backup).await {
        RecordRead::Good(pin) => words(&pin),
        RecordRead::Refused(why) => why.to_string(),
        RecordRead::Absent => "it has just gone".to_owned(),
        RecordRead::Unread(why) => why,
    }
}

fn words(pin: &Pin) -> String {
    format!("{} since {}, by {}", pin.why, pin.at, pin.by)
}
