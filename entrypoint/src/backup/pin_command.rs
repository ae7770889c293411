//! `entrypoint backup pin` and `unpin`: protects a backup from deletion, and ends that.
//!
//! A pin is a record in the backup, created exclusively. A deletion begins with a tombstone and
//! looks for a pin after it, and a pin looks for the tombstone afterwards: so of the two at least
//! one sees the other.

use std::time::Duration;

use planner::backup::catalog::BackupState;
use planner::backup::folder::{RecordRead, known_backup};
use planner::ids::StoreId;
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::BackupEntry;
use planner::records::backup::{FORMAT, Pin, Tombstone};

use super::catalog::at_rest;
use super::{BackupStore, now};
use crate::config::Config;
use crate::log::chain;
use crate::store::{self, Created};

/// Who pins which backup, and why.
#[derive(Debug, Clone)]
pub struct Wish {
    /// The backup.
    pub backup: BackupId,
    /// Who.
    pub owner: String,
    /// Why.
    pub reason: String,
}

/// `backup pin`. Exit code 0, or 1 when the backup is not pinned, or is being deleted all the
/// same.
pub async fn pin(config: &Config, wish: &Wish) -> u8 {
    pin_as(config, wish, false).await
}

pub(crate) async fn pin_as(config: &Config, wish: &Wish, json: bool) -> u8 {
    let done = async {
        let (backup_store, ours) = open(config).await?;
        pinned(&backup_store, &ours, wish).await
    };
    end(done.await, json)
}

/// `backup unpin`. Exit code 0, or 1 when there may still be a pin.
pub async fn unpin(config: &Config, backup: BackupId) -> u8 {
    unpin_as(config, backup, false).await
}

pub(crate) async fn unpin_as(config: &Config, backup: BackupId, json: bool) -> u8 {
    let done = async {
        let (backup_store, ours) = open(config).await?;
        unpinned(&backup_store, &ours, backup).await
    };
    end(done.await, json)
}

fn end(done: Result<String, String>, json: bool) -> u8 {
    match done {
        Ok(line) => {
            crate::cli::say_done(&line, json);
            0
        }
        Err(why) => {
            eprintln!("entrypoint: backup: {why}");
            1
        }
    }
}

async fn open(config: &Config) -> Result<(BackupStore, StoreId), String> {
    let store = store::open(&config.store, &config.aws).map_err(|error| chain(&error))?;
    let ours = super::command::store_id(config, &store).await?;
    let backup_store = BackupStore::of(config, store).map_err(|error| chain(&error))?;
    Ok((backup_store, ours))
}

pub(super) async fn pinned(
    backup_store: &BackupStore,
    ours: &StoreId,
    wish: &Wish,
) -> Result<String, String> {
    let backup = wish.backup;
    if wish.owner.trim().is_empty() || wish.reason.trim().is_empty() {
        return Err("a pin needs an owner and a reason".to_owned());
    }
    is_ours(backup_store, ours, backup).await?;
    if is_going(backup_store, backup).await? {
        return Err(format!(
            "backup {backup} is being deleted: it counts for nothing any more"
        ));
    }
    let pin = Pin {
        format: FORMAT,
        backup,
        at: now().ok_or("the wall clock says no time that a pin could have")?,
        by: wish.owner.clone(),
        why: wish.reason.clone(),
    };
    match backup_store.create(&pin).await {
        Ok(Created::Ours) => {}
        Ok(Created::Exists(_)) => {
            return Err(format!(
                "backup {backup} has a pin already: {}",
                said(backup_store, backup).await
            ));
        }
        Err(error) if error.is_unclear() => {
            let why = chain(&error);
            return Err(format!(
                "backup {backup} may be pinned or not, ask again: {why}"
            ));
        }
        Err(error) => return Err(chain(&error)),
    }
    match is_going(backup_store, backup).await {
        Ok(false) => Ok(format!("backup {backup} is pinned")),
        Ok(true) => Err(format!(
            "backup {backup} got its tombstone meanwhile, and counts for nothing any more: what is left of \
             its files stays while the pin does; `entrypoint backup unpin {backup}` lets it go"
        )),
        Err(why) => Err(format!(
            "backup {backup} is pinned, and whether it is being deleted is not known: {why}"
        )),
    }
}

pub(super) async fn unpinned(
    backup_store: &BackupStore,
    ours: &StoreId,
    backup: BackupId,
) -> Result<String, String> {
    is_ours(backup_store, ours, backup).await?;
    let pin = match backup_store.read::<Pin>(backup, BackupEntry::Pin).await {
        RecordRead::Good(pin) => pin,
        RecordRead::Absent => return Err(format!("backup {backup} has no pin")),
        // It may say more than this version knows.
        RecordRead::Refused(why) => return Err(why.to_string()),
        RecordRead::Unread(why) => {
            return Err(format!("the pin of backup {backup} is not read: {why}"));
        }
    };
    let removed = backup_store.remove(backup, BackupEntry::Pin).await;
    match removed.map_err(|error| chain(&error))? {
        true => Ok(format!(
            "backup {backup} is not pinned any more: {}",
            words(&pin)
        )),
        false => Err(format!("somebody else has just unpinned backup {backup}")),
    }
}

/// Whether it has a tombstone. One that is not believed is one: somebody wants the backup gone.
async fn is_going(backup_store: &BackupStore, backup: BackupId) -> Result<bool, String> {
    match backup_store
        .read::<Tombstone>(backup, BackupEntry::Tombstone)
        .await
    {
        RecordRead::Absent => Ok(false),
        RecordRead::Good(_) | RecordRead::Refused(_) => Ok(true),
        RecordRead::Unread(why) => Err(why),
    }
}

/// The backup is there, and of this cluster.
async fn is_ours(
    backup_store: &BackupStore,
    ours: &StoreId,
    backup: BackupId,
) -> Result<(), String> {
    let backups = backup_store
        .backups()
        .await
        .map_err(|error| chain(&error))?;
    if !backups.contains(&backup) {
        return Err(format!(
            "there is no backup {backup} in {}",
            backup_store.describe()
        ));
    }
    let folder = backup_store
        .folder(backup)
        .await
        .under(at_rest(Duration::ZERO));
    match known_backup(&folder, ours, "").state {
        BackupState::Made(_) | BackupState::Unfinished { .. } => Ok(()),
        BackupState::Bare => Err(format!("backup {backup} is an empty folder")),
        BackupState::Foreign(why) => Err(format!("backup {backup} is not ours: {why}")),
        BackupState::Unread(why) => Err(format!("backup {backup} is not read: {why}")),
    }
}

async fn said(backup_store: &BackupStore, backup: BackupId) -> String {
    match backup_store.read::<Pin>(backup, BackupEntry::Pin).await {
        RecordRead::Good(pin) => words(&pin),
        RecordRead::Refused(why) => why.to_string(),
        RecordRead::Absent => "it has just gone".to_owned(),
        RecordRead::Unread(why) => why,
    }
}

fn words(pin: &Pin) -> String {
    format!("{} since {}, by {}", pin.why, pin.at, pin.by)
}
