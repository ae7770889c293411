//! Where a shard snapshot is stored: as a plain file in the backup's directory, or in the restic repository.

use std::sync::Arc;

use planner::records::backup::ids::Sha256;
use qdrant_api::KnownFiles;

use crate::backup::increment::{Increment, LocalShard};
use crate::backup::repository::{BackupRepository, to_store_error};
use crate::store::{BlobWriter, Key, Store, StoreError};

pub(in crate::backup) enum Target {
    /// A plain file in the backup's directory.
    File(Arc<dyn Store>),
    Repository(Arc<BackupRepository>, LocalShard),
}

/// The result of storing a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredShard {
    /// The size of the shard's full snapshot.
    pub size: u64,
    /// The snapshot's hash, if it is stored as a plain file.
    pub sha256: Option<Sha256>,
    /// The restic tree that holds the snapshot, if it is stored in the repository.
    pub tree: Option<Sha256>,
    /// The number of snapshot bytes received from Qdrant.
    pub read: u64,
    /// The bytes added to the store.
    pub added: u64,
}

/// A shard being written.
pub(super) enum OpenWrite {
    File(Box<dyn BlobWriter>),
    Repository(Arc<BackupRepository>, Box<Increment>),
}

impl Target {
    pub(super) fn begin(&self, key: &Key) -> Result<OpenWrite, StoreError> {
        match self {
            Self::File(store) => {
                store.reserve()?;
                store.begin(key).map(OpenWrite::File)
            }
            Self::Repository(restic, local) => {
                let shard = Box::new(restic.begin(local)?);
                Ok(OpenWrite::Repository(Arc::clone(restic), shard))
            }
        }
    }
}

impl OpenWrite {
    pub(super) fn unchanged_files(&self) -> Option<KnownFiles> {
        match self {
            Self::File(_) => None,
            Self::Repository(_, shard) => Some(shard.unchanged_files()),
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        match self {
            Self::File(writer) => writer.write(bytes),
            Self::Repository(_, shard) => shard.write(bytes).map_err(to_store_error),
        }
    }

    pub(super) fn finish(self) -> Result<StoredShard, StoreError> {
        match self {
            Self::File(writer) => writer.finish().map(|stored| StoredShard {
                size: stored.size,
                sha256: Some(stored.sha256),
                tree: None,
                read: stored.size,
                added: stored.size,
            }),
            Self::Repository(restic, shard) => {
                let read = shard.read();
                restic.finish(*shard).map(|written| StoredShard {
                    size: written.size,
                    sha256: None,
                    tree: Some(written.tree),
                    read,
                    added: written.added,
                })
            }
        }
    }
}
