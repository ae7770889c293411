//! The times at which manual backups are deleted. They are stored apart from the backups, in `expiries/`, because
//! a backup's directory is never removed while it has a file that is not part of the backup format.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use planner::backup::catalog::CatalogedBackup;
use planner::backup::folder::catalog_entry;
use planner::backup::prune::manual::{
    DeletionRefusal, has_expired, implied_expiry, may_delete_on_request,
};
use planner::ids::{StoreId, TaskId};
use planner::records::backup::FORMAT;
use planner::records::backup::ids::BackupId;
use planner::records::check_required_fields;
use planner::time::Utc;
use qdrant_api::Client;
use serde::{Deserialize, Serialize};

use super::BackupStore;
use super::delete::{ensure_deletable, mark_deleted};
use super::error::RequestRejection::Conflict;
use super::pin::read_own_cluster_backup;
use super::restore_records::backups_in_use;
use crate::events;
use crate::store::{Key, Op, Prefix};

const FOLDER: &str = "expiries";

#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    at: Utc,
}

fn key(backup: BackupId) -> Result<Key> {
    Ok(Key::new(format!("{FOLDER}/{backup}.json"))?)
}

impl BackupStore {
    /// The backup's expiry. An invalid record counts as none, which keeps the backup.
    pub(crate) async fn expiry(&self, backup: BackupId) -> Result<Option<Utc>> {
        let key = key(backup)?;
        let read = self.call_store(Op::Read, key.to_string(), move |store| store.read(&key));
        let record = read.await?;
        let value = record.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let value = value.filter(|it| check_required_fields(it).is_ok());
        let record = value.and_then(|it| serde_json::from_value::<Record>(it).ok());
        Ok(record.filter(|it| it.format == FORMAT).map(|it| it.at))
    }

    pub(crate) async fn expiries(&self) -> Result<BTreeMap<BackupId, Utc>> {
        let prefix = Prefix::new(FOLDER)?;
        let keys = self.call_store(Op::List, FOLDER.to_owned(), move |store| {
            store.list(&prefix)
        });
        let mut all = BTreeMap::new();
        for key in keys.await? {
            let backup = key.name().strip_suffix(".json");
            if let Some(backup) = backup.and_then(|name| name.parse().ok()) {
                all.extend(self.expiry(backup).await?.map(|at| (backup, at)));
            }
        }
        Ok(all)
    }

    pub(crate) async fn write_expiry(&self, backup: BackupId, at: Option<Utc>) -> Result<()> {
        let key = key(backup)?;
        let path = key.to_string();
        let Some(at) = at else {
            let removed = self.call_store(Op::Remove, path, move |store| store.remove(&key));
            return Ok(removed.await.map(drop)?);
        };
        let record = serde_json::to_vec(&Record { format: FORMAT, at })?;
        let written = self.call_store(Op::Put, path, move |store| store.put(&key, &record));
        Ok(written.await?)
    }
}

/// Sets or removes the expiry of a manual backup, and returns a message for the operator.
pub(crate) async fn set_expiry(
    store: &BackupStore,
    store_id: &StoreId,
    backup: BackupId,
    at: Option<Utc>,
) -> Result<String> {
    let folder = read_own_cluster_backup(store, store_id, backup).await?;
    let pinned = match may_delete_on_request(&catalog_entry(&folder, store_id, ""), false) {
        Ok(()) => "",
        Err(DeletionRefusal::Pinned) => ", unless it is still pinned",
        Err(why) => bail!(Conflict(format!("backup {backup} cannot expire: {why}"))),
    };
    store.write_expiry(backup, at).await?;
    // The leader may have read the former expiry just before.
    if store.deletion_reason(backup).await?.is_some() {
        bail!(Conflict(format!("backup {backup} has already expired")));
    }
    Ok(match at {
        Some(at) => format!("backup {backup} is deleted after {at}{pinned}"),
        None => format!("backup {backup} is kept until you delete it"),
    })
}

/// Marks the expired manual backups as deleted, and drops the expiries of backups that are gone.
pub(super) async fn delete_expired(
    store: &BackupStore,
    qdrant: &Client,
    store_id: &StoreId,
    task: &TaskId,
    backups: &[CatalogedBackup],
) -> Result<()> {
    let implied = backups
        .iter()
        .filter_map(|it| Some((it.id, implied_expiry(it.id, it.contents())?)));
    let mut expiries = BTreeMap::from_iter(implied);
    expiries.extend(store.expiries().await?);
    for (backup, at) in expiries {
        let Some(known) = backups.iter().find(|known| known.id == backup) else {
            if !store.list_backup_ids().await?.contains(&backup) {
                store.write_expiry(backup, None).await?;
            }
            continue;
        };
        if !has_expired(at, backups) || may_delete_on_request(known, false).is_err() {
            continue;
        }
        let context = || format!("Keeping the expired backup {backup}");
        match ensure_deletable(store, qdrant, store_id, backup).await {
            // It has been pinned, or it waits for the end of a restore.
            Err(refusal) if matches!(refusal.downcast_ref(), Some(Conflict(_))) => continue,
            checked => checked.with_context(context)?,
        }
        let in_use = backups_in_use(qdrant, backups).await;
        if in_use.with_context(context)?.contains(&backup) {
            continue;
        }
        let implied = implied_expiry(backup, known.contents());
        if store.expiry(backup).await?.or(implied) == Some(at) {
            let why = format!("it expired at {at}");
            mark_deleted(store, store_id, backup, task, &why).await?;
            tracing::info!(
                event = events::BACKUP_DELETED,
                "Deleted backup {backup}: {why}"
            );
        }
    }
    Ok(())
}
