//! Keeps the files of a restic repository in a store.

use std::ops::ControlFlow;
use std::sync::Arc;

use repository::{Error, Fault, Files, Id, Kind};

use crate::read_back::{stream, write_and_compare};
use crate::{Key, Prefix, Store, StoreError};

/// The repository's directory in the store.
pub const FOLDER: &str = "restic";

/// Converts a repository error, unwrapping the underlying store error if there is one.
pub fn to_store_error(error: Error) -> StoreError {
    match error {
        Error::Files(fault) => match fault.downcast::<StoreError>() {
            Ok(own_error) => *own_error,
            Err(other) => StoreError::ResticRepository(Box::new(Error::Files(other))),
        },
        other => StoreError::ResticRepository(Box::new(other)),
    }
}

/// The key of one of the repository's files.
pub fn key(kind: Kind, id: Id) -> Result<Key, StoreError> {
    Ok(Key::new(format!("{FOLDER}/{}", kind.path(id)))?)
}

/// Adapts the store to the repository's [`Files`] trait.
pub struct StoreFiles(pub Arc<dyn Store>);

impl StoreFiles {
    fn list_folder(&self, folder: &str) -> Result<Vec<(Id, u64)>, StoreError> {
        let prefix = Prefix::new(format!("{FOLDER}/{folder}"))?;
        let mut found = Vec::new();
        self.0.blobs(&prefix, &mut |listed| {
            // Ignore files whose name is not a restic id.
            found.extend(listed.key.name().parse().ok().map(|id| (id, listed.size)));
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    fn load(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        let mut content = Vec::new();
        let exists = stream(self.0.as_ref(), key, |bytes| {
            content.extend_from_slice(bytes)
        })?;
        Ok(exists.then_some(content))
    }
}

impl Files for StoreFiles {
    fn describe(&self) -> String {
        format!("{}/{FOLDER}", self.0.describe().trim_end_matches('/'))
    }

    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault> {
        if kind == Kind::Config {
            let id = Id([0; 32]);
            let config = self.0.blob(&key(kind, id)?)?;
            return Ok(config.map(|file| (id, file.size())).into_iter().collect());
        }
        Ok(self.list_folder(kind.folder())?)
    }

    fn list_pack_folder(&self, first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        let folder = format!("{}/{first_byte:02x}", Kind::Pack.folder());
        Ok(Some(self.list_folder(&folder)?))
    }

    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.load(&key(kind, id)?)?)
    }

    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault> {
        Ok(self.0.piece(&key(Kind::Pack, pack)?, offset, length)?)
    }

    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        match kind {
            Kind::Pack => self.write_pack(id, bytes.to_vec()),
            _ => Ok(write_and_compare(self.0.as_ref(), &key(kind, id)?, bytes)?),
        }
    }

    fn write_pack(&self, id: Id, bytes: Vec<u8>) -> Result<(), Fault> {
        self.0.reserve()?;
        Ok(self.0.create_blob(&key(Kind::Pack, id)?, bytes)?)
    }

    fn ensure_lock(&self, id: Id, bytes: &[u8]) -> Result<(), Fault> {
        let key = Key::new(format!("{FOLDER}/locks/{id}")).map_err(StoreError::from)?;
        match self.load(&key)? {
            Some(stored) if stored == bytes => return Ok(()),
            Some(_) => {
                self.0.remove_blob(&key)?;
            }
            None => {}
        }
        match write_and_compare(self.0.as_ref(), &key, bytes) {
            // Another task has just written the same bytes.
            Err(StoreError::AlreadyExists { .. }) => Ok(()),
            created => Ok(created?),
        }
    }

    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault> {
        self.0.remove_blob(&key(kind, id)?)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DirectoryStore;

    #[test]
    fn files_are_read_in_whole_nfs_requests() {
        const MIB: usize = 1024 * 1024;
        let folder = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(folder.path());
        for expected in [vec![], vec![5], vec![MIB, MIB, 5]] {
            let size = expected.iter().sum();
            let key = Key::new(format!("file-{size}")).unwrap();
            write_and_compare(&store, &key, &vec![7; size]).unwrap();
            let mut reads = Vec::new();
            assert!(stream(&store, &key, |read| reads.push(read.len())).unwrap());
            assert_eq!(reads, expected);
        }
    }
}
