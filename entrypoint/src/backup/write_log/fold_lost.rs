//! Folds the lost shards of a live collection, each as far as its own log goes, under the collection's present settings.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use planner::names::CollectionName;
use planner::records::backup::ids::CollectionDirectoryIndex;
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{ManifestCollection, ManifestSnapshotEntry, Sharding, layout};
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
        for _ in 0..MAX_PLANS {
            match self.entry_of_lost(name, lost, writes).await {
                Ok(entry) => return Ok(entry),
                Err(error) => self.step_around(error).await?,
            }
        }
        bail!(TOO_CORRUPT)
    }

    async fn entry_of_lost(
        &self,
        name: &CollectionName,
        lost: &LostShards,
        writes: bool,
    ) -> Result<ManifestCollection, FoldError> {
        let mut files = BTreeMap::new();
        let mut description = None;
        let listing = self.history.listing();
        if let Some(listed) = listing.and_then(|(it, _)| it.collections.get(&lost.uuid)) {
            description = Some(self.description(listed, listed.description).await?);
            for (shard, chain) in self.sources.shard_by_shard(&self.history, listed) {
                let chain = match lost.source {
                    ShardSource::BackupAlone => chain.without_log(),
                    _ => Some(chain),
                };
                if let Some(chain) = chain.filter(|_| lost.shards.contains(&shard)) {
                    let file = match writes {
                        true => self.file(listed, &chain, INDEX, shard).await?,
                        false => chain.entry(INDEX, shard),
                    };
                    files.insert(shard, file);
                }
            }
        }
        if let Some(entry) = self.backup_by_uuid(name, lost).await? {
            description = description.or_else(|| entry.description.clone());
            for file in entry
                .files
                .iter()
                .filter(|it| lost.shards.contains(&it.shard))
            {
                let is_newer = files
                    .get(&file.shard)
                    .is_none_or(|it| it.started < file.started);
                if let Some(tree) = file.restic_tree_id.filter(|_| is_newer) {
                    self.log.check_base(tree).await?;
                    let path = layout::shard_file_path(INDEX, file.shard, file.source_peer);
                    files.insert(
                        file.shard,
                        ManifestSnapshotEntry {
                            path,
                            ..file.clone()
                        },
                    );
                }
            }
        }
        let why =
            MissingReason::CollectionUnreadable("only its lost shards were folded".to_owned());
        Ok(ManifestCollection {
            has_all_shards: false,
            missing_data: vec![MissingShardOrCollection { shard: None, why }],
            description,
            files: files.into_values().collect(),
            ..empty_entry(name, INDEX)
        })
    }

    /// The newest backup that is of this very collection, also without a log that says so. With shard keys, only the log
    /// can tell that a shard's id has not gone to another key since.
    async fn backup_by_uuid(
        &self,
        name: &CollectionName,
        lost: &LostShards,
    ) -> Result<Option<&ManifestCollection>, FoldError> {
        let is_usable = |entry: &&ManifestCollection| {
            entry.name == *name
                && entry.has_all_shards
                && entry
                    .description
                    .iter()
                    .any(|it| it.sharding == Sharding::Auto)
        };
        let mut skips_newest = lost.source == ShardSource::EarlierBackupAndLog;
        let mut found = None;
        for manifest in &self.sources.backups {
            if let Some(entry) = manifest.collections.iter().find(is_usable)
                && self
                    .log
                    .store
                    .read_cluster_settings(manifest)
                    .await?
                    .uuids
                    .get(name)
                    == Some(&lost.uuid)
            {
                found = Some(entry);
                if !std::mem::take(&mut skips_newest) {
                    break;
                }
            }
        }
        Ok(found)
    }
}
