//! Writes one shard of a folded backup: the base's chunks, and then a write-ahead log in place of its empty one. Qdrant
//! replays a log that it finds in a snapshot (lib/collection/src/shards/local_shard/mod.rs, `load_from_wal`).
//!
//! Like Qdrant's own snapshots, the result ends with an empty log file, so it can be the base of another fold.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use planner::backup::write_log::chain::Chain;
use planner::backup::write_log::history::BlockLocation;
use planner::backup::write_log::listing::DescriptionId;
use planner::records::backup::ids::Sha256;
use planner::records::backup::vectors::VectorDefinitions;
use repository::{Repository, Writer, Written};
use tar::{EntryType, Header};

use super::changed_indexes::ChangedIndexes;
use super::object::entries;
use super::read::Log;
use super::vector_filter::VectorFilter;
use super::wal::WalFile;
use crate::backup::increment::SHARD;
use crate::store::restic::to_store_error;
use crate::store::{Op, StoreError};
use archive::write::{BLOCK_BYTES, append, finish};

/// The size of the log files, each of which is built in memory.
const FILE_BYTES: usize = 8 << 20;
const BLOCKS_AT_ONCE: usize = 8;
/// How much of a base is read at a time, from its end.
const SEARCH_STEP: u64 = 4 << 20;
const REPLICA_STATE: &str = r#"{"is_local":true,"this_peer_id":0,"peers":{"0":"Active"}}"#;
const SHARD_CONFIG: &str = r#"{"type":"ReplicaSet"}"#;

pub(super) enum FoldError {
    CorruptBlock(BlockLocation),
    CorruptBase(Sha256),
    Other(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for FoldError {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

/// The offset of a base's last log file, which is empty, and the index of the entry that would come first in it.
fn empty_log(
    repository: &Repository,
    tree: Sha256,
    size: u64,
) -> Result<Option<(u64, u64)>, repository::Error> {
    for step in (0..size.div_ceil(SEARCH_STEP)).rev() {
        let start = step * SEARCH_STEP;
        let bytes = repository.read_range(tree, start..start + SEARCH_STEP)?;
        for (at, block) in bytes.as_chunks::<BLOCK_BYTES>().0.iter().enumerate().rev() {
            let name = block.split(|byte| *byte == 0).next().unwrap_or_default();
            if name.starts_with(b"wal/") && Header::from_byte_slice(block).as_gnu().is_some() {
                let index = str::from_utf8(name)
                    .ok()
                    .and_then(|it| it.strip_prefix("wal/closed-"));
                let index = index.and_then(|it| it.parse().ok());
                return Ok(index.map(|index| (start + (at * BLOCK_BYTES) as u64, index)));
            }
        }
    }
    Ok(None)
}

fn end_after_log(output: &mut Vec<u8>) -> anyhow::Result<()> {
    for (name, content) in [
        ("replica_state.json", REPLICA_STATE),
        ("shard_config.json", SHARD_CONFIG),
    ] {
        append(output, name, EntryType::Regular, content.as_bytes())?;
    }
    finish(output);
    Ok(())
}

/// The entries that make a snapshot of the segments before them.
pub(crate) fn end_with_empty_log() -> anyhow::Result<Vec<u8>> {
    let mut output = Vec::new();
    append(
        &mut output,
        "wal/closed-1",
        EntryType::Regular,
        &WalFile::new().bytes,
    )?;
    end_after_log(&mut output)?;
    Ok(output)
}

impl Log {
    async fn on_repository<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Repository>) -> Result<T, repository::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let repository = Arc::clone(&self.repository);
        let work = move |_: &_| work(&repository).map_err(to_store_error);
        self.store.run_on_log(Op::WriteBlob, work).await
    }

    pub(super) async fn check_base(&self, tree: Sha256) -> Result<(), FoldError> {
        match self
            .on_repository(move |it| it.may_reuse_file(tree))
            .await?
        {
            true => Ok(()),
            false => Err(FoldError::CorruptBase(tree)),
        }
    }

    /// Begins the shard with its base. Returns the index of its first entry.
    async fn begin(&self, chain: &Chain<'_>) -> Result<(Writer, u64), FoldError> {
        let base = chain.base.file();
        let Some((tree, size)) = base.and_then(|it| it.restic_tree_id.zip(Some(it.bytes))) else {
            let mut start = Vec::new();
            append(&mut start, "segments", EntryType::Directory, &[])?;
            let writer = self.on_repository(Repository::write).await?;
            // A log that begins at 0 would pass for that of a replica that has never been loaded.
            return Ok((self.push(writer, start).await?, 1));
        };
        self.check_base(tree).await?;
        let begun = self.on_repository(move |repository| {
            let Some((offset, index)) = empty_log(repository, tree, size)? else {
                return Ok(None);
            };
            let mut writer = repository.write()?;
            writer.reuse_start(tree, offset)?;
            Ok(Some((writer, index)))
        });
        match begun.await {
            Err(error) if error.is_corruption() => Err(FoldError::CorruptBase(tree)),
            begun => begun?.ok_or(FoldError::CorruptBase(tree)),
        }
    }

    async fn push(&self, mut writer: Writer, bytes: Vec<u8>) -> Result<Writer, StoreError> {
        (self.on_repository(move |_| writer.push(&bytes).map(|()| writer))).await
    }

    /// Writes the shard into the repository. Until a restic snapshot refers to it, it is pruned like any unused data.
    pub(super) async fn write_shard(
        &self,
        chain: &Chain<'_>,
        vectors: &BTreeMap<DescriptionId, VectorDefinitions>,
        filter: &mut VectorFilter,
        indexes: &mut ChangedIndexes<'_>,
    ) -> Result<Written, FoldError> {
        let (mut writer, mut index) = self.begin(chain).await?;
        let mut close = |file: &mut WalFile, output: &mut Vec<u8>| {
            let (file, name) = (
                std::mem::replace(file, WalFile::new()),
                format!("wal/closed-{index}"),
            );
            index += file.entries;
            append(output, &name, EntryType::Regular, &file.bytes)
        };
        let locations: Vec<_> = chain
            .sections
            .iter()
            .map(|it| (it.location.clone(), it.description))
            .collect();
        let mut blocks = stream::iter(locations)
            .map(|(location, description)| async move {
                let content = self.block(&location).await?;
                content
                    .zip(Some(description))
                    .ok_or(FoldError::CorruptBlock(location))
            })
            .buffered(BLOCKS_AT_ONCE);
        let (mut file, mut output) = (WalFile::new(), Vec::new());
        filter
            .first_entries()?
            .iter()
            .for_each(|entry| file.append(entry));
        while let Some(block) = blocks.next().await {
            let (content, description) = block?;
            filter.enter_section(description.and_then(|id| vectors.get(&id)));
            for entry in entries(&content).filter_map(|entry| filter.apply(entry)) {
                indexes.note(&entry);
                file.append(&entry);
            }
            if file.bytes.len() >= FILE_BYTES {
                close(&mut file, &mut output)?;
                writer = self.push(writer, std::mem::take(&mut output)).await?;
            }
        }
        for entry in indexes.last_entries()? {
            file.append(&entry);
        }
        if file.entries > 0 {
            close(&mut file, &mut output)?;
        }
        close(&mut file, &mut output)?;
        end_after_log(&mut output)?;
        let writer = self.push(writer, output).await?;
        Ok(self.on_repository(move |_| writer.finish(SHARD)).await?)
    }
}
