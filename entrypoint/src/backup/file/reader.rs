//! Reads one shard out of a backup. If the store hangs, the thread is left behind and ends by
//! itself.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::backup::FileError;
use crate::store::blocking::{Call, Pool, Progress};
use crate::store::{BlobReader, Key, Op, StoreError};

/// Largest piece that is handed over at once. One is read, one waits, and the reader has one: that
/// is what a file holds in memory, besides what the store itself does.
const PIECE: usize = 256 * 1024;

/// Opens the file of a key, wherever it lies; it may hang.
pub(in crate::backup) type Opener =
    Box<dyn FnOnce(&Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> + Send>;

/// A file that is being read, from its beginning to its end. Dropped before that, the reading ends.
#[derive(Debug)]
pub struct FileReader {
    size: u64,
    given: u64,
    progress: Arc<Progress>,
    /// Gone with this: that is how the thread learns of it.
    pieces: mpsc::Receiver<Result<Bytes, StoreError>>,
}

impl FileReader {
    /// Starts the thread and waits until the store has opened the file.
    pub(in crate::backup) async fn begin(
        pool: &Pool,
        call: Call,
        source: Opener,
        key: Key,
    ) -> Result<Option<Self>, FileError> {
        let path = key.to_string();
        let (tell, opened) = oneshot::channel();
        let (give, pieces) = mpsc::channel(1);
        let order = Order {
            source,
            key,
            tell,
            give,
        };
        let job = pool.start(&call, |progress| order.run(progress)).await;
        let progress = job.map_err(|why| FileError::not_begun(path, why))?.progress;
        let size = progress
            .watch(opened)
            .await?
            .map_err(|_| progress.crashed())??;
        Ok(size.map(|size| Self {
            size,
            given: 0,
            progress,
            pieces,
        }))
    }

    /// Where it is, in the store.
    #[must_use]
    pub fn path(&self) -> &str {
        self.progress.path()
    }

    /// Its size in bytes, as it was when opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The next piece; `None` when exactly the [`FileReader::size`] was given and the store says
    /// that this is the end. The last piece is given only then, so that who counts bytes never
    /// takes a longer file for a whole one. Nothing is lost when this is dropped in the middle.
    ///
    /// # Errors
    /// [`FileError::Hangs`]; the store's, [`StoreError::Incomplete`] for a file that has changed.
    /// After any of them it can only be dropped.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, FileError> {
        let next = self.pieces.recv();
        match self.progress.watch(next).await? {
            Some(piece) => {
                let piece = piece?;
                self.given += piece.len() as u64;
                Ok(Some(piece))
            }
            None if self.given == self.size => Ok(None),
            None => Err(self.progress.crashed().into()),
        }
    }
}

/// What the thread is to read, and whom it tells.
struct Order {
    source: Opener,
    key: Key,
    tell: oneshot::Sender<Result<Option<u64>, StoreError>>,
    give: mpsc::Sender<Result<Bytes, StoreError>>,
}

impl Order {
    fn run(self, progress: &Progress) {
        let reader = match (self.source)(&self.key) {
            Ok(Some(reader)) => reader,
            absent_or_error => {
                // If nobody hears it, it was given up; so it is further below.
                let _ = self.tell.send(absent_or_error.map(|_| None));
                return;
            }
        };
        progress.rest();
        if self.tell.send(Ok(Some(reader.size()))).is_err() {
            return;
        }
        let mut source = Source {
            path: self.key.as_str(),
            left: reader.size(),
            reader,
            progress,
        };
        while let Some(piece) = source.piece().transpose() {
            progress.rest();
            let failed = piece.is_err();
            if self.give.blocking_send(piece).is_err() || failed {
                break;
            }
        }
        // Closing the file may hang as well.
        progress.enter(Op::Read);
    }
}

/// The file in the store.
struct Source<'a> {
    path: &'a str,
    reader: Box<dyn BlobReader>,
    /// What it has not given yet, by its size.
    left: u64,
    progress: &'a Progress,
}

impl Source<'_> {
    /// The next piece, `None` after the last.
    fn piece(&mut self) -> Result<Option<Bytes>, StoreError> {
        let length = usize::try_from(self.left).map_or(PIECE, |left| left.min(PIECE));
        if length == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while let Some(room) = bytes.get_mut(filled..).filter(|room| !room.is_empty()) {
            match self.read(room)? {
                0 => return Err(self.incomplete(filled as u64)),
                read => filled += read,
            }
        }
        self.left -= length as u64;
        // The store says that it goes on after its size when it is asked for more.
        if self.left == 0 && self.read(&mut [0])? > 0 {
            return Err(self.incomplete(1));
        }
        Ok(Some(bytes.into()))
    }

    fn read(&mut self, room: &mut [u8]) -> Result<usize, StoreError> {
        self.progress.enter(Op::Read);
        self.reader.read(room)
    }

    /// It should have said so itself.
    fn incomplete(&self, more: u64) -> StoreError {
        let size = self.reader.size();
        StoreError::Incomplete {
            path: self.path.to_owned(),
            size,
            found: size.saturating_sub(self.left).saturating_add(more),
        }
    }
}
