//! Writes one shard into a backup. The file is durable and was read back, or there is none.
//!
//! What comes is looked at on its way ([`crate::backup::archive`]), so that a stream that broke off
//! never becomes visible. Then all of it is read back, and must be the same bytes. A file that is
//! not is left where it is, visible: it counts for nothing without a record of the part, and goes
//! with its backup.

mod reader;
mod target;
mod work;

use bytes::Bytes;
use qdrant_api::KnownFiles;
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::reader::FileReader;
pub(super) use self::reader::Opener;
pub(crate) use self::target::Kept;
pub(super) use self::target::Target;
use self::work::{Message, Work};
use super::FileError;
use crate::platform::priority;
use crate::store::Key;
use crate::store::blocking::{Call, Job, Pool};

/// Largest piece that is handed over at once, and how many may wait for the thread: together what a
/// file holds in memory at most, besides what the store itself does.
const PIECE: usize = 1024 * 1024;
const PIECES: usize = 4;

/// A file that is being written. Dropped before [`FileWriter::finish`] it is abandoned, and nothing
/// of it is visible.
#[derive(Debug)]
pub struct FileWriter {
    job: Job<Result<Kept, FileError>>,
    /// Gone when the file was given up: that is how the thread learns of it.
    pieces: Option<mpsc::Sender<Message>>,
    known: Option<KnownFiles>,
}

impl FileWriter {
    /// Starts the thread and waits until the store has taken the name.
    pub(super) async fn begin(
        pool: &Pool,
        call: Call,
        target: Target,
        key: Key,
        niceness: i32,
    ) -> Result<Self, FileError> {
        let (pieces, inbox) = mpsc::channel(PIECES);
        let (begun, has_begun) = oneshot::channel();
        let path = key.to_string();
        let job = pool.start(&call, move |progress| {
            // Hashing and copying gigabytes is not worth a slower answer of a Qdrant beside us that serves.
            priority::lower(niceness);
            Work {
                target: &target,
                key: &key,
                progress,
            }
            .run(inbox, begun)
        });
        let mut file = Self {
            job: job.await.map_err(|why| FileError::not_begun(path, why))?,
            pieces: Some(pieces),
            known: None,
        };
        match file.job.progress.watch(has_begun).await? {
            Ok(known) => Ok(Self { known, ..file }),
            Err(_ended) => Err(file.verdict().await),
        }
    }

    /// What a partial snapshot may leave out; `None`: it has to be a full one.
    #[must_use]
    pub fn known(&self) -> Option<&KnownFiles> {
        self.known.as_ref()
    }

    #[cfg(test)]
    pub(super) fn path(&self) -> &str {
        self.job.progress.path()
    }

    /// For how long the store has not answered; zero while the thread waits for pieces.
    #[cfg(test)]
    pub(super) fn stalled(&self) -> std::time::Duration {
        self.job.progress.step().since
    }

    /// Appends `bytes`; waits while the thread has enough to do.
    ///
    /// After an error, and when this was dropped in the middle (a piece may be missing then), the
    /// file is given up.
    ///
    /// # Errors
    /// [`FileError::Refused`] as soon as it is certain; [`FileError::Hangs`]; the store's;
    /// [`FileError::Over`] after any of them.
    pub async fn push(&mut self, mut bytes: Bytes) -> Result<(), FileError> {
        // Taken out, so that the file is given up if this future is.
        let pieces = self.take()?;
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(PIECE));
            self.send(&pieces, Message::Piece(piece)).await?;
        }
        self.pieces = Some(pieces);
        Ok(())
    }

    /// Says that there are no more bytes, and waits until the file is durable, visible and was read
    /// back: in the repository what was new of it.
    ///
    /// # Errors
    /// As [`FileWriter::push`], and [`FileError::Differs`]. The file is visible after that one,
    /// perhaps after one that is unclear, and perhaps later after [`FileError::Hangs`].
    pub async fn finish(mut self) -> Result<Kept, FileError> {
        let pieces = self.take()?;
        self.send(&pieces, Message::Finish).await?;
        // `pieces` lives until then: its end tells the thread that the file is given up.
        self.answer().await
    }

    fn take(&mut self) -> Result<mpsc::Sender<Message>, FileError> {
        self.pieces.take().ok_or_else(|| self.over())
    }

    async fn send(
        &mut self,
        pieces: &mpsc::Sender<Message>,
        message: Message,
    ) -> Result<(), FileError> {
        match self.job.progress.watch(pieces.send(message)).await? {
            Ok(()) => Ok(()),
            Err(_ended) => Err(self.verdict().await),
        }
    }

    /// Why the thread has ended before it was told to.
    async fn verdict(&mut self) -> FileError {
        self.answer().await.err().unwrap_or_else(|| self.over())
    }

    async fn answer(&mut self) -> Result<Kept, FileError> {
        let Job { progress, answer } = &mut self.job;
        progress
            .watch(answer)
            .await?
            .map_err(|_| progress.crashed())?
    }

    fn over(&self) -> FileError {
        let path = self.job.progress.path().to_owned();
        FileError::Over { path }
    }
}
