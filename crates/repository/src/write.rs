//! Writes a file to the repository with content-defined chunking, so that unchanged data produces the same chunks and
//! is deduplicated.

use std::sync::Arc;

use fastcdc::v2020::FastCDC;

use super::pack::Of;
use super::packer::Packer;
use super::tree::Entry;
use super::{Error, Id, Repository};

/// Chunk sizes similar to restic's own.
const MIN_CHUNK: usize = 512 * 1024;
const AVERAGE_CHUNK: usize = 1024 * 1024;
const MAX_CHUNK: usize = 4 * 1024 * 1024;

/// A streaming writer for one file. If it is dropped before [`Writer::finish`], the next writer reuses most of the
/// uploaded data, and a prune marks the rest after the grace period.
pub struct Writer {
    repository: Arc<Repository>,
    /// Buffered bytes.
    rest: Vec<u8>,
    /// How many bytes at the start of `rest` have been chunked. Removing them after each chunk would move most bytes thrice.
    chunked: usize,
    size: u64,
    content: Vec<Id>,
    /// The start of the current span, as an index into `content` and as a byte offset.
    span: (usize, u64),
    packer: Packer,
}

/// A range of a file that starts and ends at chunk boundaries, so that a later file can reuse it without reading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    chunks: Vec<Id>,
    size: u64,
}

/// The result of writing a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The ID of the tree that contains only this file.
    pub tree: Id,
    /// The file's size in bytes.
    pub size: u64,
    /// The number of new bytes stored, after deduplication and compression.
    pub added: u64,
}

impl Repository {
    /// Starts writing a file.
    ///
    /// # Errors
    /// The index could not be read.
    pub fn write(self: &Arc<Self>) -> Result<Writer, Error> {
        self.refresh()?;
        Ok(Writer {
            repository: Arc::clone(self),
            rest: Vec::new(),
            chunked: 0,
            size: 0,
            content: Vec::new(),
            span: (0, 0),
            packer: Packer::resumable(),
        })
    }
}

impl Writer {
    /// Appends `bytes`.
    ///
    /// # Errors
    /// After any error, the writer is unusable and must be dropped.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.size += bytes.len() as u64;
        self.rest.extend_from_slice(bytes);
        // Cut a chunk only when the buffer holds at least the maximum chunk size, so that chunk boundaries do not
        // depend on the sizes of the writes.
        while self.rest.len() - self.chunked >= MAX_CHUNK {
            self.cut()?;
        }
        Ok(())
    }

    /// Forces a chunk boundary and returns the span written since the previous forced boundary.
    ///
    /// # Errors
    /// Same as [`Writer::push`].
    pub fn end_span(&mut self) -> Result<Span, Error> {
        while self.chunked < self.rest.len() {
            self.cut()?;
        }
        let (first, offset) = std::mem::replace(&mut self.span, (self.content.len(), self.size));
        Ok(Span {
            chunks: self.content.get(first..).unwrap_or_default().to_vec(),
            size: self.size - offset,
        })
    }

    /// Whether all chunks of a span from an earlier file are in packs that new backups may reference.
    #[must_use]
    pub fn may_reuse(&self, span: &Span) -> bool {
        span.chunks.iter().all(|id| self.repository.has(*id))
    }

    /// Like [`Writer::may_reuse`], for the whole file in `tree`.
    ///
    /// # Errors
    /// Any backend error.
    pub fn may_reuse_file(&self, tree: Id) -> Result<bool, Error> {
        self.repository.may_reuse_file(tree)
    }

    /// Appends the first `length` bytes of the file in `tree`. Only the chunk in which they end is read.
    ///
    /// # Errors
    /// Same as [`Writer::push`].
    pub fn reuse_start(&mut self, tree: Id, length: u64) -> Result<(), Error> {
        let mut whole = self.repository.chunk_ranges(tree)?;
        whole.retain(|(_, range)| range.end <= length);
        let size = whole.last().map_or(0, |(_, range)| range.end);
        let chunks = whole.into_iter().map(|(id, _)| id).collect();
        self.reuse(&Span { chunks, size })?;
        let rest = self.repository.read_range(tree, size..length)?;
        self.push(&rest)
    }

    /// Appends a span from an earlier file. [`Repository::keep`] checks again that its chunks still exist.
    ///
    /// # Errors
    /// Same as [`Writer::push`].
    pub fn reuse(&mut self, span: &Span) -> Result<(), Error> {
        self.end_span()?;
        self.content.extend(&span.chunks);
        self.size += span.size;
        self.end_span().map(drop)
    }

    fn cut(&mut self) -> Result<(), Error> {
        let rest = self.rest.get(self.chunked..).unwrap_or_default();
        let chunk = first_chunk(rest);
        let id = self.packer.add(&self.repository, Of::Data, chunk)?;
        self.chunked += chunk.len();
        if 2 * self.chunked >= self.rest.len() {
            self.rest.drain(..std::mem::take(&mut self.chunked));
        }
        self.content.push(id);
        Ok(())
    }

    /// Gives the file up, but makes its finished spans durable, so that the next writer can reuse them.
    ///
    /// # Errors
    /// Any backend error. [`Writer::may_reuse`] then tells which spans are left.
    pub fn abandon(self) -> Result<(), Error> {
        self.packer.finish(&self.repository).map(drop)
    }

    /// Completes the file and stores it as `name` in a tree of its own. The file is durable when this returns.
    ///
    /// # Errors
    /// On error, nothing references the uploaded data, so it is eventually pruned.
    pub fn finish(mut self, name: &str) -> Result<Written, Error> {
        self.end_span()?;
        let file = Entry::file(name, self.size, self.content);
        let tree = self.packer.folder(&self.repository, vec![file])?;
        let added = self.packer.finish(&self.repository)?;
        Ok(Written {
            tree,
            size: self.size,
            added,
        })
    }
}

fn first_chunk(bytes: &[u8]) -> &[u8] {
    let (_, length) = FastCDC::new(bytes, MIN_CHUNK, AVERAGE_CHUNK, MAX_CHUNK).cut(0, bytes.len());
    bytes.get(..length.max(1)).unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With other boundaries, the first backup after an update would share no chunk with the earlier ones.
    #[test]
    fn chunks_end_where_the_released_versions_end_them() {
        let mut state = 1_u32;
        let next = |_| {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            state.to_be_bytes()[1]
        };
        let noise: Vec<u8> = (0..12 * 1024 * 1024).map(next).collect();
        let (mut rest, mut lengths) = (noise.as_slice(), Vec::new());
        while !rest.is_empty() {
            let length = first_chunk(rest).len();
            lengths.push(length);
            rest = &rest[length..];
        }
        assert_eq!(
            lengths,
            [
                2_040_695, 1_631_926, 1_160_168, 1_681_495, 1_907_225, 1_466_505, 1_170_540,
                1_524_358
            ]
        );
    }
}
