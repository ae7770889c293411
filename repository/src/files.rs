//! Where a repository lies: the few things that it needs of a place.

use super::Id;

/// What a place says when it fails, with its own type inside.
pub type Fault = Box<dyn std::error::Error + Send + Sync>;

/// The kinds of files in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// That it is one: there is exactly one such file, without an id.
    Config,
    /// The key, locked with a password.
    Key,
    /// What is kept.
    Snapshot,
    /// Which pack holds what.
    Index,
    /// The data itself.
    Pack,
    /// That a pack was found to be damaged, or not there. restic does not know of these.
    Doubt,
}

impl Kind {
    /// The path of a file below the folder of the repository, as restic lays it out.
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

    /// The folder below that of the repository in which all of this kind lie.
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

/// Where a repository lies. Every call blocks, possibly for ever.
pub trait Files: Send + Sync + 'static {
    /// The place, for messages.
    fn describe(&self) -> String;

    /// All files of this kind with their sizes; for the configuration one with the id of zeros, or none.
    ///
    /// # Errors
    /// Those of the place: it is complete, or not given.
    fn list(&self, kind: Kind) -> Result<Vec<(Id, u64)>, Fault>;

    /// All of a file; `None`: it is not there.
    ///
    /// # Errors
    /// Everything that is neither a file nor a definite "there is none".
    fn read(&self, kind: Kind, id: Id) -> Result<Option<Vec<u8>>, Fault>;

    /// A piece of a pack; `None`: the pack is not there, or ends before.
    ///
    /// # Errors
    /// As [`Files::read`].
    fn piece(&self, pack: Id, offset: u64, length: usize) -> Result<Option<Vec<u8>>, Fault>;

    /// Writes a file that is not there yet. It is durable, and was read back, when this returns.
    ///
    /// # Errors
    /// Those of the place, also when it is there.
    fn write(&self, kind: Kind, id: Id, bytes: &[u8]) -> Result<(), Fault>;

    /// Removes a file; one that is not there is removed.
    ///
    /// # Errors
    /// Those of the place.
    fn remove(&self, kind: Kind, id: Id) -> Result<(), Fault>;

    /// The packs whose ID begins with this byte, which share a folder, with their sizes. `None`, the default:
    /// packs can only be listed all at once.
    ///
    /// # Errors
    /// As [`Files::list`].
    fn list_pack_folder(&self, _first_byte: u8) -> Result<Option<Vec<(Id, u64)>>, Fault> {
        Ok(None)
    }

    /// Makes the file `locks/<id>` hold these bytes, unless it does already. The default writes nothing, so
    /// nothing stops `restic prune`.
    ///
    /// # Errors
    /// Those of the place.
    fn ensure_lock(&self, _id: Id, _bytes: &[u8]) -> Result<(), Fault> {
        Ok(())
    }
}
