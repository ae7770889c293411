//! Read-only access to a Qdrant source tree: file contents, file lists and uncommitted changes.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::run;

/// A directory with Qdrant's source.
#[derive(Clone, Debug)]
pub struct Tree {
    root: PathBuf,
}

impl Tree {
    /// Opens a directory as a source tree.
    ///
    /// # Errors
    /// The directory does not look like Qdrant's source.
    pub fn open(root: &Path) -> anyhow::Result<Self> {
        for wanted in ["Cargo.toml", "src/main.rs"] {
            if !root.join(wanted).is_file() {
                bail!(
                    "{} has no {wanted}: pass a complete checkout of Qdrant's source",
                    root.display()
                );
            }
        }
        Ok(Self {
            root: root.to_path_buf(),
        })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The contents of a file, or `None` if it does not exist.
    ///
    /// # Errors
    /// The file exists but cannot be read as text.
    pub fn read(&self, path: &str) -> anyhow::Result<Option<String>> {
        match fs::read_to_string(self.root.join(path)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("read {path} in the tree")),
        }
    }

    /// All Rust files below `src` and `lib`, sorted.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn rust_files(&self) -> anyhow::Result<Vec<String>> {
        let mut files = Vec::new();
        let mut folders = vec![PathBuf::from("src"), PathBuf::from("lib")];
        while let Some(folder) = folders.pop() {
            let full = self.root.join(&folder);
            if !full.is_dir() {
                continue;
            }
            for entry in fs::read_dir(&full).with_context(|| format!("list {}", full.display()))? {
                let entry = entry.with_context(|| format!("list {}", full.display()))?;
                let path = folder.join(entry.file_name());
                let kind = entry
                    .file_type()
                    .with_context(|| format!("read the file type of {}", path.display()))?;
                if kind.is_dir() && entry.file_name() != "target" {
                    folders.push(path);
                } else if kind.is_file() && path.extension().is_some_and(|ext| ext == "rs") {
                    files.push(path.to_string_lossy().into_owned());
                }
            }
        }
        files.sort();
        Ok(files)
    }

    /// Whether the tree is the root of a git repository.
    pub fn has_history(&self) -> bool {
        self.root.join(".git").exists()
    }

    /// The tracked files that differ from `HEAD`. Empty if the tree has no git history.
    ///
    /// # Errors
    /// `git diff` fails.
    pub fn changed(&self) -> anyhow::Result<Vec<String>> {
        if !self.has_history() {
            return Ok(Vec::new());
        }
        let output = run::output(run::git().arg("-C").arg(&self.root).args([
            "diff",
            "--name-only",
            "--no-renames",
            "HEAD",
            "--",
        ]))
        .context("check the tree for uncommitted changes")?;
        Ok(output.lines().map(str::to_owned).collect())
    }
}
