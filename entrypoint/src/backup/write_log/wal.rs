//! Reads and writes the files of Qdrant's write-ahead log (lib/wal/src/segment.rs, lib/wal/src/lib.rs).
//!
//! A file has a header with a seed, and then entries, each with a CRC that is chained to the one before. Qdrant appends
//! to the `open-` file with the lowest number, renames it to `closed-FIRST_INDEX` when it is full, and deletes all but
//! the newest closed file once their entries are flushed. It creates the next `open-` file ahead of time.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirEntryExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::storage::{FileId, FileVersion, file_id, stamp};
use super::unread_files::UnreadFiles;

const MAGIC: [u8; 4] = *b"wal\0";
const HEADER: u64 = 8;
/// A new stream ships at most about this much of what the replica logged before.
const MAX_BACKLOG: u64 = 256 << 20;

/// The size of an entry's data and padding.
fn padded(length: usize) -> usize {
    length + (4_usize.wrapping_sub(length) & 7)
}

fn chained(previous: u32, parts: [&[u8]; 2]) -> u32 {
    (parts.into_iter()).fold(!previous.reverse_bits(), crc32c::crc32c_append)
}

/// A log file that is being built.
pub(super) struct WalFile {
    pub bytes: Vec<u8>,
    pub entries: u64,
    crc: u32,
}

impl WalFile {
    pub(super) fn new() -> Self {
        // The seed only guards against the old entries of a reused file.
        let crc = 1_u32;
        let bytes = [MAGIC, crc.to_le_bytes()].concat();
        let entries = 0;
        Self {
            bytes,
            entries,
            crc,
        }
    }

    pub(super) fn append(&mut self, entry: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend((entry.len() as u64).to_le_bytes());
        self.bytes.extend_from_slice(entry);
        self.bytes.resize(start + 8 + padded(entry.len()), 0);
        self.crc = chained(self.crc, [self.bytes.split_at(start).1, &[]]);
        self.bytes.extend(self.crc.to_le_bytes());
        self.entries += 1;
    }
}

/// The inodes of a log's files.
#[derive(Default, PartialEq, Eq)]
pub(super) struct WalFiles {
    pub closed: BTreeMap<u64, u64>,
    open: BTreeMap<u64, u64>,
}

impl WalFiles {
    pub(super) fn read(directory: &Path) -> io::Result<Self> {
        let mut listing = Self::default();
        for entry in fs::read_dir(directory)? {
            let (entry, name) = entry.map(|it| (it.ino(), it.file_name()))?;
            let (files, number) = match name.to_str().and_then(|name| name.split_once('-')) {
                Some(("closed", number)) => (&mut listing.closed, number),
                Some(("open", number)) => (&mut listing.open, number),
                _ => continue,
            };
            files.extend(number.parse().ok().map(|number| (number, entry)));
        }
        Ok(listing)
    }

    /// Opens the closed file that begins at `index`, or else the open one.
    pub(super) fn open(&self, directory: &Path, index: Option<u64>) -> io::Result<(File, u32)> {
        let name = match (index, self.open.keys().next()) {
            (Some(index), _) => format!("closed-{index}"),
            (None, Some(number)) => format!("open-{number}"),
            (None, None) => return Err(ErrorKind::NotFound.into()),
        };
        self.open_file(directory, &name)
    }

    /// Fails with [`ErrorKind::NotFound`] if Qdrant has changed the files meanwhile, because a listing can miss a file
    /// that is being renamed.
    fn open_file(&self, directory: &Path, name: &str) -> io::Result<(File, u32)> {
        let file = File::open(directory.join(name))?;
        if Self::read(directory)? != *self {
            return Err(ErrorKind::NotFound.into());
        }
        let mut header = [0; HEADER as usize];
        file.read_exact_at(&mut header, 0)?;
        match header.as_chunks().0 {
            [MAGIC, seed] => Ok((file, u32::from_le_bytes(*seed))),
            _ => Err(io::Error::other(format!("{name} has an unknown format"))),
        }
    }
}

pub(super) enum ReadOutcome {
    Entry(Vec<u8>),
    End,
    /// Qdrant is changing the files, so there may be more.
    Unsettled,
    /// Entries have been deleted before they were read, or after.
    Gap,
    /// The directory is gone or is another one. All entries of the current file and the next have been read.
    Replaced,
}

/// Follows a log while Qdrant writes it. The descriptor keeps a file that Qdrant deletes.
pub(super) struct WalReader {
    directory: PathBuf,
    identity: FileId,
    /// The directory's stamp when the file was last found to be the open one.
    listed: Option<FileVersion>,
    file: File,
    offset: u64,
    crc: u32,
    /// The file that Qdrant goes on in, and its seed. A replica that moves can get there and be deleted between two polls.
    ahead: Option<(File, u32)>,
    pub unread: UnreadFiles,
    /// The index of the next entry.
    pub index: u64,
}

impl WalReader {
    /// Begins at the oldest entry, within [`MAX_BACKLOG`].
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let identity = file_id(&fs::metadata(directory)?);
        let listing = WalFiles::read(directory)?;
        let (mut first, mut bytes) = (None, 0);
        for index in listing.closed.keys().rev() {
            if bytes < MAX_BACKLOG {
                bytes += fs::metadata(directory.join(format!("closed-{index}")))?.len();
                first = Some(*index);
            }
        }
        let (file, crc) = listing.open(directory, first)?;
        let index = first.unwrap_or(0);
        Ok(Self {
            directory: directory.to_owned(),
            identity,
            listed: None,
            file,
            offset: HEADER,
            crc,
            ahead: None,
            unread: UnreadFiles::new(directory.to_owned(), identity, index),
            index,
        })
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            directory: self.directory.clone(),
            file: self.file.try_clone()?,
            ahead: None,
            unread: UnreadFiles::new(self.directory.clone(), self.identity, self.index),
            ..*self
        })
    }

    /// Whether a log that has just been opened has lost no file since the replica was created, or loaded from a
    /// snapshot. A snapshot brings an empty file, which is the first to go.
    pub(super) fn is_whole(&self) -> io::Result<bool> {
        Ok(self.index == 0 || self.try_clone()?.next_in_file()?.is_none())
    }

    pub(super) fn is_replaced(&self) -> bool {
        !fs::metadata(&self.directory).is_ok_and(|it| file_id(&it) == self.identity)
    }

    pub(super) fn next(&mut self) -> io::Result<ReadOutcome> {
        match self.next_in_any_file() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(ReadOutcome::Unsettled),
            next => next,
        }
    }

    fn next_in_any_file(&mut self) -> io::Result<ReadOutcome> {
        loop {
            if let Some(next) = self.next_in_file()? {
                return Ok(next);
            }
            let found = match fs::metadata(&self.directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                found => Some(found?).filter(|it| file_id(it) == self.identity),
            };
            let Some(directory) = found else {
                if let Some(next) = self.next_in_file()? {
                    return Ok(next);
                }
                let Some(ahead) = self.unread.take(self.index).or(self.ahead.take()) else {
                    return Ok(ReadOutcome::Replaced);
                };
                self.go_on_in(ahead);
                continue;
            };
            if self.listed == Some(stamp(&directory)) {
                return Ok(ReadOutcome::End);
            }
            let (listing, own) = (
                WalFiles::read(&self.directory)?,
                self.file.metadata()?.ino(),
            );
            let mut open = listing.open.iter();
            if open.any(|(_, inode)| *inode == own) {
                if let Some((number, _)) = open.next().filter(|_| self.ahead.is_none()) {
                    self.ahead =
                        Some(listing.open_file(&self.directory, &format!("open-{number}"))?);
                }
                // A change within the same tick of the file system's clock would leave the stamp as it is.
                let age = directory.modified()?.elapsed().unwrap_or_default();
                self.listed = (age.as_secs() > 0).then(|| stamp(&directory));
                return Ok(ReadOutcome::End);
            }
            // The file may have got more entries before it was closed.
            if let Some(next) = self.next_in_file()? {
                return Ok(next);
            }
            let is_next = (listing.closed.get(&self.index)).is_some_and(|inode| *inode != own);
            if !is_next && listing.closed.values().next_back() != Some(&own) {
                if let Some(kept) = self.unread.take(self.index) {
                    self.go_on_in(kept);
                    continue;
                }
                let is_stable = WalFiles::read(&self.directory)? == listing;
                return Ok(if is_stable {
                    ReadOutcome::Gap
                } else {
                    ReadOutcome::Unsettled
                });
            }
            self.go_on_in(listing.open(&self.directory, is_next.then_some(self.index))?);
        }
    }

    fn go_on_in(&mut self, (file, seed): (File, u32)) {
        (self.file, self.crc, self.offset, self.ahead) = (file, seed, HEADER, None);
        self.unread.advance_to(self.index);
    }

    /// Returns `None` at the end of the file, or at an entry that is being written.
    fn next_in_file(&mut self) -> io::Result<Option<ReadOutcome>> {
        let mut start = [0; 12];
        let read = self.file.read_at(&mut start, self.offset - 4)?;
        let (previous, length) = start.split_at(4);
        if read < 4 || previous != self.crc.to_le_bytes() {
            return Ok(Some(ReadOutcome::Gap));
        }
        let size = u64::from_le_bytes(length.try_into().map_err(io::Error::other)?);
        if size == 0 || size > self.file.metadata()?.len() {
            return Ok(None);
        }
        let size = usize::try_from(size).map_err(io::Error::other)?;
        let mut entry = vec![0; padded(size) + 4];
        match self.file.read_exact_at(&mut entry, self.offset + 8) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let (data, stored) = entry.split_at(padded(size));
        let crc = chained(self.crc, [length, data]);
        if stored != crc.to_le_bytes() {
            return Ok(None);
        }
        self.offset += 8 + entry.len() as u64;
        (self.crc, self.index) = (crc, self.index + 1);
        entry.truncate(size);
        Ok(Some(ReadOutcome::Entry(entry)))
    }
}
