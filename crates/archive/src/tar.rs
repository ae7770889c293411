//! A strict streaming tar parser: anything that Qdrant does not write is an error and is never skipped. See
//! [`super::header`] for the format's specification.

use super::header::{self, BLOCK_BYTES, Header, SparseMap};
use super::refusal::truncate_name;
use super::{ArchiveDefect, DefectKind};

/// The maximum size of a GNU long name or a pax header.
const MAX_EXTENDED: u64 = 64 * 1024;

/// Receives the entries of an archive as they are parsed.
pub(super) trait EntrySink {
    /// Called at the start of each entry.
    fn begin(&mut self, entry: &Entry) -> Result<(), DefectKind>;
    /// Called with each chunk of the entry's data. The holes of a sparse file are omitted.
    fn data(&mut self, bytes: &[u8]) -> Result<(), DefectKind>;
    /// Called at the end of each entry.
    fn end(&mut self) -> Result<(), DefectKind>;
}

/// A file or a directory in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// A relative path without `.`, `..` or empty components.
    pub(super) path: String,
    pub(super) is_directory: bool,
    /// Whether the file has holes, which are not stored in the archive.
    pub(super) is_sparse: bool,
    /// The number of data bytes stored in the archive.
    pub(super) size: u64,
}

/// The parser's current position in the archive's structure.
#[derive(Debug, Clone, Default)]
enum State {
    #[default]
    Header,
    /// In the extension blocks of a sparse map.
    Map(Pending),
    /// In a long name or pax records.
    Extended { kind: u8, left: u64, bytes: Vec<u8> },
    /// In the data of an entry.
    Data { left: u64 },
    /// In the zeros after an entry or extended header.
    Padding { left: u64 },
    /// After the first end block.
    Stopping,
    /// After the second end block.
    Ended,
}

/// A sparse entry whose map has not been read completely.
#[derive(Debug, Clone)]
struct Pending {
    entry: Entry,
    real: u64,
    /// The end offset of the last data region so far. The next field, `sum`, is the total length of these regions.
    end: u64,
    sum: u64,
}

/// The state of the streaming tar parser.
#[derive(Debug, Clone)]
pub(super) struct Reader {
    state: State,
    block: [u8; BLOCK_BYTES],
    filled: usize,
    read: u64,
    /// The size of the current entry or extended header, used to compute its padding.
    size: u64,
    /// The name and size that extended headers set for the next entry.
    name: Option<Vec<u8>>,
    long: Option<u64>,
    /// The path of the current entry, for error messages.
    path: String,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            state: State::Header,
            block: [0; BLOCK_BYTES],
            filled: 0,
            read: 0,
            size: 0,
            name: None,
            long: None,
            path: String::new(),
        }
    }
}

impl Reader {
    /// Parses the next bytes and passes their contents to `sink`.
    pub(super) fn push(
        &mut self,
        bytes: &[u8],
        sink: &mut dyn EntrySink,
    ) -> Result<(), ArchiveDefect> {
        let mut rest = bytes;
        while !rest.is_empty() {
            // The offset of the block that the next bytes belong to.
            let at = self.read.saturating_sub(self.filled as u64);
            let taken = self
                .consume_some_bytes(rest, sink)
                .map_err(|fault| ArchiveDefect::new(at, fault))?;
            self.read += taken as u64;
            rest = rest.get(taken..).unwrap_or_default();
        }
        Ok(())
    }

    /// Checks that the archive is complete, and returns its size.
    pub(super) fn finish(&self) -> Result<u64, ArchiveDefect> {
        match self.state {
            State::Ended => Ok(self.read),
            State::Stopping => Err(ArchiveDefect::new(
                self.read,
                DefectKind::MissingSecondEndBlock,
            )),
            _ => Err(ArchiveDefect::new(self.read, DefectKind::Truncated)),
        }
    }

    /// Whether the parser is between two entries or at the end of the archive.
    pub(super) fn is_between_entries(&self) -> bool {
        match self.state {
            State::Header => self.filled == 0 && self.name.is_none() && self.long.is_none(),
            State::Ended => true,
            _ => false,
        }
    }

    /// Consumes at least one byte of `bytes`, and returns how many it consumed.
    pub(super) fn consume_some_bytes(
        &mut self,
        bytes: &[u8],
        sink: &mut dyn EntrySink,
    ) -> Result<usize, DefectKind> {
        let up_to = |left: u64| usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
        match &mut self.state {
            State::Ended => Err(DefectKind::TrailingData),
            State::Header | State::Map(_) | State::Stopping => {
                let taken = (BLOCK_BYTES - self.filled).min(bytes.len());
                let capacity = self.block.get_mut(self.filled..self.filled + taken);
                if let (Some(capacity), Some(bytes)) = (capacity, bytes.get(..taken)) {
                    capacity.copy_from_slice(bytes);
                }
                self.filled += taken;
                if self.filled == BLOCK_BYTES {
                    self.complete_block(sink)?;
                    self.filled = 0;
                }
                Ok(taken)
            }
            State::Extended {
                left,
                bytes: so_far,
                ..
            } => {
                let taken = up_to(*left);
                so_far.extend_from_slice(bytes.get(..taken).unwrap_or_default());
                *left -= taken as u64;
                if *left == 0 {
                    self.extended()?;
                }
                Ok(taken)
            }
            State::Data { left } => {
                let taken = up_to(*left);
                *left -= taken as u64;
                let ended = *left == 0;
                sink.data(bytes.get(..taken).unwrap_or_default())?;
                if ended {
                    sink.end()?;
                    self.pad();
                }
                Ok(taken)
            }
            State::Padding { left } => {
                let taken = up_to(*left);
                // POSIX does not require zero padding, but Qdrant always writes it. Other bytes come from a file that
                // grew while it was being archived.
                if bytes.iter().take(taken).any(|byte| *byte != 0) {
                    return Err(DefectKind::NonZeroPadding {
                        path: truncate_name(&self.path),
                    });
                }
                *left -= taken as u64;
                if *left == 0 {
                    self.state = State::Header;
                }
                Ok(taken)
            }
        }
    }

    /// Moves on to the padding after the current entry, or to the next header if there is none.
    fn pad(&mut self) {
        let over = self.size % BLOCK_BYTES as u64;
        self.state = match over {
            0 => State::Header,
            over => State::Padding {
                left: BLOCK_BYTES as u64 - over,
            },
        };
    }

    fn complete_block(&mut self, sink: &mut dyn EntrySink) -> Result<(), DefectKind> {
        let zeros = self.block.iter().all(|byte| *byte == 0);
        match std::mem::take(&mut self.state) {
            State::Stopping if zeros => self.state = State::Ended,
            State::Stopping => return Err(DefectKind::MissingSecondEndBlock),
            State::Map(pending) => {
                let map = header::parse_sparse_map_block(&self.block)?;
                self.map(pending, &map, sink)?;
            }
            _ if zeros && (self.name.is_some() || self.long.is_some()) => {
                return Err(DefectKind::InvalidExtendedHeader(
                    "is not followed by an entry",
                ));
            }
            _ if zeros => self.state = State::Stopping,
            _ => self.header(sink)?,
        }
        Ok(())
    }

    fn header(&mut self, sink: &mut dyn EntrySink) -> Result<(), DefectKind> {
        let header = Header::parse(&self.block)?;
        self.size = header.size;
        if let b'L' | b'x' = header.type_flag {
            if header.size == 0 || header.size > MAX_EXTENDED {
                return Err(DefectKind::InvalidExtendedHeader("has an invalid size"));
            }
            self.state = State::Extended {
                kind: header.type_flag,
                left: header.size,
                bytes: Vec::new(),
            };
            return Ok(());
        }
        let size = self.long.take().unwrap_or(header.size);
        self.size = size;
        let name = self.name.take().unwrap_or(header.name);
        let is_directory = header.type_flag == b'5';
        let path = checked(&name, is_directory)?;
        self.path.clone_from(&path);
        // Files are '0' or, in the oldest archives, NUL.
        if !matches!(header.type_flag, b'0' | 0 | b'5' | b'S') {
            let kind = char::from(header.type_flag);
            return Err(DefectKind::UnsupportedEntryType {
                path: truncate_name(&path),
                kind,
            });
        }
        if is_directory && size != 0 {
            let why = "is a directory entry with a non-zero size";
            return Err(DefectKind::MisplacedEntry {
                path: truncate_name(&path),
                why,
            });
        }
        let entry = Entry {
            path,
            is_directory,
            is_sparse: header.sparse.is_some(),
            size,
        };
        match header.sparse {
            Some(sparse) => {
                let pending = Pending {
                    entry,
                    real: sparse.real_size,
                    end: 0,
                    sum: 0,
                };
                self.map(pending, &sparse.map, sink)
            }
            None => self.entry(&entry, sink),
        }
    }

    /// Processes one block of a sparse map, and begins the entry after the last block.
    fn map(
        &mut self,
        pending: Pending,
        map: &SparseMap,
        sink: &mut dyn EntrySink,
    ) -> Result<(), DefectKind> {
        let mut pending = pending;
        let path = truncate_name(&pending.entry.path);
        let bad = |why| DefectKind::InvalidSparseMap {
            path: path.clone(),
            why,
        };
        for (offset, length) in &map.regions {
            let end = offset.checked_add(*length).ok_or(bad("overflows"))?;
            if *offset < pending.end {
                return Err(bad("has overlapping or unordered regions"));
            }
            pending.end = end;
            // Cannot overflow: pieces do not overlap.
            pending.sum += length;
        }
        if map.is_continued {
            if map.regions.is_empty() {
                return Err(bad("has an empty block that is not the last"));
            }
            self.state = State::Map(pending);
            return Ok(());
        }
        if pending.sum != pending.entry.size {
            return Err(bad("does not match the size of its data"));
        }
        // The `tar` crate and GNU tar both end every map with an empty region at the end of the file.
        if pending.end != pending.real {
            return Err(bad("does not end at the end of the file"));
        }
        self.entry(&pending.entry, sink)
    }

    fn entry(&mut self, entry: &Entry, sink: &mut dyn EntrySink) -> Result<(), DefectKind> {
        sink.begin(entry)?;
        if entry.size == 0 {
            sink.end()?;
            self.state = State::Header;
        } else {
            self.state = State::Data { left: entry.size };
        }
        Ok(())
    }

    /// Applies an extended header once it has been read completely.
    fn extended(&mut self) -> Result<(), DefectKind> {
        if let State::Extended { kind, bytes, .. } = std::mem::take(&mut self.state) {
            if kind == b'L' {
                let name = bytes.strip_suffix(b"\0").unwrap_or(&bytes);
                self.set_name(name)?;
            } else {
                self.pax(&bytes)?;
            }
        }
        self.pad();
        Ok(())
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), DefectKind> {
        match self.name.replace(name.to_vec()) {
            None => Ok(()),
            Some(_) => Err(DefectKind::InvalidExtendedHeader("names an entry twice")),
        }
    }

    /// Parses pax records of the form "length key=value\n". The decimal length includes its own digits.
    fn pax(&mut self, records: &[u8]) -> Result<(), DefectKind> {
        const BAD: DefectKind = DefectKind::InvalidExtendedHeader("has invalid pax records");
        let mut rest = records;
        while !rest.is_empty() {
            let space = rest.iter().position(|byte| *byte == b' ').ok_or(BAD)?;
            let length = rest.get(..space).and_then(decimal).ok_or(BAD)?;
            let (record, later) = rest.split_at_checked(length).ok_or(BAD)?;
            let record = record
                .get(space + 1..)
                .and_then(|record| record.strip_suffix(b"\n"));
            let record = record.ok_or(BAD)?;
            let equals = record.iter().position(|byte| *byte == b'=').ok_or(BAD)?;
            let (key, value) = record.split_at_checked(equals).ok_or(BAD)?;
            let value = value.get(1..).ok_or(BAD)?;
            match key {
                b"path" => self.set_name(value)?,
                b"size" => {
                    let size = decimal(value).ok_or(BAD)?;
                    if self.long.replace(size as u64).is_some() {
                        return Err(DefectKind::InvalidExtendedHeader("states a size twice"));
                    }
                }
                b"linkpath" => return Err(DefectKind::InvalidExtendedHeader("names a link")),
                _ if key.starts_with(b"GNU.sparse.") => {
                    return Err(DefectKind::InvalidExtendedHeader(
                        "uses an unsupported sparse file format",
                    ));
                }
                // Other pax keys, such as times, owners and comments, are ignored.
                _ => {}
            }
            rest = later;
        }
        Ok(())
    }
}

fn decimal(digits: &[u8]) -> Option<usize> {
    let plain = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(digits)
        .ok()?
        .parse()
        .ok()
        .filter(|_| plain)
}

/// Validates an entry name. It must not escape the target directory when a restore unpacks the archive.
fn checked(name: &[u8], directory: bool) -> Result<String, DefectKind> {
    let path = String::from_utf8_lossy(name);
    let why = if name.is_empty() {
        "is empty"
    } else if std::str::from_utf8(name).is_err() {
        "is not UTF-8"
    } else if path.starts_with('/') {
        "is absolute"
    } else if name.contains(&0) {
        "contains a NUL"
    } else {
        let inner = path
            .strip_suffix('/')
            .filter(|_| directory)
            .unwrap_or(&path);
        match inner
            .split('/')
            .find(|part| matches!(*part, "" | "." | ".."))
        {
            None => return Ok(inner.to_owned()),
            Some("..") => "contains a `..` component",
            Some(_) => "has an empty or `.` component",
        }
    };
    Err(DefectKind::InvalidName {
        path: truncate_name(&path),
        why,
    })
}
