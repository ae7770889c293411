//! The thread that writes one file. If the store hangs, the thread is detached and exits when the
//! call returns.

use bytes::Bytes;
use qdrant_api::KnownFiles;
use tokio::sync::{mpsc, oneshot};

use super::target::{OpenShardWrite, StoredShard, WriteDestination};
use crate::backup::FileError;
use crate::store::blocking::StepWatchdog;
use crate::store::{Key, Op};
use archive::{ArchiveDefect, Verifier};

/// Input for the writer thread. Closing the channel without `Finish` aborts the write.
#[derive(Debug)]
pub(super) enum WriterThreadInput {
    Data(Bytes),
    Finish,
}

pub(super) struct WriteJob<'a> {
    pub(super) target: &'a WriteDestination,
    pub(super) key: &'a Key,
    pub(super) progress: &'a StepWatchdog,
}

impl WriteJob<'_> {
    pub(super) fn run(
        &self,
        mut inbox: mpsc::Receiver<WriterThreadInput>,
        begun: oneshot::Sender<Option<KnownFiles>>,
    ) -> Result<StoredShard, FileError> {
        let mut writer = self.target.begin()?;
        self.progress.suspend_timeout();
        // If the caller is gone, the inbox is closed too, which aborts the write below.
        let _ = begun.send(writer.omittable_segment_files());
        let taken = self.take_in(&mut inbox, &mut writer);
        if let Err(error) = taken {
            self.progress.begin_step(Op::Remove);
            writer.abandon();
            return Err(error);
        }
        self.progress.begin_step(Op::PublishBlob);
        Ok(writer.finish()?)
    }

    /// Writes the incoming chunks and checks that they form a complete archive.
    fn take_in(
        &self,
        inbox: &mut mpsc::Receiver<WriterThreadInput>,
        writer: &mut OpenShardWrite,
    ) -> Result<(), FileError> {
        let mut verifier = Verifier::new();
        loop {
            match inbox.blocking_recv() {
                Some(WriterThreadInput::Data(bytes)) => {
                    verifier.push(&bytes).map_err(|why| self.refused(why))?;
                    self.progress.begin_step(Op::WriteBlob);
                    writer.write(&bytes)?;
                    self.progress.suspend_timeout();
                }
                Some(WriterThreadInput::Finish) => {
                    verifier.finish().map_err(|why| self.refused(why))?;
                    return Ok(());
                }
                None => return Err(self.given_up()),
            }
        }
    }

    fn refused(&self, refusal: ArchiveDefect) -> FileError {
        FileError::InvalidSnapshot {
            path: self.key.to_string(),
            refusal,
        }
    }

    /// The error for an aborted write. The caller is gone and never receives it.
    fn given_up(&self) -> FileError {
        FileError::Aborted {
            path: self.key.to_string(),
        }
    }
}
