//! Makes the backups from which lost shards are loaded.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::{Context, Result, bail, ensure};
use planner::backup::write_log::upkeep::reference_for;
use planner::ids::TaskId;
use planner::names::CollectionName;
use planner::records::FOLDED;
use planner::records::backup::ids::BackupId;
use planner::records::backup::{
    BackupManifest, BackupProvenance, BackupScope, BackupTrigger, ManifestCollection,
    RESTIC_BACKUP_RECORD_FORMAT,
};
use planner::records::{Loss, RestoreJob};
use planner::restore::fold::free_ids;
use planner::restore::lost_shard_rounds::given_up;
use planner::restore::lost_shards::{Losses, losses, with_losses};

use super::round::CollectionToLoad;
use crate::backup::catalog::BackupCatalog;
use crate::backup::recovery_losses::pin_backup_with_loss;
use crate::backup::write_log::fold::FoldBuilder;
use crate::clock::now_utc;
use crate::restore::context::RestoreContext;
use crate::restore::driver::Restore;
use crate::restore::fold::KEEP;
use crate::restore::outcome::StepResult;
use crate::restore::rollback::list;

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

    /// Ids that neither a backup nor one of `losses` has.
    pub(super) async fn free_fold_ids(
        &self,
        count: usize,
        losses: &Losses,
    ) -> Result<Vec<BackupId>> {
        let catalog = self.whole_catalog().await?;
        let now = now_utc().context("system time is out of range")?;
        let free = free_ids(catalog.backups(), self.backup_interval, now);
        let free = free.filter(|id| losses.values().all(|it| it.backup != *id));
        let ids = Vec::from_iter(free.take(count));
        ensure!(ids.len() == count, "no backup id is free");
        Ok(ids)
    }
}

impl Restore<'_, RestoreJob> {
    /// The backup of a loss, if an earlier step has folded it.
    pub(super) async fn fold_of(
        &self,
        name: &CollectionName,
        loss: &Loss,
    ) -> Result<Option<BackupManifest>> {
        let own = self.own_fold(loss.backup).await?;
        Ok(own.filter(|it| it.scope == BackupScope::OneCollection(name.clone())))
    }

    /// Writes the backup of each loss, or gives it another id, or gives it up for a lack of sources.
    pub(super) async fn fold_lost_shards(&self, unfolded: Losses) -> StepResult<()> {
        let context = self.context;
        context.publish_activity(&format!(
            "Folding the write log of the lost shards of {}",
            list(unfolded.keys())
        ));
        let catalog = context.whole_catalog().await?;
        let backups = catalog.backups();
        let (taken, free): (Losses, Losses) = (unfolded.into_iter())
            .partition(|(_, loss)| backups.iter().any(|it| it.id == loss.backup));
        let mut changed = Losses::new();
        // Nearly always there is one, so that the log is read once.
        let mut builders = BTreeMap::new();
        for (name, loss) in free {
            let reference = reference_for(backups, &name);
            let builder = match builders.entry(reference) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(
                    FoldBuilder::read(&context.backup_store, backups, reference, None).await?,
                ),
            };
            if let Some(builder) = builder {
                let entry = builder.lost_shards(&name, &loss.lost, true).await?;
                if !entry.files.is_empty() {
                    builder.store(&self.manifest_of(loss.backup, entry)).await?;
                    continue;
                }
            }
            changed.insert(name, given_up(&loss));
        }
        if !taken.is_empty() {
            let ids = context
                .free_fold_ids(taken.len(), &losses(&self.record))
                .await?;
            let moved = taken.into_iter().zip(ids);
            changed.extend(moved.map(|((name, loss), backup)| (name, Loss { backup, ..loss })));
        }
        match changed.is_empty() {
            true => Ok(()),
            false => self.write_record(&with_losses(&self.record, changed)).await,
        }
    }

    fn manifest_of(&self, backup: BackupId, entry: ManifestCollection) -> BackupManifest {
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

    /// Raises the alarm that says from when writes are missing, for the folds that have had no round. This comes first,
    /// because a loaded shard serves at once.
    pub(super) async fn pin_lost_writes(&self, collections: &[CollectionToLoad<'_>]) -> Result<()> {
        let store = &self.context.backup_store;
        let new = Vec::from_iter(collections.iter().filter(|it| it.open.loss.lost.round == 0));
        let Some(pinned) = new.first().map(|it| it.fold.backup) else {
            return Ok(());
        };
        let mut losses = Vec::new();
        for CollectionToLoad { fold, entry, .. } in new {
            store
                .write_expiry(fold.backup, Some(self.record.requested_at.plus(KEEP)))
                .await?;
            losses.extend(entry.files.iter().map(|it| {
                let writes = match it.started.unix_seconds() {
                    0 => "all writes".to_owned(),
                    _ => format!("writes since {}", it.started),
                };
                format!(
                    "{writes} may be missing in shard {} of {}",
                    it.shard, entry.name
                )
            }));
        }
        pin_backup_with_loss(store, pinned, losses.join("; ")).await?;
        self.context
            .shared_state
            .send_modify(|it| it.status.restore.unread_pin = Some(pinned));
        Ok(())
    }
}
