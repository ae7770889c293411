//! The thread that writes one file and reads it back. If the store hangs, it is left behind and ends
//! by itself.

use bytes::Bytes;
use qdrant_api::KnownFiles;
use tokio::sync::{mpsc, oneshot};

use super::target::{Kept, Target, Writing};
use crate::backup::FileError;
use crate::backup::archive::{Refusal, Verifier};
use crate::store::blocking::Progress;
use crate::store::{Key, Op, Store, StoreError, Stored, read_through};

/// What the thread is told. That there will be no more without a finish, it learns from the end of
/// the channel.
#[derive(Debug)]
pub(super) enum Message {
    /// The next bytes.
    Piece(Bytes),
    /// That was all.
    Finish,
}

pub(super) struct Work<'a> {
    pub(super) target: &'a Target,
    pub(super) key: &'a Key,
    pub(super) progress: &'a Progress,
}

impl Work<'_> {
    pub(super) fn run(
        &self,
        mut inbox: mpsc::Receiver<Message>,
        begun: oneshot::Sender<Option<KnownFiles>>,
    ) -> Result<Kept, FileError> {
        let mut writer = self.target.begin(self.key)?;
        self.progress.rest();
        // If nobody waits for it any more, the inbox is closed as well.
        let _ = begun.send(writer.known());
        let taken = self.take_in(&mut inbox, &mut writer);
        if let Err(error) = taken {
            self.progress.enter(Op::Remove);
            drop(writer);
            return Err(error);
        }
        self.progress.enter(Op::Publish);
        let written = writer.finish()?;
        // The repository has read what was new of it already.
        let (Target::File(store), Some(sha256)) = (self.target, written.sha256) else {
            return Ok(written);
        };
        let stored = Stored {
            size: written.size,
            sha256,
        };
        let read = self.read_back(store.as_ref(), &|| !inbox.is_closed())?;
        if read != stored {
            return Err(FileError::Differs {
                path: self.key.to_string(),
                written: stored,
                read,
            });
        }
        Ok(written)
    }

    /// Writes what comes, up to its end. It must be a whole archive.
    fn take_in(
        &self,
        inbox: &mut mpsc::Receiver<Message>,
        writer: &mut Writing,
    ) -> Result<(), FileError> {
        let mut verifier = Verifier::new();
        loop {
            match inbox.blocking_recv() {
                Some(Message::Piece(bytes)) => {
                    verifier.push(&bytes).map_err(|why| self.refused(why))?;
                    self.progress.enter(Op::Write);
                    writer.write(&bytes)?;
                    self.progress.rest();
                }
                Some(Message::Finish) => {
                    verifier.finish().map_err(|why| self.refused(why))?;
                    return Ok(());
                }
                None => return Err(self.given_up()),
            }
        }
    }

    /// What the store gives of the file. Its bytes need not be looked at again: if they are the same
    /// they are the same archive.
    fn read_back(
        &self,
        store: &dyn Store,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Stored, FileError> {
        self.progress.enter(Op::Read);
        let reader = store.blob(self.key)?;
        let mut reader = reader.ok_or_else(|| StoreError::Vanished {
            path: self.key.to_string(),
        })?;
        read_through(reader.as_mut(), |_| {
            self.progress.enter(Op::Read);
            match is_wanted() {
                true => Ok(()),
                false => Err(self.given_up()),
            }
        })
    }

    fn refused(&self, refusal: Refusal) -> FileError {
        FileError::Refused {
            path: self.key.to_string(),
            refusal,
        }
    }

    /// Nobody hears it.
    fn given_up(&self) -> FileError {
        FileError::Over {
            path: self.key.to_string(),
        }
    }
}
