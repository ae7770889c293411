//! How a shard snapshot enters the restic repository: as an increment of a local replica, or whole.

use std::sync::Arc;

use ::repository::{Writer, Written};
use planner::records::backup::ids::Sha256;
use qdrant_api::KnownFiles;

use crate::backup::increment::{IncrementalUpload, LocalShard, SHARD};
use crate::backup::repository::BackupRepository;
use crate::store::StoreError;
use crate::store::restic::to_store_error;

pub(in crate::backup) enum WriteDestination {
    Repository(Arc<BackupRepository>, LocalShard),
    /// For a shard on which no increment will build.
    Import(Arc<BackupRepository>),
}

/// The result of storing a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredShard {
    pub full_snapshot_bytes: u64,
    /// The restic tree that holds the snapshot.
    pub restic_tree: Sha256,
    pub bytes_from_qdrant: u64,
    pub bytes_added_to_store: u64,
}

impl StoredShard {
    fn new(written: Written, bytes_from_qdrant: u64) -> Self {
        Self {
            full_snapshot_bytes: written.size,
            restic_tree: written.tree,
            bytes_from_qdrant,
            bytes_added_to_store: written.added,
        }
    }
}

pub(super) enum OpenShardWrite {
    Repository(Arc<BackupRepository>, Box<IncrementalUpload>),
    Import(Box<Writer>),
}

impl WriteDestination {
    pub(super) fn begin(&self) -> Result<OpenShardWrite, StoreError> {
        match self {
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
            Self::Import(_) => None,
            Self::Repository(_, shard) => Some(shard.omittable_segment_files()),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        match self {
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
            Self::Repository(restic, shard) => {
                let bytes_from_qdrant = shard.bytes_from_qdrant();
                let written = restic.finish_shard_upload(*shard)?;
                Ok(StoredShard::new(written, bytes_from_qdrant))
            }
            Self::Import(writer) => {
                let written = writer.finish(SHARD).map_err(to_store_error)?;
                Ok(StoredShard::new(written, written.size))
            }
        }
    }
}
