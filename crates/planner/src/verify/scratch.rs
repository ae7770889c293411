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
    pub is_on_parent_file_system: bool,
    /// Whether the directory contains Qdrant's storage or is inside it, after resolving symlinks.
    pub overlaps_qdrant_storage: bool,
    /// Whether the marker file exists and has the expected contents.
    pub has_valid_marker_file: bool,
    pub empty: bool,
}

/// Why a directory at the scratch path must not be removed.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum ScratchRemovalRefusal {
    /// The path or its parent is a symlink or a file.
    #[display("it or its parent is a symlink or not a directory")]
    NotADirectory,
    #[display("it is a mount point")]
    MountPoint,
    #[display("it overlaps with Qdrant's storage directory")]
    OverlapsQdrantStorage,
    /// The directory has files but no valid marker file.
    #[display("it was not created by the entrypoint")]
    NoValidMarkerFile,
}

/// Checks whether the scratch directory may be removed with all its contents.
///
/// # Errors
/// Returns the reason why the directory must be left alone.
pub fn may_remove(seen: ObservedFolder) -> Result<(), ScratchRemovalRefusal> {
    let ObservedFolder {
        is_folder,
        parent_is_folder,
        is_on_parent_file_system,
        overlaps_qdrant_storage,
        has_valid_marker_file,
        empty,
    } = seen;
    if !is_folder || !parent_is_folder {
        return Err(ScratchRemovalRefusal::NotADirectory);
    }
    if !is_on_parent_file_system {
        return Err(ScratchRemovalRefusal::MountPoint);
    }
    if overlaps_qdrant_storage {
        return Err(ScratchRemovalRefusal::OverlapsQdrantStorage);
    }
    // A crash before the marker is written, or after it is removed, leaves an empty directory.
    match has_valid_marker_file || empty {
        true => Ok(()),
        false => Err(ScratchRemovalRefusal::NoValidMarkerFile),
    }
}
