//! Damages backups: their packs in the restic repository, or their records.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use planner::records::backup::layout;
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{ManifestCollection, ShardUploadOutcome, UploadResultRecord};

use super::backups::Backup;

/// The kind of damage to a backup. Earlier backups stay intact, because only the packs that it has added are changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Flips one bit of each pack.
    Flip,
    /// Removes the second half of each pack.
    Truncate,
    /// Deletes each pack.
    Remove,
    /// Makes the records name the second shard's data for the first shard, so that every hash is still right.
    Exchange,
}

impl Backup {
    /// Rewrites the manifest with `edit` applied to the entry of this collection.
    fn edit_manifest(
        &self,
        collection: &str,
        edit: impl FnOnce(&mut ManifestCollection) -> Result<()>,
    ) -> Result<()> {
        let mut manifest = self
            .manifest
            .clone()
            .context("the backup has no manifest")?;
        let mut entries = manifest.collections.iter_mut();
        let entry = entries.find(|it| it.name.0 == collection);
        edit(entry.context("the backup does not contain the collection")?)?;
        let text = serde_json::to_vec(&manifest)?;
        fs::write(self.folder.join(layout::MANIFEST_FILE), text).context("write a manifest")
    }

    /// Rewrites the manifest to report one shard of this collection as missing.
    ///
    /// # Errors
    /// When the backup has no file of this collection, or the manifest cannot be written.
    pub(crate) fn leave_out_a_shard(&self, collection: &str) -> Result<()> {
        self.edit_manifest(collection, |entry| {
            let file = entry.files.pop().context("the collection has no files")?;
            entry.has_all_shards = false;
            entry.missing_data.push(MissingShardOrCollection {
                shard: Some(file.shard),
                why: MissingReason::NoEligibleSourceReplica,
            });
            Ok(())
        })
    }

    /// Gives a collection in the manifest zero shards, so that Qdrant refuses to create it.
    pub(crate) fn invalidate_config(&self, collection: &str) -> Result<()> {
        self.edit_manifest(collection, |entry| {
            let description = entry.description.as_mut();
            let shards = description.and_then(|it| it.config.pointer_mut("/params/shard_number"));
            *shards.context("the backup has no configuration for the collection")? = 0.into();
            Ok(())
        })
    }

    /// # Errors
    /// When the required files are missing from the backup or cannot be written.
    pub(crate) fn damage(&self, how: Damage) -> Result<()> {
        match how {
            Damage::Flip => self.edit_added_packs(|bytes| {
                *bytes.first_mut().context("a pack is empty")? ^= 1;
                Ok(())
            }),
            Damage::Truncate => self.edit_added_packs(|bytes| {
                bytes.truncate(bytes.len() / 2);
                Ok(())
            }),
            Damage::Remove => {
                let packs = self.added_packs()?;
                let removed = packs.iter().try_for_each(fs::remove_file);
                removed.context("remove a pack")
            }
            Damage::Exchange => self.exchange_shard(),
        }
    }

    /// The packs that were written between the plan and the manifest. Fails if there are none.
    fn added_packs(&self) -> Result<Vec<PathBuf>> {
        let written = |path: &Path| fs::metadata(path).and_then(|it| it.modified());
        let from = written(&self.folder.join(layout::PLAN_FILE))?;
        let during = from..=written(&self.folder.join(layout::MANIFEST_FILE))?;
        let mut packs = Vec::new();
        for folder in fs::read_dir(self.folder.join("../../restic/data"))? {
            for pack in fs::read_dir(folder?.path())? {
                let pack = pack?.path();
                if during.contains(&written(&pack)?) {
                    packs.push(pack);
                }
            }
        }
        ensure!(!packs.is_empty(), "backup {} has added no pack", self.id);
        Ok(packs)
    }

    fn edit_added_packs(&self, edit: fn(&mut Vec<u8>) -> Result<()>) -> Result<()> {
        for pack in self.added_packs()? {
            let mut bytes = fs::read(&pack).context("read a pack")?;
            edit(&mut bytes)?;
            fs::write(&pack, bytes).context("write a pack")?;
        }
        Ok(())
    }

    fn exchange_shard(&self) -> Result<()> {
        let manifest = self
            .manifest
            .as_ref()
            .context("the backup has no manifest")?;
        let collection = manifest
            .collections
            .first()
            .context("the backup has no collections")?;
        let [first, second, ..] = &collection.files[..] else {
            bail!("the collection has fewer than two files");
        };
        self.edit_manifest(&collection.name.0, |entry| {
            let file = entry.files.first_mut();
            let file = file.context("the collection has no files")?;
            file.bytes = second.bytes;
            file.restic_tree_id = second.restic_tree_id;
            Ok(())
        })?;
        let part =
            layout::upload_result_path(collection.directory_index, first.shard, first.source_peer);
        let part = self.folder.join(part);
        let text = fs::read(&part).context("read a part")?;
        let mut record: UploadResultRecord =
            serde_json::from_slice(&text).context("read a part")?;
        let ShardUploadOutcome::Stored(stored) = &mut record.outcome else {
            bail!("the part record lists no file");
        };
        stored.bytes = second.bytes;
        stored.restic_tree_id = second.restic_tree_id;
        let text = serde_json::to_vec(&record).context("write a part")?;
        fs::write(part, text).context("write a part")
    }
}
