//! Splits a tar stream into its entries, preserving every byte.

use super::tar::{Entry, EntrySink, Reader};
use super::{ArchiveDefect, DefectKind};

/// A contiguous part of the archive.
pub enum EntryPart<'a> {
    /// All headers of an entry that has `size` bytes of data.
    Headers {
        path: &'a str,
        size: u64,
        bytes: &'a [u8],
    },
    /// Part of the entry's data, or of the padding after it.
    Body(&'a [u8]),
    End,
}

/// Splits an archive incrementally, from chunks of any length.
#[derive(Default)]
pub struct Splitter {
    reader: Reader,
    read: u64,
    /// The bytes received since the last entry ended.
    head: Vec<u8>,
    in_entry: bool,
}

impl Splitter {
    /// Parses `bytes` and passes the resulting pieces to `take`.
    pub fn push<E>(
        &mut self,
        mut bytes: &[u8],
        refused: impl Fn(ArchiveDefect) -> E,
        mut take: impl FnMut(EntryPart<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        while !bytes.is_empty() {
            let mut begun: Option<Entry> = None;
            let length = self.reader.consume_some_bytes(bytes, &mut begun);
            let length = length.map_err(|fault| refused(ArchiveDefect::new(self.read, fault)))?;
            let taken = bytes.split_off(..length).unwrap_or_default();
            self.read += length as u64;
            match self.in_entry {
                true => take(EntryPart::Body(taken))?,
                false => self.head.extend_from_slice(taken),
            }
            if let Some(Entry { path, size, .. }) = begun {
                take(EntryPart::Headers {
                    path: &path,
                    size,
                    bytes: &self.head,
                })?;
                self.head.clear();
                self.in_entry = true;
            }
            if self.in_entry && self.reader.is_between_entries() {
                take(EntryPart::End)?;
                self.in_entry = false;
            }
        }
        Ok(())
    }

    /// The bytes after the last entry, which are the archive's end blocks.
    pub fn end_blocks(&self) -> &[u8] {
        &self.head
    }

    pub fn bytes_received(&self) -> u64 {
        self.read
    }
}

impl EntrySink for Option<Entry> {
    fn begin(&mut self, entry: &Entry) -> Result<(), DefectKind> {
        *self = Some(entry.clone());
        Ok(())
    }

    fn data(&mut self, _: &[u8]) -> Result<(), DefectKind> {
        Ok(())
    }

    fn end(&mut self) -> Result<(), DefectKind> {
        Ok(())
    }
}
