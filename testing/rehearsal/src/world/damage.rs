//! Damages backup files: bit flips, truncation, deletion, or the wrong contents.

use std::fs;

use anyhow::{Context, Result, bail};
use planner::records::backup::layout;
use planner::records::backup::missing::{MissingReason, MissingShardOrCollection};
use planner::records::backup::{ManifestCollection, ShardUploadOutcome, UploadResultRecord};
use store::sha256;

use super::backups::Backup;

/// The kind of damage to apply to the first file of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Flips one bit in the middle of the file.
    Flip,
    /// Removes the second half of the file.
    Truncate,
    /// Deletes the file.
    Remove,
    /// Replaces the file's contents with another shard's, and updates the recorded size and hash to match.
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

    /// Damages the backup's first file.
    ///
    /// # Errors
    /// When the required files are missing from the backup or cannot be written.
    pub(crate) fn damage(&self, how: Damage) -> Result<()> {
        let manifest = self
            .manifest
            .as_ref()
            .context("the backup has no manifest")?;
        let there = manifest
            .collections
            .first()
            .context("the backup has no collections")?;
        let [first, rest @ ..] = &there.files[..] else {
            bail!("the collection has no files");
        };
        let path = self.folder.join(&first.path);
        if how == Damage::Remove {
            return fs::remove_file(&path).context("remove a file");
        }
        let mut bytes = fs::read(&path).context("read a file")?;
        let middle = bytes.len() / 2;
        match how {
            Damage::Flip => *bytes.get_mut(middle).context("the file is empty")? ^= 1,
            Damage::Truncate => bytes.truncate(middle),
            Damage::Exchange | Damage::Remove => {
                let other = rest.first().context("the collection has only one file")?;
                bytes = fs::read(self.folder.join(&other.path)).context("read a file")?;
            }
        }
        fs::write(&path, &bytes).context("write a file")?;
        if how != Damage::Exchange {
            return Ok(());
        }
        let (size, sum) = (bytes.len() as u64, Some(sha256(&bytes)));
        self.edit_manifest(&there.name.0, |entry| {
            let file = entry.files.first_mut();
            let file = file.context("the collection has no files")?;
            (file.bytes, file.sha256) = (size, sum);
            Ok(())
        })?;
        let part =
            layout::upload_result_path(there.directory_index, first.shard, first.source_peer);
        let part = self.folder.join(part);
        let text = fs::read(&part).context("read a part")?;
        let mut record: UploadResultRecord =
            serde_json::from_slice(&text).context("read a part")?;
        let ShardUploadOutcome::Stored(taken) = &mut record.outcome else {
            bail!("the part record lists no file");
        };
        (taken.bytes, taken.sha256) = (size, sum);
        let text = serde_json::to_vec(&record).context("write a part")?;
        fs::write(part, text).context("write a part")
    }
}
