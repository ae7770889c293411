//! restic snapshots, each of which references a self-describing tree of directories and files.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::pack::Of;
use super::packer::Packer;
use super::tree::Entry;
use super::{Error, Id, Kind, Repository};

/// The metadata of a restic snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The timestamp that `restic snapshots` shows.
    pub time: jiff::Timestamp,
    /// The source of the backup. restic groups snapshots by this field.
    #[serde(default)]
    pub hostname: String,
    /// Labels that identify the snapshot.
    #[serde(default)]
    pub tags: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    about: Snapshot,
    pub(crate) tree: Id,
    #[serde(default)]
    paths: Vec<String>,
}

/// An entry in a snapshot's tree.
#[derive(Clone, Debug)]
pub enum Node {
    /// A small file, with its name and contents.
    File(String, Vec<u8>),
    /// A directory, with its name and children.
    Folder(String, Vec<Node>),
    /// A named directory whose tree was created by [`super::Writer::finish`].
    Written(String, Id),
}

impl Repository {
    /// Creates a snapshot of `root`, after checking that every chunk it needs is indexed. `allow_marked` also accepts
    /// packs that are marked for deletion, which the next prune unmarks; no prune may be running in that case.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a chunk is missing. No snapshot is created then.
    pub fn keep(
        self: &Arc<Self>,
        about: Snapshot,
        root: Vec<Node>,
        allow_marked: bool,
    ) -> Result<Id, Error> {
        self.refresh()?;
        let mut packer = Packer::new();
        let tree = self.folder(&mut packer, root, allow_marked)?;
        packer.finish(self)?;
        let paths = vec!["/".to_owned()];
        self.save(Kind::Snapshot, &Record { about, tree, paths })
    }

    fn folder(
        &self,
        packer: &mut Packer,
        nodes: Vec<Node>,
        allow_marked: bool,
    ) -> Result<Id, Error> {
        let mut listed = Vec::new();
        for node in nodes {
            let (name, subtree) = match node {
                Node::File(name, content) => {
                    let id = packer.add(self, Of::Data, &content)?;
                    listed.push(Entry::file(&name, content.len() as u64, vec![id]));
                    continue;
                }
                Node::Folder(name, inside) => (name, self.folder(packer, inside, allow_marked)?),
                Node::Written(name, written) if self.is_whole(written, allow_marked)? => {
                    (name, written)
                }
                Node::Written(name, _) => {
                    return Err(self.damaged(format!("a chunk of {name}")));
                }
            };
            listed.push(Entry::folder(&name, subtree));
        }
        packer.folder(self, listed)
    }

    /// Lists all snapshots, skipping corrupt ones.
    ///
    /// # Errors
    /// Any backend error. A partial list is never returned.
    pub fn snapshots(&self) -> Result<Vec<(Id, Snapshot)>, Error> {
        let mut all = Vec::new();
        for id in self.list(Kind::Snapshot)? {
            match self.load::<Record>(Kind::Snapshot, id) {
                Ok(Some(record)) => all.push((id, record.about)),
                // Skip snapshots that were just removed or are corrupt. The next prune reports the corrupt ones.
                Ok(None) | Err(Error::Damaged { .. }) => {}
                Err(other) => return Err(other),
            }
        }
        Ok(all)
    }

    /// Reads a [`Node::File`] at the root of a snapshot. Returns `None` if the snapshot or the file does not exist.
    ///
    /// # Errors
    /// Any backend error, or [`Error::Damaged`].
    pub fn small_file(&self, snapshot: Id, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some(record) = self.load::<Record>(Kind::Snapshot, snapshot)? else {
            return Ok(None);
        };
        let file = self
            .tree(record.tree)?
            .nodes
            .into_iter()
            .find(|entry| entry.is_named(name));
        let chunk = file.and_then(|file| file.content?.pop());
        chunk
            .map(|chunk| self.chunk_with_recovery(chunk))
            .transpose()
    }

    /// Removes a snapshot. Data that only this snapshot referenced remains until it is pruned.
    ///
    /// # Errors
    /// Any backend error.
    pub fn forget(&self, id: Id) -> Result<(), Error> {
        Ok(self.files.remove(Kind::Snapshot, id)?)
    }
}
