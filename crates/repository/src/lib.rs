//! Streams large files into and out of a deduplicating restic repository that `restic snapshots`, `check` and `dump`
//! can read.
//!
//! This implements the small part of restic's format (doc/design.rst, "Repository Format") that backups need; the
//! format allows any chunk boundaries. The existing Rust library for it does not fit: it needs a file's size before
//! reading it, and it cannot build a file from the chunks of an earlier one.
//!
//! File contents are opaque to this crate. Every call blocks, possibly forever.

mod files;
mod in_flight;
mod index;
mod index_files;
mod key;
mod lock;
mod mend;
mod pack;
mod packer;
mod password;
mod prune;
mod read;
mod read_ahead;
mod snapshot;
mod tree;
mod write;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub use checksum::Sha256 as Id;

pub use self::files::{Fault, Files, Kind};
use self::index::Known;
use self::key::Key;
use self::password::Credentials;
pub use self::prune::{Patience, Pruned};
pub use self::read::Reader;
pub use self::snapshot::{Node, Snapshot};
pub use self::write::{Span, Writer, Written};

/// The well-known default password. With it, anyone who can read the store can decrypt the backups.
pub const OPEN: &str = "qdrant";

/// An error from a repository operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An error from the storage backend.
    #[error(transparent)]
    Files(#[from] Fault),
    /// A file or chunk of the repository is corrupt or missing.
    #[error("{what} of the backup repository {place} is corrupt or missing")]
    Damaged {
        /// The repository's location.
        place: String,
        /// A description of the affected file or chunk.
        what: String,
    },
    /// The password does not decrypt any of the repository's key files.
    #[error(
        "wrong password for the backup repository {place}; set the password that it is encrypted with"
    )]
    Password {
        /// The repository's location.
        place: String,
    },
}

/// An open repository. All threads of a process can share one instance.
pub struct Repository {
    files: Arc<dyn Files>,
    key: Key,
    credentials: Mutex<Credentials>,
    /// When each chunk was last read for a verification.
    verified: Mutex<HashMap<Id, Instant>>,
    known: Mutex<Known>,
    /// Held while index files are loaded, so that threads do not each rebuild the index.
    refreshing: Mutex<()>,
}

impl Repository {
    /// Opens the repository in `files`, creating it if it does not exist. If several tasks create it concurrently, one
    /// wins and all of them open that repository.
    ///
    /// # Errors
    /// [`Error::Password`] if the repository has a different password (it is left unchanged), or [`Error::Files`].
    pub fn open(files: Arc<dyn Files>, password: &str) -> Result<Self, Error> {
        Self::open_with_previous(files, password, None)
    }

    /// Like [`Repository::open`], but also accepts the `previous` password during a password change.
    /// [`Repository::mend`] then adds a key file for `password`, and removes the old key files once the repository is
    /// opened without `previous`.
    ///
    /// # Errors
    /// Same as [`Repository::open`].
    pub fn open_with_previous(
        files: Arc<dyn Files>,
        password: &str,
        previous: Option<&str>,
    ) -> Result<Self, Error> {
        let previous = previous.filter(|previous| *previous != password);
        let passwords: Vec<&str> = [password].into_iter().chain(previous).collect();
        let (key, file) = match key::find(files.as_ref(), &passwords)? {
            Some(unlocked) => unlocked,
            None => key::make(files.as_ref(), password, &passwords)?,
        };
        let credentials = Credentials {
            file,
            pending: previous.map(|previous| (password.to_owned(), previous.to_owned())),
            keeps_previous: previous.is_some(),
        };
        Ok(Self {
            files,
            key,
            credentials: Mutex::new(credentials),
            refreshing: Mutex::default(),
            verified: Mutex::default(),
            known: Mutex::default(),
        })
    }

    /// Whether the store still holds the repository that was opened, rather than nothing or a different repository.
    ///
    /// # Errors
    /// Any backend error.
    pub fn is_still_there(&self) -> Result<bool, Error> {
        let config = self.files.read(Kind::Config, key::NO_ID)?;
        Ok(config.is_some_and(|config| self.key.open(&config).is_some()))
    }

    /// Encrypts and authenticates data that is kept outside the repository, with the repository's key.
    #[must_use]
    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.key.seal(plain)
    }

    /// Reverses [`Repository::seal`]. Returns `None` if the data was modified, or sealed by another repository.
    #[must_use]
    pub fn unseal(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.key.open(sealed)
    }

    /// The repository's location, for use in messages.
    #[must_use]
    pub fn describe(&self) -> String {
        self.files.describe()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn damaged(&self, what: impl Into<String>) -> Error {
        Error::Damaged {
            place: self.files.describe(),
            what: what.into(),
        }
    }
}
