//! Damages backup files: bit flips, truncation, deletion, or the wrong contents.

use std::fs;

use anyhow::{Context, Result, bail};
use entrypoint::store::sha256;
use planner::records::backup::layout;
use planner::records::backup::missing::{Missing, MissingReason};
use planner::records::backup::{PartOutcome, PartRecord};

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
    /// Rewrites the manifest to report one shard of this collection as missing.
    ///
    /// # Errors
    /// When the backup has no file of this collection, or the manifest cannot be written.
    pub(crate) fn leave_out_a_shard(&self, collection: &str) -> Result<()> {
        let mut manifest = self
            .manifest
            .clone()
            .context("the backup has no manifest")?;
        let there = manifest
            .collections
            .iter_mut()
            .find(|it| it.name.0 == collection);
        let there = there.context("the backup does not contain the collection")?;
        there.complete = false;
        let shard = Some(
            there
                .files
                .pop()
                .context("the collection has no files")?
                .shard,
        );
        there.missing.push(Missing {
            shard,
            why: MissingReason::NoSource,
        });
        fs::write(
            self.folder.join(layout::MANIFEST),
            serde_json::to_vec(&manifest)?,
        )
        .context("write a manifest")
    }

    /// Gives a collection in the manifest zero shards, so that Qdrant refuses to create it.
    pub(crate) fn invalidate_config(&self, collection: &str) -> Result<()> {
        let mut manifest = self
            .manifest
            .clone()
            .context("the backup has no manifest")?;
        let shards = manifest
            .collections
            .iter_mut()
            .find(|it| it.name.0 == collection)
            .and_then(|it| it.description.as_mut())
            .and_then(|it| it.config.pointer_mut("/params/shard_number"));
        *shards.context("the backup has no configuration for the collection")? = 0.into();
        fs::write(
            self.folder.join(layout::MANIFEST),
            serde_json::to_vec(&manifest)?,
        )
        .context("write a manifest")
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
        let mut manifest = manifest.clone();
        let file = manifest.collections.first_mut();
        let file = file.and_then(|there| there.files.first_mut());
        let file = file.context("the collection has no files")?;
        (file.bytes, file.sha256) = (size, sum);
        let text = serde_json::to_vec(&manifest).context("write a manifest")?;
        fs::write(self.folder.join(layout::MANIFEST), text).context("write a manifest")?;
        let part = layout::part(there.index, first.shard, first.peer);
        let part = self.folder.join(part);
        let text = fs::read(&part).context("read a part")?;
        let mut record: PartRecord = serde_json::from_slice(&text).context("read a part")?;
        let PartOutcome::Taken(taken) = &mut record.outcome else {
            bail!("the part record lists no file");
        };
        (taken.bytes, taken.sha256) = (size, sum);
        let text = serde_json::to_vec(&record).context("write a part")?;
        fs::write(part, text).context("write a part")
    }
}
