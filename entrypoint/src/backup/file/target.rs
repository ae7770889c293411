//! Where a shard snapshot is stored: as a plain file in the backup's directory, or in the restic repository.

use std::sync::Arc;

use ::repository::{Writer, Written};
use planner::records::backup::ids::Sha256;
use qdrant_api::KnownFiles;

use crate::backup::increment::{IncrementalUpload, LocalShard, SHARD};
use crate::backup::repository::BackupRepository;
use crate::store::restic::to_store_error;
use crate::store::{HashingWriter, Key, Store, StoreError};

pub(in crate::backup) enum WriteDestination {
    /// A plain file in the backup's directory.
    PlainFile(Arc<dyn Store>),
    Repository(Arc<BackupRepository>, LocalShard),
    /// The repository, for a shard on which no increment will build.
    Import(Arc<BackupRepository>),
}

/// The result of storing a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredShard {
    pub full_snapshot_bytes: u64,
    /// The snapshot's hash, if it is stored as a plain file.
    pub sha256: Option<Sha256>,
    /// The restic tree that holds the snapshot, if it is stored in the repository.
    pub restic_tree: Option<Sha256>,
    pub bytes_from_qdrant: u64,
    pub bytes_added_to_store: u64,
}

impl StoredShard {
    fn in_repository(written: Written, bytes_from_qdrant: u64) -> Self {
        Self {
            full_snapshot_bytes: written.size,
            sha256: None,
            restic_tree: Some(written.tree),
            bytes_from_qdrant,
            bytes_added_to_store: written.added,
        }
    }
}

pub(super) enum OpenShardWrite {
    PlainFile(Box<HashingWriter>),
    Repository(Arc<BackupRepository>, Box<IncrementalUpload>),
    Import(Box<Writer>),
}

impl WriteDestination {
    pub(super) fn begin(&self, key: &Key) -> Result<OpenShardWrite, StoreError> {
        match self {
            Self::PlainFile(store) => {
                store.reserve()?;
                let writer = HashingWriter::new(store.begin(key)?);
                Ok(OpenShardWrite::PlainFile(Box::new(writer)))
            }
            Self::Repository(restic, local) => {
                let shard = Box::new(restic.begin_shard_upload(local)?);
                Ok(OpenShardWrite::Repository(Arc::clone(restic), shard))
            }
            Self::Import(restic) => {
                let writer = restic.open_or_create()?.write().map_err(to_store_error)?;
                Ok(OpenShardWrite::Import(Box::new(writer)))
            }
        }
    }
}

impl OpenShardWrite {
    pub(super) fn omittable_segment_files(&self) -> Option<KnownFiles> {
        match self {
            Self::PlainFile(_) | Self::Import(_) => None,
            Self::Repository(_, shard) => Some(shard.omittable_segment_files()),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        match self {
            Self::PlainFile(writer) => writer.write(bytes),
            Self::Repository(_, shard) => shard.write(bytes).map_err(to_store_error),
            Self::Import(writer) => writer.push(bytes).map_err(to_store_error),
        }
    }

    /// Ends a write that cannot finish. A backup's next attempt goes on from what it has stored.
    pub(super) fn abandon(self) {
        if let Self::Repository(restic, shard) = self {
            restic.abandon_shard_upload(*shard);
        }
    }

    pub(super) fn finish(self) -> Result<StoredShard, StoreError> {
        match self {
            Self::PlainFile(writer) => writer.finish().map(|stored| StoredShard {
                full_snapshot_bytes: stored.size,
                sha256: Some(stored.sha256),
                restic_tree: None,
                bytes_from_qdrant: stored.size,
                bytes_added_to_store: stored.size,
            }),
            Self::Repository(restic, shard) => {
                let bytes_from_qdrant = shard.bytes_from_qdrant();
                let written = restic.finish_shard_upload(*shard)?;
                Ok(StoredShard::in_repository(written, bytes_from_qdrant))
            }
            Self::Import(writer) => {
                let written = writer.finish(SHARD).map_err(to_store_error)?;
                Ok(StoredShard::in_repository(written, written.size))
            }
        }
    }
}
