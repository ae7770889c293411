//! A store backed by a directory on EFS or any local Unix file system.
//!
//! Every call reopens each directory from the root down (see [`walk`]). The outcome of a write is determined by
//! reading it back, because over NFS a call can succeed and still report an error (BUGS and NOTES in open(2), link(2)
//! and rename(2)). File locks are not used, because they are dropped without notice when an NFS lease is lost.

mod blob;
mod reserve;
mod temporary;
#[cfg(test)]
mod tests;
mod walk;

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use self::temporary::Temporary;
use super::read_back::{self, check_size};
use super::{
    BlobReader, BlobWriter, CreateOutcome, Key, ListedBlob, MAX_LISTED_FOLDERS, MAX_RECORD_BYTES,
    Op, Prefix, Store, StoreError, UnfinishedBlob,
};
use crate::key::is_valid_segment;

/// A directory with one file per key, created by the first write. Directories have mode 0750 and records 0640, so that
/// backup tools and operators in the group can read them; secrets have 0600. The umask applies to all of them.
#[derive(Debug)]
pub struct DirectoryStore {
    root: PathBuf,
    /// Directories that this process has already swept for stale temporary files.
    swept: Mutex<BTreeSet<Prefix>>,
}

impl DirectoryStore {
    /// Creates the handle without any I/O, so it is safe to call from async code.
    ///
    /// Symlinks in the parents of `root` are part of the operator's configuration and are followed. `root` and
    /// everything under it must not be symlinks: one on the shared volume could resolve to a different location in
    /// each task, and each task would then bootstrap its own cluster.
    #[must_use]
    pub fn new(root: impl AsRef<Path>) -> Self {
        // Strip any trailing slash, which would make the kernel follow a symlink despite O_NOFOLLOW.
        let root = root.as_ref().components().collect();
        Self {
            root,
            swept: Mutex::default(),
        }
    }

    /// Like [`DirectoryStore::new`], but also checks that the directory can be listed, which may block. A missing
    /// directory is not an error, because the first write creates it.
    ///
    /// # Errors
    /// [`StoreError::NotADirectory`], [`StoreError::Permission`] and so on.
    pub fn open(root: impl AsRef<Path>) -> Result<Self, StoreError> {
        let store = Self::new(root);
        if let Some(dir) = walk::open(&store.root, &Prefix::root(), Op::Open)? {
            walk::entries(dir, &store.root, Op::Open)?;
        }
        Ok(store)
    }

    /// The store's root directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.root
    }

    fn place(&self, key: &Key) -> String {
        self.root.join(key.as_str()).display().to_string()
    }

    fn file(&self, op: Op, key: &Key) -> Result<Option<(File, Metadata)>, StoreError> {
        match walk::open(&self.root, &key.parent(), op)? {
            Some(dir) => open_file(&dir, key.name(), op, &self.place(key)),
            None => Ok(None),
        }
    }

    fn load(&self, op: Op, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        retry_on_estale(|| match walk::open(&self.root, &key.parent(), op)? {
            Some(dir) => load_from(&dir, key.name(), op, &self.place(key)),
            None => Ok(None),
        })
    }

    /// Opens the directory of `key`, creating it if needed, and writes `value` to a temporary file in it.
    fn prepare(&self, op: Op, key: &Key, value: &[u8]) -> Result<(File, Temporary), StoreError> {
        let dir = walk::open_or_create(&self.root, &key.parent(), op)?;
        let handle = dir
            .try_clone()
            .map_err(|e| StoreError::from_os_error(op, self.place(key), e))?;
        let mode = match key.is_secret() {
            true => temporary::SECRET_MODE,
            false => temporary::FILE_MODE,
        };
        let (temporary, now) = Temporary::write(handle, value, mode)
            .map_err(|e| StoreError::from_os_error(op, self.place(key), e))?;
        let first = {
            let mut swept = self.swept.lock().unwrap_or_else(PoisonError::into_inner);
            swept.insert(key.parent())
        };
        if first {
            temporary::remove_stale_files(&dir, now);
        }
        Ok((dir, temporary))
    }
}

impl Store for DirectoryStore {
    fn describe(&self) -> String {
        format!("file://{}", self.root.display())
    }

    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        self.load(Op::Read, key)
    }

    fn create(&self, key: &Key, value: &[u8]) -> Result<CreateOutcome, StoreError> {
        const OP: Op = Op::Create;
        let place = self.place(key);
        check_size(&place, value.len() as u64, MAX_RECORD_BYTES)?;
        // Read before writing, so that an existing record is found even on a full or read-only volume.
        if let Some(dir) = walk::open(&self.root, &key.parent(), OP)? {
            let seen = load_from(&dir, key.name(), OP, &place)?;
            if seen.is_some() {
                return create_outcome(&place, value, Ok(()), || sync(&dir, OP, &place), Ok(seen));
            }
        }
        let (dir, temporary) =
            self.write_freeing_reserve_if_full(|| self.prepare(OP, key, value))?;
        let linked = linkat(&dir, temporary.name(), &dir, key.name(), AtFlags::empty())
            .map_err(|errno| link_error(OP, &place, errno));
        drop(temporary);
        create_outcome(
            &place,
            value,
            linked,
            || sync(&dir, OP, &place),
            self.load(OP, key),
        )
    }

    fn put(&self, key: &Key, value: &[u8]) -> Result<(), StoreError> {
        const OP: Op = Op::Put;
        let place = self.place(key);
        check_size(&place, value.len() as u64, MAX_RECORD_BYTES)?;
        let (dir, temporary) =
            self.write_freeing_reserve_if_full(|| self.prepare(OP, key, value))?;
        match renameat(&dir, temporary.name(), &dir, key.name()) {
            Ok(()) => temporary.keep_on_drop(),
            Err(errno) => {
                let error = match errno {
                    Errno::EISDIR | Errno::ENOTEMPTY | Errno::EEXIST => StoreError::NotAFile {
                        path: place.clone(),
                    },
                    _ => StoreError::from_os_error(OP, &place, errno).classify_after_write_sent(OP),
                };
                match self.load(OP, key) {
                    Ok(Some(seen)) if seen == value => {}
                    _ => return Err(error),
                }
            }
        }
        sync(&dir, OP, &place).map_err(|e| e.into_outcome_unknown(OP, &place))
    }

    fn list(&self, prefix: &Prefix) -> Result<Vec<Key>, StoreError> {
        retry_on_estale(|| walk::list(&self.root, prefix))
    }

    fn is_listed(&self, key: &Key) -> Result<bool, StoreError> {
        const OP: Op = Op::List;
        let parent = key.parent();
        let path = self.root.join(parent.as_str());
        let entries = retry_on_estale(|| match walk::open(&self.root, &parent, OP)? {
            Some(dir) => walk::entries(dir, &path, OP),
            None => Ok(Vec::new()),
        })?;
        Ok(entries.iter().any(|(name, _)| name == key.name()))
    }

    fn folders(&self, prefix: &Prefix) -> Result<Vec<String>, StoreError> {
        const OP: Op = Op::List;
        let path = self.root.join(prefix.as_str());
        let entries = retry_on_estale(|| match walk::open(&self.root, prefix, OP)? {
            Some(dir) => walk::entries_where(dir, &path, OP, MAX_LISTED_FOLDERS, is_valid_segment),
            None => Ok(Vec::new()),
        })?;
        let mut names = Vec::new();
        for (name, kind) in entries {
            if kind == walk::DirEntryKind::Directory {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, key: &Key) -> Result<bool, StoreError> {
        const OP: Op = Op::Remove;
        let place = self.place(key);
        let Some(dir) = walk::open(&self.root, &key.parent(), OP)? else {
            return Ok(false);
        };
        match unlinkat(&dir, key.name(), UnlinkatFlags::NoRemoveDir) {
            Ok(()) => {}
            Err(Errno::ENOENT) => return Ok(false),
            Err(Errno::EISDIR) => return Err(StoreError::NotAFile { path: place }),
            Err(errno) => {
                return Err(
                    StoreError::from_os_error(OP, &place, errno).classify_after_write_sent(OP)
                );
            }
        }
        sync(&dir, OP, &place).map_err(|e| e.into_outcome_unknown(OP, &place))?;
        Ok(true)
    }

    fn reserve(&self) -> Result<(), StoreError> {
        self.create_space_reserve()
    }

    fn begin(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        self.writer(key)
    }

    fn blob(&self, key: &Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> {
        let reader = |(file, metadata): (File, Metadata)| {
            blob::reader(file, self.place(key), metadata.len())
        };
        Ok(self.file(Op::Read, key)?.map(reader))
    }

    fn piece(&self, key: &Key, offset: u64, length: usize) -> Result<Option<Vec<u8>>, StoreError> {
        const OP: Op = Op::Read;
        let Some((file, _)) = self.file(OP, key)? else {
            return Ok(None);
        };
        let mut piece = vec![0; length];
        let read = file.read_exact_at(&mut piece, offset);
        // Evict from the start of the file, because the kernel keeps pages that the range covers only partly.
        // Read-ahead beyond the range stays cached for the next read.
        blob::drop_page_cache(&file, 0, offset.saturating_add(length as u64));
        match read {
            Ok(()) => Ok(Some(piece)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(StoreError::from_os_error(OP, self.place(key), error)),
        }
    }

    fn blobs(
        &self,
        prefix: &Prefix,
        each: &mut dyn FnMut(ListedBlob) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        walk::visit(&self.root, prefix, |_| false, &mut |found| {
            match Key::new(found.path()) {
                Ok(key) => each(ListedBlob {
                    key,
                    size: blob::size_of(&found.stat),
                }),
                // Skip paths that are deeper than a key can be: the entrypoint cannot have written them.
                Err(_) => ControlFlow::Continue(()),
            }
        })
    }

    fn settle(&self, key: &Key) -> Result<(), StoreError> {
        const OP: Op = Op::PublishBlob;
        // The data was synced before it was linked, so only the directory entry may still need syncing.
        match walk::open(&self.root, &key.parent(), OP)? {
            Some(dir) => sync(&dir, OP, &self.place(key)),
            None => Ok(()),
        }
    }

    fn prune(&self, prefix: &Prefix) {
        walk::remove_empty_directories(&self.root, prefix);
    }

    fn remove_blob(&self, key: &Key) -> Result<bool, StoreError> {
        let removed = self.remove(key)?;
        walk::remove_empty_directories(&self.root, &key.parent());
        Ok(removed)
    }

    fn leftovers(&self, prefix: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError> {
        self.partial_files(prefix)
    }

    fn remove_leftover(
        &self,
        leftover: &UnfinishedBlob,
        older: Duration,
    ) -> Result<bool, StoreError> {
        self.remove_partial_file(leftover, older)
    }
}

/// The maximum number of attempts to read a file that other tasks keep replacing.
const TRIES: u32 = 30;
/// The backoff grows by this much with each attempt, to less than half a second in total.
const BACKOFF_STEP: Duration = Duration::from_millis(1);

/// Retries a read that failed with ESTALE, which NFS returns when the open file was replaced. The replacement under
/// the same name is always complete. Without a backoff, all attempts can meet one replacement, or keep step with the
/// writer.
fn retry_on_estale<T>(read: impl Fn() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let mut tried = 1;
    loop {
        match read() {
            Err(error) if error.is_stale_nfs_handle() && tried < TRIES => {
                std::thread::sleep(BACKOFF_STEP * tried);
                tried += 1;
            }
            done => return done,
        }
    }
}

/// Reads one record from an open directory. Rejects anything but a regular file within the size limit.
fn load_from(dir: &File, name: &str, op: Op, place: &str) -> Result<Option<Vec<u8>>, StoreError> {
    let Some((file, metadata)) = open_file(dir, name, op, place)? else {
        return Ok(None);
    };
    check_size(place, metadata.len(), MAX_RECORD_BYTES)?;
    let mut value = Vec::new();
    file.take(MAX_RECORD_BYTES as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|e| StoreError::from_os_error(op, place, e))?;
    check_size(place, value.len() as u64, MAX_RECORD_BYTES)?;
    Ok(Some(value))
}

/// Opens a file in an open directory for reading. Rejects anything but a regular file.
fn open_file(
    dir: &File,
    name: &str,
    op: Op,
    place: &str,
) -> Result<Option<(File, Metadata)>, StoreError> {
    // O_NONBLOCK prevents blocking on a FIFO and has no effect on regular files.
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = match openat(dir, name, flags, Mode::empty()) {
        Ok(fd) => File::from(fd),
        Err(Errno::ENOENT) => return Ok(None),
        Err(Errno::ELOOP | Errno::ENXIO) => {
            return Err(StoreError::NotAFile { path: place.into() });
        }
        Err(errno) => return Err(StoreError::from_os_error(op, place, errno)),
    };
    let metadata = file
        .metadata()
        .map_err(|e| StoreError::from_os_error(op, place, e))?;
    if !metadata.is_file() {
        return Err(StoreError::NotAFile { path: place.into() });
    }
    Ok(Some((file, metadata)))
}

/// Determines the outcome of an exclusive create from the stored bytes. The result of link(2) is used only to explain
/// why nothing is stored.
fn create_outcome(
    place: &str,
    value: &[u8],
    linked: Result<(), StoreError>,
    sync: impl FnOnce() -> Result<(), StoreError>,
    seen: Result<Option<Vec<u8>>, StoreError>,
) -> Result<CreateOutcome, StoreError> {
    let seen = read_back::stored_value_after_create(Op::Create, place, linked, seen)?;
    if seen != value {
        return Ok(CreateOutcome::OtherExists(seen));
    }
    // Sync before reporting success, even if the record comes from one of our earlier attempts.
    sync().map_err(|e| e.into_outcome_unknown(Op::Create, place))?;
    Ok(CreateOutcome::OursStored)
}

fn link_error(op: Op, place: &str, errno: Errno) -> StoreError {
    match errno {
        // link(2) returns EPERM on a file system without hard links. fs.protected_hardlinks also causes EPERM, but
        // only for files that the caller cannot read and write, which cannot apply to a file we just created.
        Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS => StoreError::UnsupportedFileSystem {
            what: "hard links",
            path: place.into(),
            source: errno.into(),
        },
        _ => StoreError::from_os_error(op, place, errno),
    }
}

fn sync(dir: &File, op: Op, place: &str) -> Result<(), StoreError> {
    dir.sync_all()
        .map_err(|e| StoreError::from_os_error(op, place, e))
}
