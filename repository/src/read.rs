//! One file on its way out of the repository, chunk by chunk.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::pack::{plain_length, unpack};
use super::read_ahead::ReadAhead;
use super::{Error, Id, Repository};

/// A verified chunk is remembered for at least this long: all readers of the process share that memory.
const REMEMBERED: Duration = Duration::from_secs(15 * 24 * 3600);

/// A file that is being read, from its beginning to its end.
pub struct Reader {
    repository: Arc<Repository>,
    size: u64,
    content: ReadAhead,
    chunk: Vec<u8>,
    /// So much of it was given.
    given: usize,
    /// What is read counts as verified.
    verifies: bool,
}

impl Repository {
    /// Opens the file that [`super::Writer::finish`] put into this folder. All of its chunks are on record.
    ///
    /// # Errors
    /// [`Error::Damaged`] when something of it is not there.
    pub fn read(self: &Arc<Self>, tree: Id) -> Result<Reader, Error> {
        self.refresh()?;
        let (size, content) = self.file(tree)?;
        Ok(self.reader(size, content, false))
    }

    fn reader(self: &Arc<Self>, size: u64, content: Vec<Id>, verifies: bool) -> Reader {
        Reader {
            repository: Arc::clone(self),
            size,
            content: ReadAhead::new(Arc::clone(self), content),
            chunk: Vec::new(),
            given: 0,
            verifies,
        }
    }

    /// Opens those chunks of a file of `size` bytes that were not read in this way `within` so long, or are doubted
    /// since. Who reads them to the end has verified the file, at the cost of what is new in it.
    ///
    /// # Errors
    /// As [`Repository::read`].
    pub fn read_unverified(
        self: &Arc<Self>,
        tree: Id,
        size: u64,
        within: Duration,
    ) -> Result<Reader, Error> {
        self.refresh()?;
        let (stored, mut content) = self.file(tree)?;
        let mut verified = self.verified();
        verified.retain(|_, at| at.elapsed() < within.max(REMEMBERED));
        let is_recent = |id: &Id| verified.get(id).is_some_and(|at| at.elapsed() < within);
        content.retain(|id| !(is_recent(id) && self.has(*id)));
        drop(verified);
        let left = self.size_of(&content)?.filter(|_| stored == size);
        let left = left.ok_or_else(|| self.damaged(format!("the file in the folder {tree}")))?;
        Ok(self.reader(left, content, true))
    }

    fn verified(&self) -> MutexGuard<'_, HashMap<Id, Instant>> {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The bytes of these chunks together; `None`: one of them is nowhere.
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

    /// Whether the file in this folder is on record with all that it needs, and nothing of that is marked to go,
    /// unless that may be taken back.
    pub(crate) fn is_whole(&self, tree: Id, marked_too: bool) -> Result<bool, Error> {
        let (_, content) = self.file(tree)?;
        let known = self.known();
        Ok(marked_too || known.holds(tree) && content.iter().all(|id| known.holds(*id)))
    }

    /// The size and the chunks of the only file in this folder.
    pub(crate) fn file(&self, tree: Id) -> Result<(u64, Vec<Id>), Error> {
        let file = self.tree(tree)?.nodes.pop();
        let file = file.ok_or_else(|| self.damaged(format!("the folder {tree}")))?;
        let content = file.content.unwrap_or_default();
        match self.size_of(&content)? == Some(file.size) {
            true => Ok((file.size, content)),
            false => Err(self.damaged(format!("a chunk of the file in the folder {tree}"))),
        }
    }

    /// A chunk. Where it is not there, or another one, twice, its pack is doubted: the next backup that has what
    /// is in there writes it again, and then every older one has it as well.
    pub(crate) fn sure(&self, id: Id) -> Result<Vec<u8>, Error> {
        let again = |_| {
            self.refresh()?;
            self.find_unlisted_packs()?;
            self.chunk(id)
        };
        match self.chunk(id).or_else(again) {
            Err(damaged @ Error::Damaged { .. }) => {
                let packs: Vec<Id> = self.known().places(id).map(|(pack, _)| pack).collect();
                for pack in packs {
                    // It may be doubted already; and that it is damaged is what the caller has to hear.
                    let _ = self.doubt(pack);
                }
                Err(damaged)
            }
            read => read,
        }
    }

    /// A chunk, which is exactly what was written.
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
        let at = places
            .iter()
            .map(|(pack, _)| format!(" in the pack {pack}"));
        Err(self.damaged(format!("the chunk {id}{}", at.collect::<String>())))
    }
}

impl Reader {
    /// Its size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads the next bytes into `buffer` and gives their number, 0 at the end.
    ///
    /// # Errors
    /// After any error this can only be dropped.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        while self.given == self.chunk.len() {
            (self.chunk, self.given) = (Vec::new(), 0);
            let Some((next, chunk)) = self.content.next_chunk()? else {
                return Ok(0);
            };
            self.chunk = chunk;
            if self.verifies {
                self.repository.verified().insert(next, Instant::now());
            }
        }
        let left = self.chunk.get(self.given..).unwrap_or_default();
        let length = left.len().min(buffer.len());
        if let (Some(to), Some(from)) = (buffer.get_mut(..length), left.get(..length)) {
            to.copy_from_slice(from);
        }
        self.given += length;
        Ok(length)
    }
}
