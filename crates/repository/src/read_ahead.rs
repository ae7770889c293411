//! Prefetches a file's chunks. Adjacent chunks in a pack are fetched with one range read, and several range reads run
//! concurrently.

use std::collections::VecDeque;
use std::sync::Arc;

use super::in_flight::InFlight;
use super::index::Chunk;
use super::pack::unpack;
use super::{Error, Fault, Id, Repository};

/// The maximum size of a range read, unless a single chunk is larger.
const RANGE: u64 = 4 * 1024 * 1024;
/// The maximum number of ranges in memory, including the one being decoded. This is 16 MiB per reader.
const RANGES: usize = 4;

/// Chunks that are consecutive both in the file and in one pack.
#[derive(Default)]
struct Run {
    chunks: VecDeque<(Id, Option<Chunk>)>,
    /// The offset of `bytes` in the pack.
    offset: u64,
    /// The fetched bytes of the pack. Empty if the range read failed.
    bytes: Vec<u8>,
}

type Fetched = (Run, Result<Option<Vec<u8>>, Fault>);

/// Yields the chunks of a file in order, fetching the following chunks in the background.
pub(crate) struct ReadAhead {
    repository: Arc<Repository>,
    unrequested: VecDeque<Id>,
    requests: InFlight<Fetched>,
    current: Run,
}

impl ReadAhead {
    pub(crate) fn new(repository: Arc<Repository>, content: Vec<Id>) -> Self {
        Self {
            repository,
            unrequested: content.into(),
            requests: InFlight::new(),
            current: Run::default(),
        }
    }

    /// The next chunk, checked against its ID; `None` at the end.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<(Id, Vec<u8>)>, Error> {
        if self.current.chunks.is_empty() {
            self.current = Run::default();
            while self.requests.len() < RANGES && !self.unrequested.is_empty() {
                self.request()?;
            }
            if let Some((run, bytes)) = self.requests.wait() {
                // If the range read failed, each chunk is retried individually below, which reports persistent errors.
                let bytes = bytes.ok().flatten().unwrap_or_default();
                self.current = Run { bytes, ..run };
            }
        }
        let Some((id, chunk)) = self.current.chunks.pop_front() else {
            return Ok(None);
        };
        let plain = match chunk.and_then(|chunk| self.unpack(id, chunk)) {
            Some(plain) => plain,
            None => self.repository.chunk_with_recovery(id)?,
        };
        Ok(Some((id, plain)))
    }

    fn unpack(&self, id: Id, chunk: Chunk) -> Option<Vec<u8>> {
        let start = usize::try_from(u64::from(chunk.offset) - self.current.offset).ok()?;
        let sealed = self.current.bytes.get(start..)?;
        let sealed = sealed.get(..chunk.length as usize)?;
        unpack(&self.repository.key, id, sealed, chunk.raw())
    }

    /// Starts fetching the next run of adjacent chunks.
    fn request(&mut self) -> Result<(), Error> {
        let Some(first) = self.unrequested.pop_front() else {
            return Ok(());
        };
        let known = self.repository.known();
        let place = known.best_place(first);
        let mut run = Run::default();
        run.chunks.push_back((first, place.map(|(_, chunk)| chunk)));
        let Some((pack, chunk)) = place else {
            drop(known);
            return self.requests.start(move || (run, Ok(None)));
        };
        run.offset = chunk.offset.into();
        let mut end = chunk.end();
        while let Some(&id) = self.unrequested.front() {
            let follows = |(of, next): &(Id, Chunk)| {
                *of == pack && u64::from(next.offset) == end && next.end() - run.offset <= RANGE
            };
            let Some((_, next)) = known.places(id).find(follows) else {
                break;
            };
            end = next.end();
            run.chunks.push_back((id, Some(next)));
            self.unrequested.pop_front();
        }
        drop(known);
        let files = Arc::clone(&self.repository.files);
        self.requests.start(move || {
            let bytes = files.piece(pack, run.offset, (end - run.offset) as usize);
            (run, bytes)
        })
    }
}
