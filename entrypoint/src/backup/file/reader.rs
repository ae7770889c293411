//! Reads one shard from a backup. If the store hangs, the reader thread is detached and exits when the call returns.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::backup::FileError;
use crate::store::blocking::{Call, Pool, StepWatchdog};
use crate::store::{BlobReader, Key, Op, StoreError};

/// The maximum size of a chunk of file data. A reader holds at most three chunks in memory, apart from the store's own
/// buffers: one being read, one queued, and one with the consumer.
const CHUNK_BYTES: usize = 256 * 1024;

/// Opens the file for a key, in the backup's directory or in the restic repository. May block indefinitely.
pub(in crate::backup) type Opener =
    Box<dyn FnOnce(&Key) -> Result<Option<Box<dyn BlobReader>>, StoreError> + Send>;

/// A file being read sequentially. Dropping it stops the read.
#[derive(Debug)]
pub struct FileReader {
    size: u64,
    given: u64,
    progress: Arc<StepWatchdog>,
    /// Receives data from the reader thread. Dropping this receiver stops the thread.
    chunks: mpsc::Receiver<Result<Bytes, StoreError>>,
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
        let (size_sender, opened) = oneshot::channel();
        let (chunk_sender, chunks) = mpsc::channel(1);
        let order = ReadRequest {
            source,
            key,
            size_sender,
            chunk_sender,
        };
        let job = pool.start(&call, |progress| order.run(progress)).await;
        let progress = job
            .map_err(|why| FileError::from_start_failure(path, why))?
            .watchdog;
        let size = progress
            .await_unless_hung(opened)
            .await?
            .map_err(|_| progress.panic_error())??;
        Ok(size.map(|size| Self {
            size,
            given: 0,
            progress,
            chunks,
        }))
    }

    /// The file's path in the store.
    #[must_use]
    pub fn path(&self) -> &str {
        self.progress.path()
    }

    /// The file's size in bytes when it was opened.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The next chunk, or `None` after exactly [`FileReader::size`] bytes. The last chunk is held back until the store
    /// confirms the end of the file, so a consumer that counts bytes never accepts a longer file. Cancel-safe.
    ///
    /// # Errors
    /// [`FileError::TimedOut`] or a store error, such as [`StoreError::BlobSizeMismatch`] if the file has changed. The reader
    /// is unusable afterwards.
    pub async fn next_bytes(&mut self) -> Result<Option<Bytes>, FileError> {
        let next = self.chunks.recv();
        match self.progress.await_unless_hung(next).await? {
            Some(chunk) => {
                let chunk = chunk?;
                self.given += chunk.len() as u64;
                Ok(Some(chunk))
            }
            None if self.given == self.size => Ok(None),
            None => Err(self.progress.panic_error().into()),
        }
    }
}

/// The reader thread's input, and the channels for its output.
struct ReadRequest {
    source: Opener,
    key: Key,
    size_sender: oneshot::Sender<Result<Option<u64>, StoreError>>,
    chunk_sender: mpsc::Sender<Result<Bytes, StoreError>>,
}

impl ReadRequest {
    fn run(self, progress: &StepWatchdog) {
        let reader = match (self.source)(&self.key) {
            Ok(Some(reader)) => reader,
            absent_or_error => {
                // A failed send, here and below, means that the read was canceled.
                let _ = self.size_sender.send(absent_or_error.map(|_| None));
                return;
            }
        };
        progress.suspend_timeout();
        if self.size_sender.send(Ok(Some(reader.size()))).is_err() {
            return;
        }
        let mut source = Source {
            path: self.key.as_str(),
            left: reader.size(),
            reader,
            progress,
        };
        while let Some(chunk) = source.next_bytes().transpose() {
            progress.suspend_timeout();
            let failed = chunk.is_err();
            if self.chunk_sender.blocking_send(chunk).is_err() || failed {
                break;
            }
        }
        // Closing the file may hang as well.
        progress.begin_step(Op::Read);
    }
}

struct Source<'a> {
    path: &'a str,
    reader: Box<dyn BlobReader>,
    /// The bytes still expected, according to the file's size.
    left: u64,
    progress: &'a StepWatchdog,
}

impl Source<'_> {
    /// Reads the next chunk of the file, or returns `None` at the end of the file.
    fn next_bytes(&mut self) -> Result<Option<Bytes>, StoreError> {
        let length = usize::try_from(self.left).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        if length == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while let Some(capacity) = bytes
            .get_mut(filled..)
            .filter(|capacity| !capacity.is_empty())
        {
            match self.read(capacity)? {
                0 => return Err(self.incomplete(filled as u64)),
                read => filled += read,
            }
        }
        self.left -= length as u64;
        // Read once more to detect a file that is longer than its reported size.
        if self.left == 0 && self.read(&mut [0])? > 0 {
            return Err(self.incomplete(1));
        }
        Ok(Some(bytes.into()))
    }

    fn read(&mut self, capacity: &mut [u8]) -> Result<usize, StoreError> {
        self.progress.begin_step(Op::Read);
        self.reader.read(capacity)
    }

    /// The error for a size mismatch that the store did not report itself.
    fn incomplete(&self, more: u64) -> StoreError {
        let size = self.reader.size();
        StoreError::BlobSizeMismatch {
            path: self.path.to_owned(),
            size,
            found: size.saturating_sub(self.left).saturating_add(more),
        }
    }
}
