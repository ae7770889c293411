//! Reads a shard's file for a test restore, and checks it against its manifest. A file that is too large for the disk
//! comes in parts, each of which is a snapshot of some of its segments.

use std::time::Duration;

use anyhow::anyhow;
use archive::{Cutter, Piece};
use bytes::Bytes;
use planner::verify::capacity::test_restore_part_bytes;

use crate::backup::check_files::ManifestShardFile;
use crate::backup::throttle::ReadThrottle;
use crate::backup::write_log::end_with_empty_log;
use crate::backup::{BackupStore, FileError, FileReader};
use crate::store::StreamDigest;

/// How long to wait for a free reader thread while other backup files are being read.
const READER_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) enum FeedError {
    /// The data in the store is missing, or does not match the manifest.
    Corrupt,
    /// This does not mean that the file is corrupt.
    Other(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for FeedError {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

fn classify(error: FileError) -> FeedError {
    match error {
        FileError::Store(error) if error.is_corruption() => FeedError::Corrupt,
        error => error.into(),
    }
}

pub(super) struct Feed<'a> {
    listed: ManifestShardFile<'a>,
    reader: FileReader,
    throttle: &'a mut ReadThrottle,
    /// `None` for a file in the repository, whose chunks have their own hashes.
    sum: Option<StreamDigest>,
    /// `None` for a file that fits.
    cutter: Option<Cutter>,
    room: u64,
    /// The bytes of the current part so far.
    pub part_bytes: u64,
    is_at_cut: bool,
    is_read: bool,
}

impl<'a> Feed<'a> {
    /// No part may be larger than `room`.
    pub(super) async fn open(
        store: &BackupStore,
        listed: ManifestShardFile<'a>,
        room: u64,
        throttle: &'a mut ReadThrottle,
    ) -> Result<Self, FeedError> {
        let (index, file) = (listed.collection.directory_index, listed.file);
        let opened = store.open_shard_file(listed.backup, index, file, READER_WAIT);
        let reader = opened.await.map_err(classify)?;
        let reader = reader.filter(|it| it.size() == file.bytes);
        Ok(Self {
            listed,
            reader: reader.ok_or(FeedError::Corrupt)?,
            throttle,
            sum: file.sha256.map(|_| StreamDigest::default()),
            cutter: test_restore_part_bytes(file.bytes, room).map(Cutter::new),
            room,
            part_bytes: 0,
            is_at_cut: false,
            is_read: false,
        })
    }

    /// The next bytes of the current part, or `None` at its end. If this is cancelled, only [`Self::check_rest`] and
    /// [`Self::begin_next_part`] may follow.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, FeedError> {
        let Some(bytes) = self.next_of_part().await? else {
            return Ok(None);
        };
        self.part_bytes += bytes.len() as u64;
        if self.part_bytes > self.room {
            let room = self.room >> 20;
            let why = anyhow!(
                "a segment of the shard needs more than {room} MiB, half of the free disk; give the tasks a larger disk, or lower the collection's max_segment_size"
            );
            return Err(why.into());
        }
        self.throttle.acquire(bytes.len()).await;
        Ok(Some(bytes))
    }

    async fn next_of_part(&mut self) -> Result<Option<Bytes>, FeedError> {
        while !self.is_at_cut {
            match self.cutter.as_mut().and_then(Cutter::pop) {
                Some(Piece::Bytes(bytes)) => return Ok(Some(bytes.into())),
                Some(Piece::Cut) => {
                    self.is_at_cut = true;
                    return Ok(Some(end_with_empty_log()?.into()));
                }
                None if self.is_read => break,
                None => {}
            }
            let read = self.read().await?;
            match (&mut self.cutter, read) {
                (None, read) => return Ok(read),
                (Some(cutter), Some(bytes)) => {
                    cutter.push(&bytes).map_err(|_| FeedError::Corrupt)?
                }
                (Some(cutter), None) => cutter.finish(),
            }
        }
        Ok(None)
    }

    async fn read(&mut self) -> Result<Option<Bytes>, FeedError> {
        let Some(bytes) = self.reader.next_bytes().await.map_err(classify)? else {
            self.is_read = true;
            let sum = self.sum.take().map(|it| it.finish().sha256);
            return match sum.is_none() || sum == self.listed.file.sha256 {
                true => Ok(None),
                false => Err(FeedError::Corrupt),
            };
        };
        self.sum.iter_mut().for_each(|sum| sum.add(&bytes));
        Ok(Some(bytes))
    }

    /// Skips what is left of the current part, and returns whether another follows.
    pub(super) async fn begin_next_part(&mut self) -> Result<bool, FeedError> {
        while self.next_of_part().await?.is_some() {}
        self.part_bytes = 0;
        Ok(std::mem::take(&mut self.is_at_cut))
    }

    /// Checks that the bytes so far were right, which for a plain file only its end shows.
    pub(super) async fn check_rest(mut self) -> Result<(), FeedError> {
        while self.sum.is_some()
            && let Some(bytes) = self.read().await?
        {
            self.throttle.acquire(bytes.len()).await;
        }
        Ok(())
    }
}
