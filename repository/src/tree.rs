//! Folders: chunks that list files and other folders, as restic reads them.

use serde::{Deserialize, Serialize};

use super::pack::Of;
use super::packer::Packer;
use super::{Error, Id, Repository};

/// A folder. restic wants its entries in the order of their names.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tree {
    pub(crate) nodes: Vec<Entry>,
}

/// A file or a folder in a folder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    name: String,
    #[serde(rename = "type")]
    kind: Kind,
    mode: u32,
    #[serde(default)]
    pub(crate) size: u64,
    /// The chunks of a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) content: Option<Vec<Id>>,
    /// The folder itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    File,
    Dir,
}

/// Go's mark of a folder in a mode.
const FOLDER: u32 = 1 << 31;

impl Entry {
    pub(crate) fn file(name: &str, size: u64, content: Vec<Id>) -> Self {
        Self {
            name: escaped(name),
            kind: Kind::File,
            mode: 0o640,
            size,
            content: Some(content),
            subtree: None,
        }
    }

    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name == escaped(name)
    }

    pub(crate) fn folder(name: &str, subtree: Id) -> Self {
        Self {
            name: escaped(name),
            kind: Kind::Dir,
            mode: FOLDER | 0o750,
            size: 0,
            content: None,
            subtree: Some(subtree),
        }
    }
}

/// restic writes names as Go quotes them.
fn escaped(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for character in name.chars() {
        match character {
            '"' | '\\' => escaped.extend(['\\', character]),
            c if c.is_control() => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => escaped.push(c),
        }
    }
    escaped
}

impl Packer {
    /// Adds a folder; gives its name.
    pub(crate) fn folder(&mut self, to: &Repository, mut nodes: Vec<Entry>) -> Result<Id, Error> {
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        let tree = serde_json::to_vec(&Tree { nodes });
        let mut tree = tree.map_err(|why| Error::Files(why.into()))?;
        // As restic writes it, so that equal folders have equal names.
        tree.push(b'\n');
        self.add(to, Of::Tree, &tree)
    }
}

impl Repository {
    /// What is in a folder.
    pub(crate) fn tree(&self, id: Id) -> Result<Tree, Error> {
        let tree = serde_json::from_slice(&self.sure(id)?);
        tree.map_err(|_| self.damaged(format!("the folder {id}")))
    }
}
