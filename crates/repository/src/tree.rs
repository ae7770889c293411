//! restic trees: chunks that list the files and subdirectories of a directory.

use serde::{Deserialize, Serialize};

use super::pack::Of;
use super::packer::Packer;
use super::{Error, Id, Repository};

/// A directory listing. restic requires the entries to be sorted by name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tree {
    pub(crate) nodes: Vec<Entry>,
}

/// A file or subdirectory in a tree.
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
    /// The ID of a subdirectory's tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    File,
    Dir,
}

/// The directory bit of a Go file mode (`os.ModeDir`).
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

/// Escapes a name like Go's `strconv.Quote`, as restic does.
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
    /// Adds a tree with these entries and returns its ID.
    pub(crate) fn folder(&mut self, to: &Repository, mut nodes: Vec<Entry>) -> Result<Id, Error> {
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        let tree = serde_json::to_vec(&Tree { nodes });
        let mut tree = tree.map_err(|why| Error::Files(why.into()))?;
        // restic appends a newline. Do the same, so that identical trees get identical IDs.
        tree.push(b'\n');
        self.add(to, Of::Tree, &tree)
    }
}

impl Repository {
    /// Reads and parses a tree.
    pub(crate) fn tree(&self, id: Id) -> Result<Tree, Error> {
        let tree = serde_json::from_slice(&self.chunk_with_recovery(id)?);
        tree.map_err(|_| self.damaged(format!("tree {id}")))
    }
}
