//! Snapshots: what is kept, as a tree of folders that explains itself.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::pack::Of;
use super::packer::Packer;
use super::tree::Entry;
use super::{Error, Id, Kind, Repository};

/// What a snapshot says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// When.
    pub time: jiff::Timestamp,
    /// Of whom: restic groups by it.
    #[serde(default)]
    pub hostname: String,
    /// What it is called.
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

/// A thing in a snapshot.
#[derive(Clone, Debug)]
pub enum Node {
    /// A small file.
    File(String, Vec<u8>),
    /// A folder with what is in it.
    Folder(String, Vec<Node>),
    /// A folder that [`super::Writer::finish`] made.
    Written(String, Id),
}

impl Repository {
    /// Keeps what is in `root` as a snapshot. Before it is written every chunk that it needs was seen to be on
    /// record. `again`: also where it is marked to go, which the next prune takes back; so no prune may be under way.
    ///
    /// # Errors
    /// [`Error::Damaged`] when one is not: nothing is kept.
    pub fn keep(
        self: &Arc<Self>,
        about: Snapshot,
        root: Vec<Node>,
        again: bool,
    ) -> Result<Id, Error> {
        self.refresh()?;
        let mut packer = Packer::new();
        let tree = self.folder(&mut packer, root, again)?;
        packer.finish(self)?;
        let paths = vec!["/".to_owned()];
        self.save(Kind::Snapshot, &Record { about, tree, paths })
    }

    fn folder(&self, packer: &mut Packer, nodes: Vec<Node>, again: bool) -> Result<Id, Error> {
        let mut listed = Vec::new();
        for node in nodes {
            let (name, subtree) = match node {
                Node::File(name, content) => {
                    let id = packer.add(self, Of::Data, &content)?;
                    listed.push(Entry::file(&name, content.len() as u64, vec![id]));
                    continue;
                }
                Node::Folder(name, inside) => (name, self.folder(packer, inside, again)?),
                Node::Written(name, written) if self.is_whole(written, again)? => (name, written),
                Node::Written(name, _) => {
                    return Err(self.damaged(format!("a chunk of {name}")));
                }
            };
            listed.push(Entry::folder(&name, subtree));
        }
        packer.folder(self, listed)
    }

    /// All snapshots that are not damaged.
    ///
    /// # Errors
    /// It is complete, or not given.
    pub fn snapshots(&self) -> Result<Vec<(Id, Snapshot)>, Error> {
        let mut all = Vec::new();
        for id in self.list(Kind::Snapshot)? {
            match self.load::<Record>(Kind::Snapshot, id) {
                Ok(Some(record)) => all.push((id, record.about)),
                // It went meanwhile; or it is as good as lost, and the next prune names it.
                Ok(None) | Err(Error::Damaged { .. }) => {}
                Err(other) => return Err(other),
            }
        }
        Ok(all)
    }

    /// A [`Node::File`] at the root of a snapshot; `None`: there is none.
    ///
    /// # Errors
    /// Those of the place; [`Error::Damaged`].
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
        chunk.map(|chunk| self.sure(chunk)).transpose()
    }

    /// Gives up a snapshot. What only it needed stays until somebody prunes.
    ///
    /// # Errors
    /// Those of the place.
    pub fn forget(&self, id: Id) -> Result<(), Error> {
        Ok(self.files.remove(Kind::Snapshot, id)?)
    }
}
