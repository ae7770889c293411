//! A store that refuses every write, for reading the backups of another cluster.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::{
    BlobReader, BlobWriter, CreateOutcome, Key, ListedBlob, Op, Prefix, Store, StoreError,
    UnfinishedBlob,
};

/// A store wrapper that forwards reads to the inner store and refuses all other calls.
pub struct ReadOnlyStore(pub Arc<dyn Store>);

impl ReadOnlyStore {
    fn refuse<T>(&self, op: Op, path: &str) -> Result<T, StoreError> {
        Err(StoreError::ForeignStoreWriteRefused {
            op,
            path: path.to_owned(),
            store: self.describe(),
        })
    }
}

/// Replaces a permission error, whose message asks for write access, with one that asks only for read access.
fn read_error(error: StoreError) -> StoreError {
    match error {
        StoreError::Permission { op, path, source } => {
            StoreError::ForeignStoreReadDenied { op, path, source }
        }
        other => other,
    }
}

impl Store for ReadOnlyStore {
    fn describe(&self) -> String {
        self.0.describe()
    }

    fn blob_timeout(&self) -> Duration {
        self.0.blob_timeout()
    }

    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.read(key).map_err(read_error)
    }

    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        self.0.list(prefix).map_err(read_error)
    }

    fn is_listed(&self, key: &Key) -> Result<bool, StoreError> {
        self.0.is_listed(key).map_err(read_error)
    }

    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        self.0.folders(prefix).map_err(read_error)
    }

    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        self.0.blob(key).map_err(read_error)
    }

    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.piece(key, offset, length).map_err(read_error)
    }

    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ListedBlob) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.0.blobs(prefix, each).map_err(read_error)
    }

    fn create(&self, key: &Key, _: &[u8]) -> Result<CreateOutcome, StoreError> {
        self.refuse(Op::Create, key.as_str())
    }

    fn put(&self, key: &Key, _: &[u8]) -> Result<(), StoreError> {
        self.refuse(Op::Put, key.as_str())
    }

    fn remove(&self, key: &Key) -> Result<bool, StoreError> {
        self.refuse(Op::Remove, key.as_str())
    }

    fn reserve(&self) -> Result<(), StoreError> {
        self.refuse(Op::WriteBlob, "the reserve")
    }

    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        self.refuse(Op::WriteBlob, key.as_str())
    }

    fn settle(&self, key: &Key) -> Result<(), StoreError> {
        self.refuse(Op::PublishBlob, key.as_str())
    }

    fn prune(&self, _: &Prefix) {}

    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError> {
        self.refuse(Op::Remove, key.as_str())
    }

    /// Refused like a write, because a directory store may create a file here to read the file server's clock.
    fn leftovers(&self, prefix: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError> {
        self.refuse(Op::Remove, prefix.as_str())
    }

    fn remove_leftover(&self, leftover: &UnfinishedBlob, _: Duration) -> Result<bool, StoreError> {
        self.refuse(Op::Remove, leftover.key.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;

    use super::*;
    use crate::DirectoryStore;

    #[test]
    fn reads_pass_and_every_write_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("old"), "bytes").unwrap();
        fs::create_dir(dir.path().join("empty")).unwrap();
        let store = ReadOnlyStore(Arc::new(DirectoryStore::new(dir.path())));
        let (old, new) = (Key::new("old").unwrap(), Key::new("new/file").unwrap());
        let leftover = UnfinishedBlob {
            key: old.clone(),
            temporary_name: "old".to_owned(),
            size: 5,
            age: Duration::MAX,
        };
        for result in [
            store.create(&new, b"x").map(drop),
            store.put(&old, b"x"),
            store.remove(&old).map(drop),
            store.reserve(),
            store.begin(&new).map(drop),
            store.settle(&old),
            store.remove_blob(&old).map(drop),
            store.leftovers(&Prefix::root()).map(drop),
            store.remove_leftover(&leftover, Duration::ZERO).map(drop),
        ] {
            let error = result.unwrap_err();
            assert_matches!(error, StoreError::ForeignStoreWriteRefused { .. });
        }
        store.prune(&Prefix::new("empty").unwrap());
        assert_eq!(store.read(&old).unwrap().unwrap(), b"bytes");
        assert_eq!(store.folders(&Prefix::root()).unwrap(), ["empty"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
