//! The storage backend interface that a repository needs.

use super::Id;

/// A type-erased error from the storage backend.
pub type Fault = Box<dyn std::error::Error + Send + Sync>;

/// The kinds of files in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The repository's configuration. There is exactly one, and it has no ID.
    Config,
    /// The master key, encrypted with a password.
    Key,
    /// A restic snapshot, which keeps the data that it references from being pruned.
    Snapshot,
    /// A list of packs and the chunks in each.
    Index,
    /// A file of encrypted chunks.
    Pack,
    /// A marker for a pack that was found corrupt or missing. This is an extension that restic ignores.
    Doubt,
}

impl Kind {
    /// The file's path relative to the repository root, in restic's layout.
    #[must_use]
    pub fn path(self, id: Id) -> String {
        let id = id.to_string();
        match self {
            Self::Config => "config".to_owned(),
            Self::Key => format!("keys/{id}"),
            Self::Snapshot => format!("snapshots/{id}"),
            Self::Index => format!("index/{id}"),
            Self::Doubt => format!("doubted/{id}"),
            Self::Pack => format!("data/{}/{id}", id.get(..2).unwrap_or_default()),
        }
    }

    /// The directory that holds all files of this kind, relative to the repository root.
    #[must_use]
    pub const fn folder(self) -> &'static str {
        match self {
            Self::Config => "",
            Self::Key => "keys",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
            Self::Doubt => "doubted",
        }
    }
}

/// The storage backend of a repository. Every call blocks, possibly forever.
pub trait Files: Send + Sync + 'static {
    /// The repository's location, for use in messages.
    fn describe(&self) -> String;

    /// Lists all files of this kind with their sizes. The configuration, if it exists, has an all-zero ID.
    ///
    /// # Errors
    /// Any backend error. A partial list is never returned.
    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault>;

    /// Reads a whole file. Returns `None` only if it definitely does not exist.
    ///
    /// # Errors
    /// Any failure to read the file, other than its absence.
    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault>;

    /// Reads a byte range of a pack. Returns `None` if the pack does not exist or is too short.
    ///
    /// # Errors
    /// Same as [`Files::read`].
    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault>;

    /// Creates a new file. When this returns, the file is durable and has been verified by reading it back.
    ///
    /// # Errors
    /// Any backend error, including that the file already exists.
    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault>;

    /// Like [`Files::write`] for a pack, but the backend may keep the buffer, and verify it by a checksum instead.
    ///
    /// # Errors
    /// Same as [`Files::write`].
    fn write_pack(&self, id: Id, bytes: Vec<u8>) -> Result<(), Fault> {
        self.write(Kind::Pack, id, &bytes)
    }

    /// Removes a file. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Any backend error.
    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault>;

    /// Lists the packs whose ID starts with this byte, which share a directory, with their sizes. The default returns
    /// `None`, meaning that the backend can only list all packs at once.
    ///
    /// # Errors
    /// Same as [`Files::list`].
    fn list_pack_folder(&self, _first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        Ok(None)
    }

    /// Ensures that `locks/<id>` contains these bytes. The default writes nothing, so `restic prune` is not blocked.
    ///
    /// # Errors
    /// Any backend error.
    fn ensure_lock(&self, _id: Id, _bytes: &[u8]) -> Result<(), Fault> {
        Ok(())
    }
}
