//! Makes the backup from which lost shards are loaded.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use planner::ids::TaskId;
use planner::names::CollectionName;
use planner::records::FOLDED;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
    RESTIC_BACKUP_RECORD_FORMAT,
};
use planner::records::{LostShards, RestoreJob};
use planner::restore::fold::point_in_time_id;

use crate::backup::catalog::BackupCatalog;
use crate::backup::recovery_losses::pin_backup_with_loss;
use crate::backup::write_log::fold::FoldBuilder;
use crate::clock::now_utc;
use crate::restore::context::RestoreContext;
use crate::restore::driver::Restore;
use crate::restore::fold::KEEP;
use crate::restore::outcome::StepResult;

impl RestoreContext {
    /// An unreadable backup may be the newest one of a shard.
    async fn whole_catalog(&self) -> Result<BackupCatalog> {
        let catalog =
            BackupCatalog::read(&self.backup_store, &self.store_and_generation()?.store, "")
                .await?;
        match catalog.first_read_error() {
            Some(why) => bail!(why),
            None => Ok(catalog),
        }
    }

    pub(super) async fn free_fold_id(&self) -> Result<BackupId> {
        let (catalog, now) = (
            self.whole_catalog().await?,
            now_utc().context("system time is out of range")?,
        );
        point_in_time_id(catalog.backups(), self.backup_interval, now)
            .context("no backup id is free")
    }
}

impl Restore<'_, RestoreJob> {
    /// Writes the job's backup, or gives the job another id, or ends it for a lack of sources.
    pub(super) async fn fold_lost_shards(
        &self,
        name: &CollectionName,
        lost: &LostShards,
    ) -> StepResult<()> {
        let (context, job) = (self.context, &self.record);
        context.publish_activity(&format!(
            "Folding the write log of the lost shards of {name}"
        ));
        let catalog = context.whole_catalog().await?;
        if catalog.backups().iter().any(|it| it.id == job.backup) {
            let backup = context.free_fold_id().await?;
            return self
                .write_record(&RestoreJob {
                    backup,
                    ..job.clone()
                })
                .await;
        }
        if let Some(mut builder) =
            FoldBuilder::read_since_backup_of(&context.backup_store, catalog.backups(), name)
                .await?
        {
            let entry = builder.lost_shards(name, lost, true).await?;
            if !entry.files.is_empty() {
                return Ok(builder.store(&self.manifest_of(entry)).await?);
            }
        }
        self.give_up_shards(
            name,
            &lost.shards,
            "neither a backup nor the write log is known to have",
        )
        .await
    }

    fn manifest_of(&self, entry: ManifestCollection) -> BackupManifest {
        let backup = self.record.backup;
        BackupManifest {
            format: RESTIC_BACKUP_RECORD_FORMAT,
            backup,
            trigger: BackupTrigger::Manual,
            requester: Some(self.requester()),
            scope: BackupScope::OneCollection(entry.name.clone()),
            provenance: BackupProvenance {
                store_id: self.store_and_generation.store.clone(),
                generation: self.store_and_generation.generation.clone(),
                qdrant_version: self.context.oldest_qdrant_version(),
                image_version: env!("CARGO_PKG_VERSION").to_owned(),
                controller: TaskId(FOLDED.to_owned()),
            },
            started: backup.time(),
            ended: backup.time(),
            collections: vec![entry],
            deleted_collections: BTreeMap::new(),
        }
    }

    /// Raises the alarm that says from when writes are missing. This comes first, because a loaded shard serves at once.
    pub(super) async fn pin_lost_writes(&self, entry: &ManifestCollection) -> Result<()> {
        let (store, job) = (&self.context.backup_store, &self.record);
        let losses = entry.files.iter().map(|it| {
            format!(
                "writes since {} are missing in shard {} of {}",
                it.started, it.shard, entry.name
            )
        });
        store
            .write_expiry(job.backup, Some(job.requested_at.plus(KEEP)))
            .await?;
        pin_backup_with_loss(store, job.backup, Vec::from_iter(losses).join("; ")).await?;
        self.context
            .shared_state
            .send_modify(|it| it.signals.restore.last_pinned = Some(job.backup));
        Ok(())
    }
}
