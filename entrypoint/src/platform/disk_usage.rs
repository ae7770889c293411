//! Measures directories that Qdrant is changing.

use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The unit of `st_blocks`.
const BLOCK: u64 = 512;

/// The disk space of everything in `directory`, except its direct children named in `except`.
pub(crate) fn allocated(directory: &Path, except: &[&str]) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in entries(directory)? {
        if except.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        let Some(metadata) = unless_gone(entry.metadata())? else {
            continue;
        };
        bytes += metadata.blocks() * BLOCK;
        if metadata.is_dir() {
            bytes += allocated(&entry.path(), &[])?;
        }
    }
    Ok(bytes)
}

pub(crate) fn entries(directory: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect);
    Ok(unless_gone(entries)?.unwrap_or_default())
}

/// Qdrant deletes segments, replicas and collections while they are measured.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}
