//! Compares paths as they are written. Symbolic links are not resolved, because a network file system could hang.

use std::path::{Component, Path, PathBuf};

/// Whether `path` is `directory` or below it.
pub(super) fn inside(path: &Path, directory: &Path) -> bool {
    below(path, directory).is_some()
}

/// The part of `path` below `directory`. Relative paths are resolved against the working directory, which Qdrant
/// inherits.
pub(super) fn below(path: &Path, directory: &Path) -> Option<PathBuf> {
    // This fails if a path is empty, which is rejected elsewhere, or if the working directory does not exist.
    let resolved = |path| std::path::absolute(path).ok().map(|path| plain(&path));
    let (path, directory) = (resolved(path)?, resolved(directory)?);
    path.strip_prefix(directory).ok().map(Path::to_owned)
}

/// Resolves `.` and `..` lexically.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                plain.pop();
            }
            part => plain.push(part),
        }
    }
    plain
}
