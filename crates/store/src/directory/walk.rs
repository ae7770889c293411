//! Opens, creates and lists the store's directories, without interpreting the files in them.
//!
//! Each call reopens every directory on the path, one segment at a time and without following symlinks. This also
//! keeps reads fresh on NFS: opening a directory revalidates its attributes (Linux fs/nfs/dir.c,
//! nfs_lookup_verify_inode), which is the only way to invalidate a cached negative lookup. A plain open by path can
//! keep returning ENOENT for up to 60 s (acdirmax), and ECS does not allow setting mount options.

use std::fs::{DirBuilder, File};
use std::io;
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use nix::dir::{Dir, Type};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open as open_path, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::key::{MAX_DEPTH, is_valid_segment};
use crate::{Key, MAX_LISTED_KEYS, Op, Prefix, StoreError};

const DIRECTORY_MODE: u32 = 0o750;

/// The maximum number of entries scanned per directory, including unrelated and temporary files.
const MAX_ENTRIES: usize = 4 * MAX_LISTED_KEYS;

/// The entry limit for [`visit`]. It is higher because, between prunes, every changed shard of every backup adds an
/// index file to a single directory, and backup, restore and prune all need to list it.
const MAX_VISITED: usize = 64 * MAX_LISTED_KEYS;

fn flags() -> OFlag {
    OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC
}

/// Opens the directory of `prefix`. Returns `None` if it or any of its parents does not exist.
pub(super) fn open(root: &Path, prefix: &Prefix, op: Op) -> Result<Option<File>, StoreError> {
    let Some(mut dir) = opened(open_root(root), root, op)? else {
        return Ok(None);
    };
    let mut path = root.to_path_buf();
    for segment in prefix.segments() {
        path.push(segment);
        match opened(openat(&dir, segment, flags(), Mode::empty()), &path, op)? {
            Some(next) => dir = next,
            None => return Ok(None),
        }
    }
    Ok(Some(dir))
}

/// Opens the root. If it appears to be missing, retries through its parent to invalidate the NFS lookup cache, because
/// another task may have just created it.
fn open_root(root: &Path) -> nix::Result<OwnedFd> {
    let missing = match open_path(root, flags(), Mode::empty()) {
        Err(Errno::ENOENT) => Err(Errno::ENOENT),
        opened => return opened,
    };
    let (Some(parent), Some(name)) = (root.parent(), root.file_name()) else {
        return missing;
    };
    // Symlinks above the root are part of the operator's configuration, so follow them.
    match open_path(parent, flags().difference(OFlag::O_NOFOLLOW), Mode::empty()) {
        Ok(parent) => openat(&parent, name, flags(), Mode::empty()),
        // The user may have access to the root without permission to list its parent.
        Err(Errno::EACCES) => missing,
        Err(error) => Err(error),
    }
}

/// Opens the directory of `prefix`, creating and syncing any missing directories on the way.
pub(super) fn open_or_create(root: &Path, prefix: &Prefix, op: Op) -> Result<File, StoreError> {
    let fail =
        |path: &Path, e: io::Error| StoreError::from_os_error(op, path.display().to_string(), e);
    let gone = |path: &Path| fail(path, Errno::ENOENT.into());
    let mut dir = match opened(open_path(root, flags(), Mode::empty()), root, op)? {
        Some(dir) => dir,
        None => {
            make_root(root).map_err(|e| fail(root, e))?;
            opened(open_path(root, flags(), Mode::empty()), root, op)?.ok_or_else(|| gone(root))?
        }
    };
    let mut path = root.to_path_buf();
    for segment in prefix.segments() {
        path.push(segment);
        let next = match opened(openat(&dir, segment, flags(), Mode::empty()), &path, op)? {
            Some(next) => next,
            None => {
                match mkdirat(&dir, segment, Mode::from_bits_truncate(DIRECTORY_MODE)) {
                    // If another task created the directory first, still sync below, because it must be durable.
                    Ok(()) | Err(Errno::EEXIST) => {}
                    Err(errno) => return Err(fail(&path, errno.into())),
                }
                dir.sync_all().map_err(|e| fail(&path, e))?;
                opened(openat(&dir, segment, flags(), Mode::empty()), &path, op)?
                    .ok_or_else(|| gone(&path))?
            }
        };
        dir = next;
    }
    Ok(dir)
}

/// Creates the root and its missing parents, syncing each parent directory.
fn make_root(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => return Ok(()),
    };
    let builder = {
        let mut builder = DirBuilder::new();
        builder.mode(DIRECTORY_MODE);
        builder
    };
    let made = match builder.create(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            make_root(parent)?;
            builder.create(path)
        }
        made => made,
    };
    match made {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => File::open(parent)?.sync_all(),
    }
}

/// Removes the directory of `prefix` if it is empty, then its empty parents, but never the root. Failures are ignored:
/// the contents may not be ours, and an empty directory is harmless. A concurrent writer that was about to create a
/// file there gets ENOENT and has written nothing.
pub(super) fn remove_empty_directories(root: &Path, prefix: &Prefix) {
    // The loop ends at the root, which is not a valid key.
    let mut folder = Key::new(prefix.as_str());
    while let Ok(key) = folder {
        let parent = key.parent();
        let removed = match open(root, &parent, Op::Remove) {
            Ok(Some(dir)) => unlinkat(&dir, key.name(), UnlinkatFlags::RemoveDir).is_ok(),
            Ok(None) | Err(_) => false,
        };
        if !removed {
            return;
        }
        folder = Key::new(parent.as_str());
    }
}

/// Lists every key under `prefix`. Returns an error rather than a partial list.
pub(super) fn list(root: &Path, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
    let mut keys = Vec::new();
    let mut pending = vec![prefix.clone()];
    let mut directories = 0;
    while let Some(prefix) = pending.pop() {
        // The directory may have been removed since its parent was listed.
        let Some(dir) = open(root, &prefix, Op::List)? else {
            continue;
        };
        let path = root.join(prefix.as_str());
        for (name, kind) in entries(dir, &path, Op::List)? {
            // Skip paths that are deeper than a key can be: the entrypoint cannot have written them.
            let Ok(key) = prefix.join(&name) else {
                continue;
            };
            match kind {
                DirEntryKind::File => keys.push(key),
                DirEntryKind::Directory if prefix.segments().count() + 1 >= MAX_DEPTH => {}
                DirEntryKind::Directory => {
                    directories += 1;
                    pending.push(Prefix::new(key.as_str())?);
                }
                // Fail rather than skip: a symlink or special file could hide a record.
                DirEntryKind::Other => {
                    return Err(StoreError::NotAFile {
                        path: display(&path.join(name)),
                    });
                }
            }
            if keys.len() > MAX_LISTED_KEYS || directories > MAX_LISTED_KEYS {
                return Err(StoreError::ListingTooLong {
                    path: display(root),
                });
            }
        }
    }
    keys.sort();
    Ok(keys)
}

/// A file found by [`visit`].
pub(super) struct VisitedFile {
    pub(super) parent: Prefix,
    pub(super) name: String,
    pub(super) stat: FileStat,
}

impl VisitedFile {
    /// The path relative to the store root.
    pub(super) fn path(&self) -> String {
        match self.parent.as_str() {
            "" => self.name.clone(),
            parent => format!("{parent}/{}", self.name),
        }
    }
}

/// Calls `each`, until it breaks, for every regular file under `prefix` whose name is a valid key segment or matches
/// `hidden`. Only one directory listing and the names of the unvisited directories are kept in memory.
pub(super) fn visit(
    root: &Path,
    prefix: &Prefix,
    hidden: fn(&str) -> bool,
    each: &mut dyn FnMut(VisitedFile) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let mut pending = vec![prefix.clone()];
    while let Some(parent) = pending.pop() {
        let Some(dir) = open(root, &parent, Op::List)? else {
            continue;
        };
        let path = root.join(parent.as_str());
        let dir_handle = dir
            .try_clone()
            .map_err(|e| StoreError::from_os_error(Op::List, display(&path), e))?;
        let desired = |name: &str| is_valid_segment(name) || hidden(name);
        for (name, kind) in entries_where(dir, &path, Op::List, MAX_VISITED, desired)? {
            match kind {
                DirEntryKind::Directory => match parent.join(&name) {
                    Ok(key) if parent.segments().count() + 1 < MAX_DEPTH => {
                        pending.push(Prefix::new(key.as_str())?);
                    }
                    _ => {}
                },
                // Fail rather than skip: a symlink or special file could hide one of our files.
                DirEntryKind::Other => {
                    return Err(StoreError::NotAFile {
                        path: display(&path.join(name)),
                    });
                }
                DirEntryKind::File => {
                    let place = display(&path.join(&name));
                    // Skip a file that was removed after the directory was listed.
                    if let Some(stat) = stat_entry(&dir_handle, &name, Op::List, &place)? {
                        let parent = parent.clone();
                        if each(VisitedFile { parent, name, stat }).is_break() {
                            return Ok(());
                        }
                    }
                }
            }
        }
        if pending.len() > MAX_LISTED_KEYS {
            return Err(StoreError::ListingTooLong {
                path: display(&path),
            });
        }
    }
    Ok(())
}

/// Stats `name` in an open directory without following symlinks. Returns `None` if it does not exist.
pub(super) fn stat_entry(
    dir: &File,
    name: &str,
    op: Op,
    place: &str,
) -> Result<Option<FileStat>, StoreError> {
    match fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(StoreError::from_os_error(op, place, errno)),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirEntryKind {
    File,
    Directory,
    Other,
}

/// Lists the directory entries whose names are valid key segments. Other entries are not part of the store's data.
pub(super) fn entries(
    dir: File,
    path: &Path,
    op: Op,
) -> Result<Vec<(String, DirEntryKind)>, StoreError> {
    entries_where(dir, path, op, MAX_ENTRIES, is_valid_segment)
}

pub(super) fn entries_where(
    dir: File,
    path: &Path,
    op: Op,
    limit: usize,
    wanted: impl Fn(&str) -> bool,
) -> Result<Vec<(String, DirEntryKind)>, StoreError> {
    let fail = |errno: Errno| StoreError::from_os_error(op, display(path), errno);
    let dir_handle = dir
        .try_clone()
        .map_err(|e| StoreError::from_os_error(op, display(path), e))?;
    let mut dir = Dir::from_fd(dir.into()).map_err(fail)?;
    let mut found = Vec::new();
    for (seen, entry) in dir.iter().enumerate() {
        let entry = entry.map_err(fail)?;
        if seen > limit {
            return Err(StoreError::ListingTooLong {
                path: display(path),
            });
        }
        let Ok(name) = entry.file_name().to_str() else {
            continue;
        };
        if !wanted(name) {
            continue;
        }
        let kind = match entry.file_type() {
            Some(Type::File) => DirEntryKind::File,
            Some(Type::Directory) => DirEntryKind::Directory,
            Some(_) => DirEntryKind::Other,
            // NFS may omit the file type from directory entries.
            None => match fstatat(&dir_handle, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) => kind_of(SFlag::from_bits_truncate(stat.st_mode)),
                Err(Errno::ENOENT) => continue,
                Err(errno) => return Err(fail(errno)),
            },
        };
        found.push((name.to_owned(), kind));
    }
    Ok(found)
}

fn kind_of(mode: SFlag) -> DirEntryKind {
    match mode & SFlag::S_IFMT {
        SFlag::S_IFREG => DirEntryKind::File,
        SFlag::S_IFDIR => DirEntryKind::Directory,
        _ => DirEntryKind::Other,
    }
}

fn opened(
    fd: nix::Result<std::os::fd::OwnedFd>,
    path: &Path,
    op: Op,
) -> Result<Option<File>, StoreError> {
    match fd {
        Ok(fd) => Ok(Some(File::from(fd))),
        Err(Errno::ENOENT) => Ok(None),
        Err(Errno::ENOTDIR | Errno::ELOOP) => Err(StoreError::NotADirectory {
            path: display(path),
        }),
        Err(errno) => Err(StoreError::from_os_error(op, display(path), errno)),
    }
}

fn display(path: &Path) -> String {
    path.display().to_string()
}
