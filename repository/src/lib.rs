//! A restic repository: big files go in as streams, what is there already is not written again, and
//! `restic snapshots`, `check` and `dump` read it.
//!
//! The format is restic's (its doc/design.rst, "Repository Format"), of which this writes the little that it
//! needs: chunks may be cut anywhere, and a stream has no size before its end, which the library for this
//! format wants first. Nor can that one build a file from the chunks of an earlier one.
//!
//! It must not know what a file means. Every call blocks, possibly for ever.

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

pub use planner::records::backup::ids::Sha256 as Id;

pub use self::files::{Fault, Files, Kind};
use self::index::Known;
use self::key::Key;
use self::password::Credentials;
pub use self::prune::{Patience, Pruned};
pub use self::read::Reader;
pub use self::snapshot::{Node, Snapshot};
pub use self::write::{Span, Writer, Written};

/// The password of a repository whose data is not encrypted against anybody who can read the store.
pub const OPEN: &str = "qdrant";

/// What can go wrong.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The place where the repository lies said so.
    #[error(transparent)]
    Files(#[from] Fault),
    /// Something of the repository is not there, or is not what it was.
    #[error("{what} of the backup repository {place} is damaged or missing")]
    Damaged {
        /// The repository.
        place: String,
        /// The file, or the chunk.
        what: String,
    },
    /// No key opens with this password.
    #[error(
        "the password does not open the backup repository {place}: give the one that it was made with"
    )]
    Password {
        /// The repository.
        place: String,
    },
}

/// A repository that is open. One is enough for all threads of a process.
pub struct Repository {
    files: Arc<dyn Files>,
    key: Key,
    credentials: Mutex<Credentials>,
    /// When each chunk was last read for a verification.
    verified: Mutex<HashMap<Id, Instant>>,
    known: Mutex<Known>,
    /// Held while index files are read, so that threads do not each build an index of their own.
    refreshing: Mutex<()>,
}

impl Repository {
    /// Opens the repository in `files`, and makes it when there is none. Of any number of tasks that make it
    /// at once one does, and all open the same.
    ///
    /// # Errors
    /// [`Error::Password`]: there is one, and it stays as it is; [`Error::Files`].
    pub fn open(files: Arc<dyn Files>, password: &str) -> Result<Self, Error> {
        Self::open_with_previous(files, password, None)
    }

    /// The same during a password change: `previous` opens it too. [`Repository::mend`] then adds a key file
    /// for `password`, and removes those of `previous` once the repository is opened without it.
    ///
    /// # Errors
    /// As [`Repository::open`].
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

    /// Whether it is there as it was opened. Of a store that was emptied, or filled by others since, it is not.
    ///
    /// # Errors
    /// Those of the place.
    pub fn is_still_there(&self) -> Result<bool, Error> {
        let config = self.files.read(Kind::Config, key::NO_ID)?;
        Ok(config.is_some_and(|config| self.key.open(&config).is_some()))
    }

    /// Where it is, for messages.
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
