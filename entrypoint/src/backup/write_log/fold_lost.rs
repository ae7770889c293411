//! Folds the lost shards of a live collection, each as far as its own log goes, under the collection's present settings.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use anyhow::{Result, bail};
use planner::backup::write_log::lost_shards::{ShardState, StoredShards};
use planner::names::CollectionName;
use planner::records::backup::ids::{BackupId, CollectionDirectoryIndex};
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{ManifestCollection, ManifestSnapshotEntry, layout};
use planner::records::{LostShards, ShardSource};

use super::fold::{FoldBuilder, MAX_PLANS, TOO_CORRUPT, empty_entry};
use super::fold_shard::FoldError;

const INDEX: CollectionDirectoryIndex = CollectionDirectoryIndex(0);

impl FoldBuilder {
    /// The collection with the files of those lost shards that the store has. Unless it `writes` them, they are estimates.
    pub(crate) async fn lost_shards(
        &mut self,
        name: &CollectionName,
        lost: &LostShards,
        writes: bool,
    ) -> Result<ManifestCollection> {
        if lost.source == ShardSource::EarlierBackupAndLog {
            self.sources.failures.insert(name.clone(), 1);
        }
        let own = self.backups_with_uuid(name, &lost.uuid).await?;
        for _ in 0..MAX_PLANS {
            let stored = self.sources.lost_shards(&self.history, (name, lost), &own);
            match self.entry_of_lost(stored, name, writes).await {
                Ok(entry) => return Ok(entry),
                Err(error) => self.step_around(error).await?,
            }
        }
        bail!(TOO_CORRUPT)
    }

    async fn entry_of_lost(
        &self,
        stored: StoredShards<'_>,
        name: &CollectionName,
        writes: bool,
    ) -> Result<ManifestCollection, FoldError> {
        let description = match stored.listed {
            Some(listed) => Some(self.description(listed, listed.description).await?),
            None => stored.backed_up.and_then(|it| it.description.clone()),
        };
        let mut files = Vec::new();
        for (shard, state) in stored.newest {
            files.push(match state {
                ShardState::Logged(listed, chain) if writes => {
                    self.file(listed, &chain, INDEX, shard).await?
                }
                ShardState::Logged(_, chain) => chain.entry(INDEX, shard),
                ShardState::BackedUp(file) => {
                    if let Some(tree) = file.restic_tree_id {
                        self.log.check_base(tree).await?;
                    }
                    ManifestSnapshotEntry {
                        path: layout::shard_file_path(INDEX, shard, file.source_peer),
                        ..file.clone()
                    }
                }
            });
        }
        let why =
            MissingReason::CollectionUnreadable("only its lost shards were folded".to_owned());
        Ok(ManifestCollection {
            has_all_shards: false,
            missing_data: vec![MissingShardOrCollection { shard: None, why }],
            description,
            files,
            ..empty_entry(name, INDEX)
        })
    }

    /// The backups in which the collection `name` has this uuid.
    async fn backups_with_uuid(
        &mut self,
        name: &CollectionName,
        uuid: &str,
    ) -> Result<BTreeSet<BackupId>> {
        let mut found = BTreeSet::new();
        for manifest in &self.sources.backups {
            let mut entries = manifest.collections.iter();
            if !entries.any(|it| it.name == *name && it.has_all_shards) {
                continue;
            }
            let uuids = match self.uuids.entry(manifest.backup) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(self.log.store.read_cluster_settings(manifest).await?.uuids)
                }
            };
            if uuids.get(name).is_some_and(|it| it == uuid) {
                found.insert(manifest.backup);
            }
        }
        Ok(found)
    }
}
