//! Resolves `latest` in the `backup` commands: the newest restorable backup that no restore has made.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use planner::backup::folder::RecordRead;
use planner::records::backup::ids::BackupId;

use super::args::BackupOrLatest;
use super::control_port::ControlPort;
use super::output::errln;
use super::{backup, collections};
use crate::backup::BackupStore;
use crate::store::DirectoryStore;

impl BackupOrLatest {
    /// With `collection`, only the backups count from which that can be restored.
    pub(super) async fn resolve(
        self,
        port: &ControlPort,
        collection: Option<&str>,
    ) -> Result<BackupId> {
        if let Self::Named(backup) = self {
            return Ok(backup);
        }
        let mut backups = backup::catalog(port).await?.backups;
        backups.retain(|it| it.restorable && !it.made_by_restore);
        if let Some(name) = collection {
            let list = collections::read_one(port, name).await?;
            let own = || list.collections.iter().flat_map(|it| &it.backups);
            backups.retain(|it| own().any(|own| own.backup == it.backup && own.restorable));
            ensure!(
                !backups.is_empty(),
                "found no backup of collection {name:?}: see `entrypoint collections`"
            );
        }
        let latest = backups
            .last()
            .context("no backup can be `latest`: see `entrypoint backup list`")?;
        Ok(announced(latest.backup))
    }

    /// Looks in the copy of a store instead, if one is given. That may belong to any cluster, so it has no catalog.
    pub(super) async fn resolve_in(
        self,
        port: &ControlPort,
        copy: Option<&Path>,
    ) -> Result<BackupId> {
        let (Self::Latest, ControlPort::Local(config), Some(copy)) = (self, port, copy) else {
            return self.resolve(port, None).await;
        };
        let store = BackupStore::from_config(config, Arc::new(DirectoryStore::new(copy)));
        for backup in store.list_backup_ids().await?.into_iter().rev() {
            match store.read_manifest(backup).await {
                RecordRead::Absent => {}
                RecordRead::Valid(it) if it.kind().is_made_by_a_restore() => {}
                // The verification reports a manifest that is invalid or unreadable.
                _ => return Ok(announced(backup)),
            }
        }
        bail!(
            "{} has no finished backup, so nothing was checked",
            copy.display()
        )
    }
}

fn announced(backup: BackupId) -> BackupId {
    errln!("The latest backup is {backup}");
    backup
}
