//! The store that all tasks of a service share: small records and large backup files (blobs), in a directory or an S3
//! bucket.
//!
//! It reads and writes bytes under validated keys and reports exactly what is known about the outcome of each call.
//! Interpreting records and deciding when to retry is left to the planner. Every call blocks, and one on a hard
//! NFS mount can hang forever.
//!
//! On S3:
//!
//! * Each task makes three requests per `ENTRYPOINT_HEARTBEAT`, two of them billed as writes. A longer heartbeat, with
//!   longer timeouts, costs less.
//! * S3-compatible servers (`AWS_ENDPOINT_URL_S3`, path style) must honor `If-None-Match: *`. Each task tests this
//!   first, and creates nothing if the test fails.
//! * The rules in `deploy/bucket-lifecycle.json` abort the uploads of killed tasks, which are invisible but billed.
//!   They keep old versions for 14 days, but those of heartbeats and the write log for one, because millions of
//!   versions slow a bucket down.

#![allow(
    missing_docs,
    reason = "not offered to others, and a comment that repeats a name is noise"
)]
#![warn(unreachable_pub)]

mod blob;
mod directory;
mod error;
mod key;
mod read_back;
mod read_only;
pub mod restic;
mod s3;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::ops::ControlFlow;
use std::time::Duration;

pub use blob::{
    BlobReader, BlobWriter, ListedBlob, StoredBlob, StreamDigest, UnfinishedBlob,
    read_and_checksum, remove_unfinished_blobs, sha256,
};
pub use directory::DirectoryStore;
pub use error::{Op, StoreError};
pub use key::{BadKey, Key, Prefix};
pub use read_back::check_size;
pub use read_only::ReadOnlyStore;
pub use s3::S3Store;

/// The maximum record size in bytes, for both writes and reads. Records are small JSON documents, so anything larger is
/// unrelated or corrupt and must not be loaded into PID 1's memory.
pub const MAX_RECORD_BYTES: usize = 64 * 1024;

/// The maximum number of keys that [`Store::list`] returns. Exceeding it is an error rather than a truncated list,
/// because callers treat an unlisted record as nonexistent.
pub const MAX_LISTED_KEYS: usize = 4096;

/// The maximum number of directories that [`Store::folders`] returns. A replicated store that retains deleted backups
/// grows by 35,000 directories a year.
pub(crate) const MAX_LISTED_FOLDERS: usize = 256 * MAX_LISTED_KEYS;

/// The outcome of an exclusive [`Store::create`]. Both outcomes are final: either our record is stored durably, or
/// another writer's record holds the key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum CreateOutcome {
    /// The stored bytes are the ones we wrote. Creating the same bytes again also returns this, so a writer can safely
    /// retry after a lost response.
    OursStored,
    /// Another record was created first. Holds its bytes, as read after the attempt.
    OtherExists(Vec<u8>),
}

/// Encrypts users' data before it is stored. Its key is in the store, so every call may block like one to a [`Store`].
pub trait Cipher: Send + Sync {
    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>, StoreError>;

    /// Returns `None` if `sealed` is corrupt, or its key is gone.
    fn unseal(&self, sealed: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;
}

/// A storage backend. Every call blocks, possibly forever.
///
/// If a write fails with an error for which [`StoreError::may_have_succeeded`] is true, it may have taken effect or still may:
/// read the key to find out. Any other error means that nothing was written.
///
/// Blobs are published atomically. An unfinished blob is invisible to [`Store::blobs`] and [`Store::blob`].
pub trait Store: Send + Sync {
    /// The store's URL for use in messages, such as `file:///qdrant/snapshots/.cluster`.
    fn describe(&self) -> String;

    /// Reads the current value of `key`, bypassing caches. Returns `None` only if the key definitely does not exist.
    ///
    /// # Errors
    /// Any failure to read the key, including [`StoreError::TooLarge`] for a value above [`MAX_RECORD_BYTES`].
    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError>;

    /// Creates `key` with `value` unless it exists. Among concurrent writers exactly one gets [`CreateOutcome::OursStored`],
    /// provided that each value is unique to its writer (for example, contains a token). The outcome is determined by
    /// reading the key back, never from the return code alone.
    ///
    /// # Errors
    /// See [`Store`]. Returns [`StoreError::UnsupportedFileSystem`] if the backend cannot create files exclusively.
    fn create(&self, key: &Key, value: &[u8]) -> Result<CreateOutcome, StoreError>;

    /// Atomically replaces the value of `key`: readers see either the old or the new value. Use it only for records
    /// with a single writer, such as a lease or a task's own heartbeat.
    ///
    /// # Errors
    /// See [`Store`].
    fn put(&self, key: &Key, value: &[u8]) -> Result<(), StoreError>;

    /// Lists all keys under `prefix` recursively, in ascending order. Names that are not valid keys (temporary files,
    /// names with a leading dot) are omitted. A nonexistent prefix yields an empty list.
    ///
    /// # Errors
    /// [`StoreError::ListingTooLong`] above [`MAX_LISTED_KEYS`] keys. An unreadable directory is also an error, because a partial
    /// list is never returned.
    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError>;

    /// Whether `key` appears in its directory's listing. A listed key exists even if [`Store::read`] does not find it.
    ///
    /// # Errors
    /// See [`Store`].
    fn is_listed(&self, key: &Key) -> Result<bool, StoreError>;

    /// Lists the names of the directories directly under `prefix` in ascending order, without descending into them.
    /// Symlinks and names that are not valid key segments are omitted. A nonexistent prefix yields an empty list.
    ///
    /// # Errors
    /// [`StoreError::ListingTooLong`] above about a million directories; otherwise see [`Store`].
    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError>;

    /// Removes `key` and returns whether it existed. Used only for the record of a task that is stopping or gone.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove(&self, key: &Key) -> Result<bool, StoreError>;

    /// Reserves space for records on a backend that can fill up. Call it before writing large amounts of data.
    ///
    /// # Errors
    /// Fails if the space cannot be reserved.
    fn reserve(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// How long a blob transfer may stall before it counts as hung. A backend overrides this if the timeout for records
    /// is too short.
    fn blob_timeout(&self) -> Duration {
        Duration::ZERO
    }

    /// Starts writing a blob to `key`, which must not exist yet. Complete it with [`BlobWriter::finish`]. Dropping the
    /// writer removes the partial data, provided that the store is reachable.
    ///
    /// # Errors
    /// [`StoreError::AlreadyExists`] if the key exists, so that a long upload fails before it starts; otherwise see
    /// [`Store`]. Nothing is written on error.
    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError>;

    /// Creates a blob from memory, and confirms that the store has exactly these bytes.
    ///
    /// # Errors
    /// As [`Store::begin`] and [`BlobWriter::finish`], or the stored bytes differ.
    fn create_blob(&self, key: &Key, bytes: Vec<u8>) -> Result<(), StoreError> {
        read_back::write_and_compare(self, key, &bytes)
    }

    /// Opens `key` for sequential reading, or returns `None` if it definitely does not exist. As far as the OS allows,
    /// the data comes from the backend and not from this task's page cache.
    ///
    /// # Errors
    /// Any failure to open the blob, other than its absence.
    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError>;

    /// Reads `length` bytes of `key` starting at `offset`. Returns `None` if the blob does not exist or is too short.
    ///
    /// # Errors
    /// Same as [`Store::blob`].
    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError>;

    /// Calls `each`, until it breaks, with every key under `prefix` and its size, recursively and in unspecified order.
    /// Names that are not valid keys are omitted. An unreadable directory causes an error, possibly after `each` has
    /// already been called for other keys.
    ///
    /// # Errors
    /// [`StoreError::ListingTooLong`] if a directory has too many entries; otherwise see [`Store`].
    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ListedBlob) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Makes `key` durable, in case its writer died after publishing it but before syncing the directory. Does not
    /// check that the key exists.
    ///
    /// # Errors
    /// See [`Store`].
    fn settle(&self, key: &Key) -> Result<(), StoreError>;

    /// Removes the directory `prefix` if it is empty, and then its empty parents. Aborted writes leave these behind.
    fn prune(&self, prefix: &Prefix);

    /// Removes the blob `key` and returns whether it existed. Also removes directories that become empty, which
    /// [`Store::folders`] would otherwise list forever.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError>;

    /// Lists the partial files under `prefix`. Only their age distinguishes abandoned files from those of active
    /// writers. A backend that cannot list unfinished uploads returns an empty list.
    ///
    /// # Errors
    /// See [`Store`].
    fn leftovers(&self, prefix: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError>;

    /// Removes a partial file after rechecking that it exists, follows our naming scheme and was last modified more
    /// than `older` ago. Returns whether it was removed. If its writer was only slow, it fails and must start again.
    ///
    /// # Errors
    /// See [`Store`].
    fn remove_leftover(
        &self,
        leftover: &UnfinishedBlob,
        older: Duration,
    ) -> Result<bool, StoreError>;
}
