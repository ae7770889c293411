//! Reads a file from the repository, chunk by chunk.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::pack::{plain_length, unpack};
use super::read_ahead::ReadAhead;
use super::{Error, Id, Repository};

/// The minimum time that a chunk stays in the cache of verified chunks, which all readers in the process share.
const VERIFIED_TTL: Duration = Duration::from_secs(15 * 24 * 3600);

/// A sequential reader for one file in the repository.
pub struct Reader {
    repository: Arc<Repository>,
    size: u64,
    content: ReadAhead,
    chunk: Vec<u8>,
    /// The number of bytes of `chunk` already returned.
    position: usize,
    /// Whether this reader records the chunks that it reads as verified.
    verifies: bool,
}

impl Repository {
    /// Opens the file that [`super::Writer::finish`] stored in `tree`, after checking that all its chunks are known.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the tree or any chunk is missing.
    pub fn read(self: &Arc<Self>, tree: Id) -> Result<Reader, Error> {
        self.refresh()?;
        let (size, content) = self.file(tree)?;
        Ok(self.reader(size, content, false))
    }

    /// Reads a range of the file in `tree`. The result is shorter if the file ends before the range does.
    ///
    /// # Errors
    /// Same as [`Repository::read`].
    pub fn read_range(&self, tree: Id, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        for (id, own) in self.chunk_ranges(tree)? {
            if own.start < range.end && range.start < own.end {
                let skipped = range.start.saturating_sub(own.start) as usize;
                let wanted = (range.end - range.start.max(own.start)) as usize;
                let chunk = self.chunk_with_recovery(id)?;
                bytes.extend(chunk.iter().skip(skipped).take(wanted));
            }
        }
        Ok(bytes)
    }

    /// Whether all chunks of the file in `tree` are in packs that new backups may reference.
    ///
    /// # Errors
    /// Any backend error.
    pub fn may_reuse_file(&self, tree: Id) -> Result<bool, Error> {
        match self.is_whole(tree, false) {
            Err(Error::Damaged { .. }) => Ok(false),
            known => known,
        }
    }

    /// Each chunk of the file in `tree`, with its place in the file.
    pub(crate) fn chunk_ranges(&self, tree: Id) -> Result<Vec<(Id, Range<u64>)>, Error> {
        let mut end = 0;
        let place = |id| {
            let size = self.size_of(&[id])?;
            let size = size.ok_or_else(|| self.damaged(format!("chunk {id}")))?;
            end += size;
            Ok((id, end - size..end))
        };
        self.file(tree)?.1.into_iter().map(place).collect()
    }

    fn reader(self: &Arc<Self>, size: u64, content: Vec<Id>, verifies: bool) -> Reader {
        Reader {
            repository: Arc::clone(self),
            size,
            content: ReadAhead::new(Arc::clone(self), content),
            chunk: Vec::new(),
            position: 0,
            verifies,
        }
    }

    /// Opens a `size`-byte file for verification, reading only the chunks that were not verified within the duration
    /// `within` or have since become suspect. Reading to the end verifies the whole file at the cost of reading only
    /// its new data.
    ///
    /// # Errors
    /// Same as [`Repository::read`].
    pub fn read_unverified(
        self: &Arc<Self>,
        tree: Id,
        size: u64,
        within: Duration,
    ) -> Result<Reader, Error> {
        self.refresh()?;
        let (stored, mut content) = self.file(tree)?;
        let mut verified = self.verified();
        verified.retain(|_, at| at.elapsed() < within.max(VERIFIED_TTL));
        let is_recent = |id: &Id| verified.get(id).is_some_and(|at| at.elapsed() < within);
        content.retain(|id| !(is_recent(id) && self.has(*id)));
        drop(verified);
        let left = self.size_of(&content)?.filter(|_| stored == size);
        let left = left.ok_or_else(|| self.damaged(format!("the file in tree {tree}")))?;
        Ok(self.reader(left, content, true))
    }

    fn verified(&self) -> MutexGuard<'_, HashMap<Id, Instant>> {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The total size of these chunks, or `None` if any of them cannot be found.
    fn size_of(&self, chunks: &[Id]) -> Result<Option<u64>, Error> {
        let length = |id: &Id| {
            let (_, chunk) = self.known().places(*id).next()?;
            Some(plain_length(chunk.length, chunk.raw()))
        };
        if chunks.iter().any(|id| length(id).is_none()) {
            self.find_unlisted_packs()?;
        }
        Ok(chunks.iter().map(length).sum())
    }

    /// Whether all chunks of the file in `tree` exist in packs that new backups may reference. With `marked_too`, any
    /// known pack counts, including those marked for deletion.
    pub(crate) fn is_whole(&self, tree: Id, marked_too: bool) -> Result<bool, Error> {
        let (_, content) = self.file(tree)?;
        let known = self.known();
        Ok(marked_too || known.holds(tree) && content.iter().all(|id| known.holds(*id)))
    }

    /// The size and chunk IDs of the single file in `tree`.
    pub(crate) fn file(&self, tree: Id) -> Result<(u64, Vec<Id>), Error> {
        let file = self.tree(tree)?.nodes.pop();
        let file = file.ok_or_else(|| self.damaged(format!("tree {tree}")))?;
        let content = file.content.unwrap_or_default();
        match self.size_of(&content)? == Some(file.size) {
            true => Ok((file.size, content)),
            false => Err(self.damaged(format!("a chunk of the file in tree {tree}"))),
        }
    }

    /// Reads a chunk, retrying once with a refreshed index. If it is still missing or corrupt, marks its packs as
    /// suspect, so that the next backup with the same data uploads it again, which also repairs older backups.
    pub(crate) fn chunk_with_recovery(&self, id: Id) -> Result<Vec<u8>, Error> {
        let retry = |_| {
            self.refresh()?;
            self.find_unlisted_packs()?;
            self.chunk(id)
        };
        match self.chunk(id).or_else(retry) {
            Err(damaged @ Error::Damaged { .. }) => {
                let packs: Vec<Id> = self.known().places(id).map(|(pack, _)| pack).collect();
                for pack in packs {
                    // Ignore the result: the pack may already be marked, and the caller needs the corruption error.
                    let _ = self.mark_suspect(pack);
                }
                Err(damaged)
            }
            read => read,
        }
    }

    /// Reads a chunk from the first location where it passes its integrity check.
    pub(crate) fn chunk(&self, id: Id) -> Result<Vec<u8>, Error> {
        let places: Vec<_> = self.known().places(id).collect();
        for (pack, chunk) in &places {
            let (offset, length) = (u64::from(chunk.offset), chunk.length as usize);
            let sealed = self.files.piece(*pack, offset, length)?;
            let plain = sealed.and_then(|sealed| unpack(&self.key, id, &sealed, chunk.raw()));
            if let Some(plain) = plain {
                return Ok(plain);
            }
        }
        let at = places.iter().map(|(pack, _)| format!(" in pack {pack}"));
        Err(self.damaged(format!("chunk {id}{}", at.collect::<String>())))
    }
}

impl Reader {
    /// The total number of bytes that this reader returns.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads the next bytes into `buffer` and returns their count, or 0 at the end of the file.
    ///
    /// # Errors
    /// After any error, the reader is unusable and must be dropped.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        while self.position == self.chunk.len() {
            (self.chunk, self.position) = (Vec::new(), 0);
            let Some((next, chunk)) = self.content.next_chunk()? else {
                return Ok(0);
            };
            self.chunk = chunk;
            if self.verifies {
                self.repository.verified().insert(next, Instant::now());
            }
        }
        let left = self.chunk.get(self.position..).unwrap_or_default();
        let length = left.len().min(buffer.len());
        if let (Some(to), Some(from)) = (buffer.get_mut(..length), left.get(..length)) {
            to.copy_from_slice(from);
        }
        self.position += length;
        Ok(length)
    }
}
