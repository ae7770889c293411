//! The scratch directory for test restores, next to Qdrant's storage directory. `planner::verify::scratch`
//! decides whether it may be removed.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use planner::verify::scratch::{
    FOLDER, MARKER_CONTENTS, MARKER_FILE, ObservedFolder, ScratchRemovalRefusal, may_remove,
};

/// An error in creating, inspecting or removing the scratch directory.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScratchFolderError {
    /// A system call failed.
    #[error("cannot {doing} {path}")]
    Io {
        /// The failed operation, as a verb for the error message.
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The directory failed the safety checks for removal.
    #[error(
        "refusing to remove the test restore directory {path}: {why}; inspect it and move it elsewhere"
    )]
    UnsafeToRemove {
        path: PathBuf,
        why: ScratchRemovalRefusal,
    },
    /// No sibling directory can be derived from the storage path.
    #[error("cannot create a directory for test restores next to storage path {0}")]
    NoSiblingPath(PathBuf),
}

trait At<T> {
    fn at(self, doing: &'static str, path: &Path) -> Result<T, ScratchFolderError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, doing: &'static str, path: &Path) -> Result<T, ScratchFolderError> {
        self.map_err(|source| ScratchFolderError::Io {
            doing,
            path: path.to_owned(),
            source,
        })
    }
}

/// The location of the scratch directory for test restores, which may not exist yet.
#[derive(Clone, Debug)]
pub(crate) struct ScratchFolder {
    storage: PathBuf,
    parent: PathBuf,
}

impl ScratchFolder {
    /// Places the scratch directory next to `storage`, for example at `/qdrant/storage.proof/scratch`.
    ///
    /// # Errors
    /// [`ScratchFolderError::NoSiblingPath`] if the path has no final component or cannot be made absolute.
    pub(crate) fn beside_storage_dir(storage: &Path) -> Result<Self, ScratchFolderError> {
        let none = || ScratchFolderError::NoSiblingPath(storage.to_owned());
        let storage = std::path::absolute(storage).map_err(|_| none())?;
        let mut name = OsString::from(storage.file_name().ok_or_else(none)?);
        name.push(".proof");
        Ok(Self {
            parent: storage.with_file_name(name),
            storage,
        })
    }

    #[must_use]
    pub(crate) fn folder(&self) -> PathBuf {
        self.parent.join(FOLDER)
    }

    /// The free bytes on the scratch directory's file system.
    pub(crate) fn free_disk_bytes(&self) -> Result<u64, ScratchFolderError> {
        self.create_parent()?;
        let free_bytes = || -> io::Result<u64> {
            let stats = statvfs(&self.parent)?;
            Ok(stats
                .blocks_available()
                .saturating_mul(stats.fragment_size()))
        };
        free_bytes().at("read the free disk space of", &self.parent)
    }

    /// Creates the scratch directory with only its marker file in it. Removes any earlier one first.
    ///
    /// # Errors
    /// Fails if [`ScratchFolder::remove_if_exists`] fails or the directory cannot be created.
    pub(crate) fn recreate_empty(&self) -> Result<PathBuf, ScratchFolderError> {
        self.remove_if_exists()?;
        self.create_parent()?;
        let folder = self.folder();
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700).create(&folder).at("create", &folder)?;
        let mark = folder.join(MARKER_FILE);
        let mut file = File::create_new(&mark).at("create", &mark)?;
        file.write_all(MARKER_CONTENTS.as_bytes())
            .at("write", &mark)?;
        file.sync_all().at("flush", &mark)?;
        Ok(folder)
    }

    fn create_parent(&self) -> Result<(), ScratchFolderError> {
        match fs::create_dir(&self.parent) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(error).at("create", &self.parent)
            }
            _ => Ok(()),
        }
    }

    /// Removes the directory and its contents, and returns whether it existed. No Qdrant may be running in it.
    ///
    /// # Errors
    /// [`ScratchFolderError::UnsafeToRemove`] if the directory fails the safety checks, or an I/O error.
    pub(crate) fn remove_if_exists(&self) -> Result<bool, ScratchFolderError> {
        let folder = self.folder();
        let Some(seen) = self.inspect(&folder)? else {
            return Ok(false);
        };
        may_remove(seen).map_err(|why| ScratchFolderError::UnsafeToRemove {
            path: folder.clone(),
            why,
        })?;
        // Remove the marker file last, so that the directory is still recognized after an interruption.
        for entry in fs::read_dir(&folder).at("list", &folder)? {
            let entry = entry.at("list", &folder)?;
            if entry.file_name() != MARKER_FILE {
                let path = entry.path();
                let kind = entry.file_type().at("inspect", &path)?;
                match kind.is_dir() {
                    true => fs::remove_dir_all(&path),
                    false => fs::remove_file(&path),
                }
                .at("remove", &path)?;
            }
        }
        let mark = folder.join(MARKER_FILE);
        if mark.symlink_metadata().is_ok() {
            fs::remove_file(&mark).at("remove", &mark)?;
        }
        fs::remove_dir(&folder).at("remove", &folder)?;
        Ok(true)
    }

    /// Inspects the directory, or returns `None` if it does not exist.
    fn inspect(&self, folder: &Path) -> Result<Option<ObservedFolder>, ScratchFolderError> {
        let metadata = match fs::symlink_metadata(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            metadata => metadata.at("inspect", folder)?,
        };
        let parent = fs::symlink_metadata(&self.parent).at("inspect", &self.parent)?;
        let real = folder.canonicalize().at("resolve", folder)?;
        let storage = match self.storage.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.storage.clone(),
            storage => storage.at("resolve", &self.storage)?,
        };
        let (mut has_valid_marker_file, mut empty) = (false, false);
        if metadata.is_dir() {
            let first = fs::read_dir(folder).at("list", folder)?.next();
            empty = first.transpose().at("list", folder)?.is_none();
            has_valid_marker_file = is_valid_marker(&folder.join(MARKER_FILE))?;
        }
        Ok(Some(ObservedFolder {
            is_folder: metadata.is_dir(),
            parent_is_folder: parent.is_dir(),
            is_on_parent_file_system: metadata.dev() == parent.dev(),
            overlaps_qdrant_storage: real.starts_with(&storage) || storage.starts_with(&real),
            has_valid_marker_file,
            empty,
        }))
    }
}

fn is_valid_marker(mark: &Path) -> Result<bool, ScratchFolderError> {
    match fs::symlink_metadata(mark) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        metadata => {
            if !metadata.at("inspect", mark)?.is_file() {
                return Ok(false);
            }
        }
    }
    let mut text = Vec::new();
    let file = File::open(mark).at("open", mark)?;
    let limit = MARKER_CONTENTS.len() as u64 + 1;
    file.take(limit).read_to_end(&mut text).at("read", mark)?;
    Ok(text == MARKER_CONTENTS.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    fn site() -> (TempDir, ScratchFolder) {
        let dir = TempDir::new().unwrap();
        let storage = dir.path().join("storage");
        fs::create_dir_all(storage.join("collections/c")).unwrap();
        let site = ScratchFolder::beside_storage_dir(&storage).unwrap();
        assert_eq!(site.folder(), dir.path().join("storage.proof/scratch"));
        (dir, site)
    }

    #[test]
    fn folder_is_created_and_removed_with_its_contents() {
        let (dir, site) = site();
        assert!(!site.remove_if_exists().unwrap());
        assert!(site.free_disk_bytes().unwrap() > 0);
        for _ in 0..2 {
            let folder = site.recreate_empty().unwrap();
            fs::create_dir_all(folder.join("storage/collections/c")).unwrap();
            fs::write(folder.join("storage/raft_state.json"), "x").unwrap();
            // Removing the directory removes the symlink, not its target.
            symlink(dir.path().join("storage"), folder.join("link")).unwrap();
        }
        assert!(site.remove_if_exists().unwrap());
        assert!(!site.folder().exists());
        assert!(dir.path().join("storage/collections/c").exists());
    }

    #[test]
    fn folder_left_by_an_interruption_is_removed() {
        let (_dir, site) = site();
        fs::create_dir_all(site.folder()).unwrap();
        assert!(site.remove_if_exists().unwrap(), "created but not marked");
        site.recreate_empty().unwrap();
        assert!(site.remove_if_exists().unwrap(), "all but the mark removed");
    }

    #[test]
    fn foreign_folder_is_not_removed() {
        let (dir, site) = site();
        let refused = |why: ScratchRemovalRefusal| match site.remove_if_exists() {
            Err(ScratchFolderError::UnsafeToRemove { why: found, .. }) => assert_eq!(found, why),
            other => panic!("{other:?}"),
        };
        // The directory contains another program's files.
        fs::create_dir_all(site.folder()).unwrap();
        fs::write(site.folder().join("theirs"), "x").unwrap();
        refused(ScratchRemovalRefusal::NoValidMarkerFile);
        fs::write(site.folder().join(MARKER_FILE), "something else").unwrap();
        refused(ScratchRemovalRefusal::NoValidMarkerFile);
        fs::remove_file(site.folder().join(MARKER_FILE)).unwrap();
        let says = dir.path().join("says");
        fs::write(&says, MARKER_CONTENTS).unwrap();
        symlink(&says, site.folder().join(MARKER_FILE)).unwrap();
        refused(ScratchRemovalRefusal::NoValidMarkerFile);
        assert!(site.recreate_empty().is_err());
        assert!(site.folder().join("theirs").exists());
        fs::remove_dir_all(site.folder()).unwrap();
        // The scratch directory is a symlink to the storage directory. It is rejected even though it has a marker file.
        let storage = dir.path().join("storage");
        fs::write(storage.join(MARKER_FILE), MARKER_CONTENTS).unwrap();
        symlink(&storage, site.folder()).unwrap();
        refused(ScratchRemovalRefusal::NotADirectory);
        fs::remove_file(site.folder()).unwrap();
        // The parent is a symlink to a directory that has a `scratch` subdirectory.
        fs::remove_dir(dir.path().join("storage.proof")).unwrap();
        fs::create_dir_all(dir.path().join("elsewhere/scratch")).unwrap();
        symlink(
            dir.path().join("elsewhere"),
            dir.path().join("storage.proof"),
        )
        .unwrap();
        refused(ScratchRemovalRefusal::NotADirectory);
        assert!(storage.join("collections/c").exists());
    }
}
