//! The store that all tasks of a service share: small records and the large files of backups
//! (blobs), in a directory or an S3 bucket.
//!
//! It moves bytes under validated names and says exactly what is known about each call. It must
//! not know what a record means, decide anything, or retry: that is the planner's. Nothing here
//! may be called from the async runtime except [`StoreHandle`] (and [`crate::backup::BackupStore`] for big
//! files), because a call on a hard NFS mount can hang for ever.

pub(crate) mod authority;
mod blob;
pub(crate) mod blocking;
mod directory;
mod error;
mod handle;
mod open;
pub(crate) mod read_back;
mod read_only;
pub(crate) mod records;
mod s3;
#[cfg(test)]
pub(crate) mod testing;

use std::ops::ControlFlow;
use std::time::Duration;

pub use crate::config::store_key::{BadKey, Key, Prefix};
pub use blob::{BlobReader, BlobWriter, Leftover, Listed, Stored, read_through, sha256};
pub(crate) use blob::{Sum, remove_leftovers};
pub(crate) use blocking::Stuck;
pub use directory::DirectoryStore;
pub use error::{Op, StoreError};
pub(crate) use handle::{StoreHandle, Write};
pub(crate) use open::{open, open_read_only};
pub use s3::S3Store;

/// Largest value in bytes, for writing and for reading. Records are small JSON; anything bigger is
/// not ours or is damaged, and must not be read into the memory of PID 1.
pub const MAX_VALUE: usize = 64 * 1024;

/// Most keys one [`Store::list`] may find. More is an error and never a shortened answer, because
/// a record that is missing from a list reads as "does not exist".
pub const MAX_LISTED: usize = 4096;

/// Most folders one [`Store::folders`] may find: a replica of the store that keeps deleted backups gains 35,000 a year.
pub(crate) const MAX_FOLDERS: usize = 256 * MAX_LISTED;

/// How an exclusive [`Store::create`] ended. Both are final: the record exists and is durable or
/// belongs to somebody else.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Created {
    /// The stored bytes are the ones given. Also the answer when the same bytes are created again,
    /// so that a writer whose first answer was lost can simply ask again.
    Ours,
    /// Another record was there first; these are its bytes, as read after the attempt.
    Exists(Vec<u8>),
}

/// What a store can do. Every call blocks, possibly for ever; use [`StoreHandle`] from async code.
///
/// Errors of the three writing calls are of two kinds. [`StoreError::is_unclear`] says that the
/// write may have taken effect, or may still: read the key until it is decided. All other errors
/// say that nothing was written.
///
/// A blob appears under its key whole or not at all. While it is written it is invisible to
/// [`Store::blobs`] and [`Store::blob`].
pub trait Store: Send + Sync {
    /// Where this store is, for messages: `file:///qdrant/snapshots/.cluster`.
    fn describe(&self) -> String;

    /// The value now stored under `key`, looked up afresh (no cached answer), or `None` when the
    /// store says that there is none.
    ///
    /// # Errors
    /// Everything that is neither a value nor a definite "no such key", among it
    /// [`StoreError::TooLarge`] for a value above [`MAX_VALUE`].
    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError>;

    /// Creates `key` with `value` if nothing is there: of any number of writers exactly one gets
    /// [`Created::Ours`], provided that each value is unique to its writer (a token inside). The
    /// answer is taken from what a read after the attempt shows, never from the return code alone.
    ///
    /// # Errors
    /// See [`Store`]; [`StoreError::Unsupported`] when the place cannot create exclusively.
    fn create(&self, key: &Key, value: &[u8]) -> Result<Created, StoreError>;

    /// Stores `value` under `key`, replacing what was there; readers see the old or the new value,
    /// never a mixture. Only for records with a single writer (the lease, a task's own heartbeat).
    ///
    /// # Errors
    /// See [`Store`].
    fn put(&self, key: &Key, value: &[u8]) -> Result<(), StoreError>;

    /// All keys below `prefix`, at any depth, in ascending order. What cannot be a key (temporary
    /// files, names with a leading dot) is left out. A prefix that does not exist holds nothing.
    ///
    /// # Errors
    /// [`StoreError::TooMany`] above [`MAX_LISTED`] keys; an unreadable part is an error too, for a
    /// list is either complete or not given.
    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError>;

    /// Whether a list shows this key, however much lies beside it. One that is shown and that [`Store::read`] does not
    /// find is there.
    ///
    /// # Errors
    /// Those of [`Store`].
    fn shows(&self, key: &Key) -> Result<bool, StoreError>;

    /// The names of the folders directly in `prefix`, in ascending order, told by one look and not
    /// by walking them. Links, and what cannot be a segment of a key, are left out. A prefix that
    /// does not exist has none.
    ///
    /// # Errors
    /// [`StoreError::TooMany`] above a million of them; those of [`Store`].
    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError>;

    /// Removes `key`. Gives `false` when it was not there. Only for the record of a task
    /// that ends or is no more.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove(&self, key: &Key) -> Result<bool, StoreError>;

    /// Holds room back for records, where a store can run full. To be called before much is written.
    ///
    /// # Errors
    /// That room is not there.
    fn reserve(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// For how long a blob that is written or read may rest and is not stuck, where that is longer than a
    /// record may take.
    fn patience(&self) -> Duration {
        Duration::ZERO
    }

    /// Begins to write `key`, which must not exist yet. To be finished with
    /// [`BlobWriter::finish`]; dropping the writer leaves nothing behind, as far as the store can
    /// be reached.
    ///
    /// # Errors
    /// [`StoreError::AlreadyThere`], so that nobody streams for an hour in vain, and those of
    /// [`Store`]; nothing was written.
    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError>;

    /// Opens `key` for reading from its beginning, or gives `None` when the store says that there
    /// is none. What it gives comes from the place itself and not from what this task has just
    /// written into its cache, as far as the system lets us choose.
    ///
    /// # Errors
    /// Everything that is neither a blob nor a definite "no such key".
    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError>;

    /// So many bytes of `key` from `offset` on; `None` when it is not there, or ends before. A file of which
    /// much else is not wanted is read like this.
    ///
    /// # Errors
    /// As [`Store::blob`].
    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError>;

    /// Shows `each` every key below `prefix` with its size, at any depth, directory by directory
    /// and in no order to rely on, until it breaks off. What cannot be a key is left out. Nothing
    /// is shown of an unreadable part: then it is an error, after what was shown already.
    ///
    /// # Errors
    /// [`StoreError::TooMany`] when one directory holds too much; those of [`Store`].
    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(Listed) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Makes durable what is visible under `key`, as its writer may have died between the two.
    /// Whether anything is there is not asked.
    ///
    /// # Errors
    /// See [`Store`].
    fn settle(&self, key: &Key) -> Result<(), StoreError>;

    /// Removes the folder `prefix` when nothing is in it, and those above it for which the same holds
    /// then: writers that were given up leave them. One that is not empty stays.
    fn prune(&self, prefix: &Prefix);

    /// Removes `key`, and every folder that holds nothing more then: it would be seen by
    /// [`Store::folders`] for ever. Gives `false` when the blob was not there.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError>;

    /// What writers that ended too early left below `prefix`, writers at work included: only their
    /// age tells them apart. A store that keeps such things out of sight gives nothing.
    ///
    /// # Errors
    /// See [`Store`].
    fn leftovers(&self, prefix: &Prefix) -> Result<Vec<Leftover>, StoreError>;

    /// Removes what a writer left if it is, looked at again now, still there, by its name ours,
    /// and was last written to more than `older` ago. A writer that is merely slow would find its
    /// file gone, fail, and have to begin again. Gives whether it was removed.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove_leftover(&self, leftover: &Leftover, older: Duration) -> Result<bool, StoreError>;
}
