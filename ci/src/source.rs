//! Checks that a directory is a complete, unmodified copy of the pinned Qdrant release.

use std::path::Path;

use anyhow::{Context as _, bail};

use crate::pin::Pin;
use crate::run;

/// Compares the tree hash of the files in `folder` with the pinned one, ignoring any git history.
///
/// # Errors
/// The directory does not match `pin`, or cannot be read.
pub fn verify(folder: &Path, pin: &Pin) -> anyhow::Result<()> {
    let tree = tree_of(folder)?;
    if tree == pin.tree {
        return Ok(());
    }
    bail!(
        "{} has tree hash {tree}, expected {} for {}: files are missing, changed or added: use a complete, unmodified checkout",
        folder.display(),
        pin.tree,
        pin.tag
    );
}

/// The git tree hash of all files in a directory.
fn tree_of(folder: &Path) -> anyhow::Result<String> {
    let objects = tempfile::tempdir().context("create a temporary directory")?;
    let git = || {
        let mut git = run::git();
        git.arg("--git-dir").arg(objects.path());
        // Disable Git LFS filters, so that pointer files hash the same whether or not LFS is installed.
        for setting in ["clean=", "smudge=", "process=", "required=false"] {
            git.arg("-c").arg(format!("filter.lfs.{setting}"));
        }
        git.args(["-c", "core.autocrlf=false", "-c", "core.fileMode=true"]);
        git
    };
    run::output(git().args(["init", "--quiet", "--bare"]))?;
    let folder = folder
        .canonicalize()
        .with_context(|| format!("find {}", folder.display()))?;
    run::output(
        git()
            .arg("--work-tree")
            .arg(&folder)
            .current_dir(&folder)
            .args(["add", "--all", "--force", "."]),
    )
    .with_context(|| format!("read {}", folder.display()))?;
    run::output(git().arg("write-tree"))
}
