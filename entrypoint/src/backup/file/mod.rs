//! Writes one shard into the restic repository. A write succeeds only once its data is durable and verified.
//!
//! The stream is validated as it arrives ([`archive`]), so a truncated snapshot never becomes part of a backup.

mod reader;
mod target;
#[cfg(test)]
mod tests;
mod work;

use bytes::Bytes;
use qdrant_api::KnownFiles;
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::reader::FileReader;
pub(super) use self::reader::Opener;
pub(crate) use self::target::StoredShard;
pub(super) use self::target::WriteDestination;
use self::work::{WriteJob, WriterThreadInput};
use super::FileError;
use crate::platform::priority;
use crate::store::Key;
use crate::store::blocking::{Call, Job, Pool};

/// The maximum size of a chunk sent to the writer thread, and how many chunks may be queued. Together they bound a
/// file's memory use, apart from the store's own buffers.
const CHUNK_BYTES: usize = 1024 * 1024;
const QUEUED_CHUNKS: usize = 4;

/// A file being written. Dropping it before [`FileWriter::finish`] aborts the write, and nothing becomes visible.
#[derive(Debug)]
pub struct FileWriter {
    job: Job<Result<StoredShard, FileError>>,
    /// Sends data to the writer thread. `None` once the write is aborted; closing the channel stops the thread.
    chunks: Option<mpsc::Sender<WriterThreadInput>>,
    known: Option<KnownFiles>,
}

impl FileWriter {
    /// Starts the writer thread and waits until the store has accepted the key.
    pub(super) async fn begin(
        pool: &Pool,
        call: Call,
        target: WriteDestination,
        key: Key,
        niceness: i32,
    ) -> Result<Self, FileError> {
        let (chunks, inbox) = mpsc::channel(QUEUED_CHUNKS);
        let (begun, has_begun) = oneshot::channel();
        let path = key.to_string();
        let job = pool.start(&call, move |progress| {
            // Hashing and copying gigabytes must not slow down the local Qdrant's responses.
            priority::set_thread_niceness(niceness);
            WriteJob {
                target: &target,
                key: &key,
                progress,
            }
            .run(inbox, begun)
        });
        let mut file = Self {
            job: job
                .await
                .map_err(|why| FileError::from_start_failure(path, why))?,
            chunks: Some(chunks),
            known: None,
        };
        match file.job.watchdog.await_unless_hung(has_begun).await? {
            Ok(known) => Ok(Self { known, ..file }),
            Err(_ended) => Err(file.verdict().await),
        }
    }

    /// The segment files that Qdrant may omit from a partial snapshot, or `None` if a full snapshot is required.
    #[must_use]
    pub fn omittable_segment_files(&self) -> Option<&KnownFiles> {
        self.known.as_ref()
    }

    /// Appends `bytes`, waiting while the queue is full.
    ///
    /// An error aborts the write. So does canceling this future, because a chunk may then be missing.
    ///
    /// # Errors
    /// [`FileError::InvalidSnapshot`] as soon as the archive is known to be invalid, [`FileError::TimedOut`], or a store error.
    /// After any of them, every call returns [`FileError::Aborted`].
    pub async fn push(&mut self, mut bytes: Bytes) -> Result<(), FileError> {
        // Take the sender, so that dropping this future aborts the write.
        let chunks = self.take()?;
        while !bytes.is_empty() {
            let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES));
            self.send(&chunks, WriterThreadInput::Data(chunk)).await?;
        }
        self.chunks = Some(chunks);
        Ok(())
    }

    /// Ends the stream and waits until the file is durable. Only its new data is verified.
    ///
    /// # Errors
    /// As [`FileWriter::push`].
    pub async fn finish(mut self) -> Result<StoredShard, FileError> {
        let chunks = self.take()?;
        self.send(&chunks, WriterThreadInput::Finish).await?;
        // `chunks` must outlive this call, because closing it tells the thread to abort.
        self.answer().await
    }

    fn take(&mut self) -> Result<mpsc::Sender<WriterThreadInput>, FileError> {
        self.chunks.take().ok_or_else(|| self.over())
    }

    async fn send(
        &mut self,
        chunks: &mpsc::Sender<WriterThreadInput>,
        message: WriterThreadInput,
    ) -> Result<(), FileError> {
        match self
            .job
            .watchdog
            .await_unless_hung(chunks.send(message))
            .await?
        {
            Ok(()) => Ok(()),
            Err(_ended) => Err(self.verdict().await),
        }
    }

    /// Waits for the error that made the writer thread exit early.
    async fn verdict(&mut self) -> FileError {
        self.answer().await.err().unwrap_or_else(|| self.over())
    }

    async fn answer(&mut self) -> Result<StoredShard, FileError> {
        let Job {
            watchdog,
            result_receiver,
        } = &mut self.job;
        watchdog
            .await_unless_hung(result_receiver)
            .await?
            .map_err(|_| watchdog.panic_error())?
    }

    fn over(&self) -> FileError {
        let path = self.job.watchdog.path().to_owned();
        FileError::Aborted { path }
    }
}
