//! Decides whether the scratch directory, which holds the temporary Qdrant of a test restore, may be removed.
//! Verification deletes no other local files.
//!
//! The directory is identified by its location and a marker file, so that a directory created by another program, or a
//! symlink to somewhere else, is never emptied.

use derive_more::Display;

/// The name of the scratch directory for test restores. Its parent is next to Qdrant's storage directory.
pub const FOLDER: &str = "scratch";
/// The marker file that shows that the entrypoint created the directory. It is created first and removed last.
pub const MARKER_FILE: &str = ".entrypoint-scratch";
/// The exact contents of the marker file.
pub const MARKER_CONTENTS: &str =
    "a scratch Qdrant of the entrypoint; may be removed at any time\n";

/// The current state of the scratch directory on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedFolder {
    /// Whether the path is a directory and not a symlink.
    pub is_folder: bool,
    /// Whether the parent is a directory and not a symlink.
    pub parent_is_folder: bool,
    /// Whether the directory is on the same file system as its parent, that is, not a mount point.
    pub same_device: bool,
    /// Whether the directory contains Qdrant's storage or is inside it, after resolving symlinks.
    pub overlaps_storage: bool,
    /// Whether the marker file exists and has the expected contents.
    pub has_marker: bool,
    /// Whether the directory is empty.
    pub empty: bool,
}

/// Why a directory at the scratch path must not be removed.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum NotScratch {
    /// The path or its parent is a symlink or a file.
    #[display("it or its parent is a symlink or not a directory")]
    Folder,
    /// The directory is a mount point.
    #[display("it is a mount point")]
    Mounted,
    /// The directory overlaps with Qdrant's storage directory.
    #[display("it overlaps with Qdrant's storage directory")]
    Storage,
    /// The directory has files but no valid marker file.
    #[display("it was not created by the entrypoint")]
    Unmarked,
}

/// Checks whether the scratch directory may be removed with all its contents.
///
/// # Errors
/// Returns the reason why the directory must be left alone.
pub fn may_remove(seen: ObservedFolder) -> Result<(), NotScratch> {
    let ObservedFolder {
        is_folder,
        parent_is_folder,
        same_device,
        overlaps_storage,
        has_marker,
        empty,
    } = seen;
    if !is_folder || !parent_is_folder {
        return Err(NotScratch::Folder);
    }
    if !same_device {
        return Err(NotScratch::Mounted);
    }
    if overlaps_storage {
        return Err(NotScratch::Storage);
    }
    // A crash before the marker is written, or after it is removed, leaves an empty directory.
    match has_marker || empty {
        true => Ok(()),
        false => Err(NotScratch::Unmarked),
    }
}
