//! Blobs in the directory store. A blob is written to a hidden file next to its key and hard-linked to its final name
//! once it is complete and durable.
//!
//! Unlike rename(2), link(2) refuses to replace an existing file, and NFS supports it. The kernel's NFS client rejects
//! renameat2 with `RENAME_NOREPLACE` with EINVAL (rename(2), ERRORS).

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, PosixFadviseAdvice, openat, posix_fadvise};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat};
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use super::temporary::{FILE_MODE, PartialFileNaming, Temporary};
use super::{DirectoryStore, link_error, sync, walk};
use crate::{BlobReader, BlobWriter, Key, Op, Prefix, StoreError, UnfinishedBlob, read_back};

/// The number of bytes after which the kernel is asked to flush and evict the file's pages. This keeps the final fsync
/// short and limits dirty pages, which count against the memory that the task shares with Qdrant.
const WINDOW: u64 = 8 * 1024 * 1024;

impl DirectoryStore {
    pub(super) fn writer(&self, key: &Key) -> Result<Box<dyn BlobWriter>, StoreError> {
        const OP: Op = Op::WriteBlob;
        let place = self.place(key);
        if let Some(dir) = walk::open(&self.root, &key.parent(), OP)?
            && walk::stat_entry(&dir, key.name(), OP, &place)?.is_some()
        {
            return Err(StoreError::AlreadyExists { path: place });
        }
        let dir = walk::open_or_create(&self.root, &key.parent(), OP)?;
        let name = PartialFileNaming::name_for(key.name());
        let flags =
            OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mode = Mode::from_bits_truncate(FILE_MODE);
        let fd = openat(&dir, name.as_str(), flags, mode)
            .map_err(|errno| StoreError::from_os_error(OP, &place, errno))?;
        Ok(Box::new(Writer {
            root: self.root.clone(),
            key: key.clone(),
            place,
            dir,
            name,
            file: Some(File::from(fd)),
            size: 0,
            advised_to: 0,
        }))
    }

    pub(super) fn partial_files(&self, prefix: &Prefix) -> Result<Vec<UnfinishedBlob>, StoreError> {
        let mut found = Vec::new();
        walk::visit(
            &self.root,
            prefix,
            |temporary_name| PartialFileNaming::final_name_of(temporary_name).is_some(),
            &mut |entry| {
                if let Some(target) = PartialFileNaming::final_name_of(&entry.name)
                    && let Ok(key) = entry.parent.join(target)
                {
                    found.push((key, entry.name, entry.stat));
                }
                ControlFlow::Continue(())
            },
        )?;
        let Some((key, ..)) = found.first() else {
            return Ok(Vec::new());
        };
        let now = self.server_time(&key.parent())?;
        Ok(found
            .into_iter()
            .map(|(key, temporary_name, stat)| UnfinishedBlob {
                key,
                temporary_name,
                size: size_of(&stat),
                age: age(now, &stat),
            })
            .collect())
    }

    pub(super) fn remove_partial_file(
        &self,
        leftover: &UnfinishedBlob,
        older: Duration,
    ) -> Result<bool, StoreError> {
        const OP: Op = Op::Remove;
        let parent = leftover.key.parent();
        let place = self
            .root
            .join(parent.as_str())
            .join(&leftover.temporary_name)
            .display()
            .to_string();
        if PartialFileNaming::final_name_of(&leftover.temporary_name) != Some(leftover.key.name()) {
            return Ok(false);
        }
        let Some(dir) = walk::open(&self.root, &parent, OP)? else {
            return Ok(false);
        };
        let now = self.server_time(&parent)?;
        let fail = |errno| StoreError::from_os_error(OP, &place, errno);
        let name = leftover.temporary_name.as_str();
        match walk::stat_entry(&dir, name, OP, &place)? {
            Some(stat) if is_file(&stat) && age(now, &stat) > older => {}
            _ => return Ok(false),
        }
        match unlinkat(&dir, name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) => {}
            Err(Errno::ENOENT) => return Ok(false),
            Err(errno) => return Err(fail(errno)),
        }
        walk::remove_empty_directories(&self.root, &parent);
        Ok(true)
    }

    /// The file server's current Unix time, taken from the mtime of a new file. This avoids comparing the clocks of
    /// different machines.
    fn server_time(&self, parent: &Prefix) -> Result<i64, StoreError> {
        const OP: Op = Op::List;
        let path = self.root.join(parent.as_str()).display().to_string();
        let fail = |e: io::Error| StoreError::from_os_error(OP, &path, e);
        let dir = walk::open(&self.root, parent, OP)?;
        let dir = dir.ok_or_else(|| fail(Errno::ENOENT.into()))?;
        let (_probe, now) = Temporary::write(dir, b"", FILE_MODE).map_err(fail)?;
        let now = now.and_then(|now| now.duration_since(SystemTime::UNIX_EPOCH).ok());
        let now = now.and_then(|now| i64::try_from(now.as_secs()).ok());
        now.ok_or_else(|| {
            fail(io::Error::other(
                "cannot determine the file server's time from a new file",
            ))
        })
    }
}

/// Writes a blob under its hidden temporary name.
struct Writer {
    root: PathBuf,
    key: Key,
    place: String,
    dir: File,
    name: String,
    /// The open temporary file. `None` after an error and after finishing.
    file: Option<File>,
    size: u64,
    /// The offset up to which the kernel has been asked to flush.
    advised_to: u64,
}

impl Writer {
    /// Syncs and closes the file. Returns its metadata, which identifies the inode.
    fn complete(&mut self) -> Result<FileStat, StoreError> {
        const OP: Op = Op::PublishBlob;
        let fail = |e: io::Error| StoreError::from_os_error(OP, &self.place, e);
        let Some(file) = self.file.take() else {
            return Err(fail(io::Error::other(
                "an earlier write to this file failed",
            )));
        };
        file.sync_all().map_err(fail)?;
        let stat = fstat(&file).map_err(|errno| fail(errno.into()))?;
        if size_of(&stat) != self.size {
            return Err(StoreError::BlobSizeMismatch {
                path: self.place.clone(),
                size: self.size,
                found: size_of(&stat),
            });
        }
        drop_page_cache(&file, 0, 0);
        Ok(stat)
    }
}

impl BlobWriter for Writer {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let Some(mut file) = self.file.take() else {
            let error = io::Error::other("an earlier write to this file failed");
            return Err(StoreError::from_os_error(Op::WriteBlob, &self.place, error));
        };
        file.write_all(bytes)
            .map_err(|e| StoreError::from_os_error(Op::WriteBlob, &self.place, e))?;
        self.size += bytes.len() as u64;
        if self.size - self.advised_to >= WINDOW {
            // Cover the previous window again: the first fadvise only starts writeback, and the kernel does not
            // evict pages that are still dirty (Linux mm/fadvise.c).
            let from = self.advised_to.saturating_sub(WINDOW);
            drop_page_cache(&file, from, self.size - from);
            self.advised_to = self.size;
        }
        self.file = Some(file);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), StoreError> {
        const OP: Op = Op::PublishBlob;
        let ours = self.complete()?;
        let name = self.key.name();
        let linked = linkat(
            &self.dir,
            self.name.as_str(),
            &self.dir,
            name,
            AtFlags::empty(),
        )
        .map_err(|errno| link_error(OP, &self.place, errno));
        // Check the inode rather than the return code: over NFS, link(2) can succeed and still report an error
        // (link(2), BUGS). The temporary name still holds our inode, so its number cannot have been reused.
        let seen = walk::open(&self.root, &self.key.parent(), OP).and_then(|dir| match dir {
            Some(dir) => walk::stat_entry(&dir, name, OP, &self.place),
            None => Ok(None),
        });
        publish_outcome(&self.place, &ours, linked, seen)?;
        // Remove the temporary name, so that a link count of 1 shows an operator that the file is finished.
        let _ = unlinkat(&self.dir, self.name.as_str(), UnlinkatFlags::NoRemoveDir);
        sync(&self.dir, OP, &self.place).map_err(|e| e.into_outcome_unknown(OP, &self.place))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Close before unlinking: NFS renames a file that is unlinked while open to `.nfsXXXX` and may leave it behind.
        self.file = None;
        // If the unlink fails, a later cleanup removes the file. After `finish` succeeds, the name is already gone.
        let _ = unlinkat(&self.dir, self.name.as_str(), UnlinkatFlags::NoRemoveDir);
    }
}

/// Succeeds if the published name refers to our inode, whatever link(2) returned.
fn publish_outcome(
    place: &str,
    ours: &FileStat,
    linked: Result<(), StoreError>,
    seen: Result<Option<FileStat>, StoreError>,
) -> Result<(), StoreError> {
    let seen = read_back::stored_value_after_create(Op::PublishBlob, place, linked, seen)?;
    match (seen.st_dev, seen.st_ino) == (ours.st_dev, ours.st_ino) {
        true => Ok(()),
        false => Err(StoreError::AlreadyExists { path: place.into() }),
    }
}

/// Creates a blob reader. Evicts `file` from the page cache first, so that the data is read from the file server.
pub(super) fn reader(file: File, place: String, size: u64) -> Box<dyn BlobReader> {
    drop_page_cache(&file, 0, 0);
    Box::new(Reader {
        file,
        place,
        size,
        read: 0,
        advised_to: 0,
    })
}

struct Reader {
    file: File,
    place: String,
    size: u64,
    read: u64,
    advised_to: u64,
}

impl BlobReader for Reader {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, StoreError> {
        let length = loop {
            match self.file.read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                read => {
                    break read.map_err(|e| StoreError::from_os_error(Op::Read, &self.place, e))?;
                }
            }
        };
        self.read += length as u64;
        let ended = length == 0 && !buffer.is_empty();
        if self.read > self.size || (ended && self.read < self.size) {
            return Err(StoreError::BlobSizeMismatch {
                path: self.place.clone(),
                size: self.size,
                found: self.read,
            });
        }
        if self.read - self.advised_to >= WINDOW {
            drop_page_cache(&self.file, self.advised_to, self.read - self.advised_to);
            self.advised_to = self.read;
        }
        Ok(length)
    }
}

/// Asks the kernel to flush and evict a range of the file (length 0 means to the end). The kernel may ignore this,
/// in which case more memory is used and reads may be served from the cache.
pub(super) fn drop_page_cache(file: &File, from: u64, length: u64) {
    if let (Ok(from), Ok(length)) = (i64::try_from(from), i64::try_from(length)) {
        let _ = posix_fadvise(file, from, length, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    }
}

pub(super) fn size_of(stat: &FileStat) -> u64 {
    u64::try_from(stat.st_size).unwrap_or(0)
}

fn is_file(stat: &FileStat) -> bool {
    SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFREG
}

fn age(now: i64, stat: &FileStat) -> Duration {
    Duration::from_secs(u64::try_from(now.saturating_sub(stat.st_mtime)).unwrap_or(0))
}

#[cfg(test)]
#[path = "blob_tests.rs"]
mod tests;
