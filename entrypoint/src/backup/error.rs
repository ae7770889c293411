//! Backup errors. Each message states on one line what failed, where, and what to do.

use std::time::Duration;

use planner::records::backup::refusal;

use crate::store::blocking::NotStartedReason;
use crate::store::{HungCall, Op, StoreError};

/// Why an operator's request about a backup is rejected. Any other error means that the store is unavailable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestRejection {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Conflict(String),
}

/// An error of [`super::BackupStore`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupStoreError {
    /// An error of the underlying store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record could not be serialized, which is a bug. Nothing was written.
    #[error("cannot serialise backup record {path} as JSON; please report this bug")]
    Encode {
        /// The record's path in the store.
        path: String,
        /// The serializer's error.
        source: serde_json::Error,
    },
    /// A record would fail validation when read back, which is a bug. Nothing was written.
    #[error("refusing to write an invalid backup record; please report this bug")]
    InvalidRecord(#[source] refusal::RejectedRecord),
    /// A backup directory has too many files to list.
    #[error(
        "more than {limit} files in {path}; move out the files that are not part of the backup"
    )]
    TooManyFilesToList {
        /// The directory's path in the store.
        path: String,
        /// The maximum number of files.
        limit: usize,
    },
}

impl BackupStoreError {
    /// Whether the write may have taken effect, or still may. `false` means that it certainly failed.
    #[must_use]
    pub const fn may_have_succeeded(&self) -> bool {
        match self {
            Self::Store(error) => error.may_have_succeeded(),
            Self::Encode { .. } | Self::InvalidRecord(_) | Self::TooManyFilesToList { .. } => false,
        }
    }
}

/// Why a backup file was not written or read, or must not be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// An error of the underlying store. The file may exist if [`StoreError::may_have_succeeded`] is true.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data received is not a complete shard snapshot. Nothing was published.
    #[error("the data received for {path} is not a complete shard snapshot and was discarded")]
    InvalidSnapshot {
        /// The file's path in the store.
        path: String,
        /// The defect and its position in the archive.
        #[source]
        refusal: archive::ArchiveDefect,
    },
    /// An operation made no progress within its timeout. A file that was being published may still appear later.
    #[error("{op} of backup file {path} has hung for {since:?}; check that the store is reachable")]
    TimedOut {
        /// The operation that hangs.
        op: Op,
        /// The file's path in the store.
        path: String,
        /// How long the operation has hung.
        since: Duration,
    },
    /// The operation was not started, because the I/O thread of an earlier file still hangs.
    #[error(
        "cannot start I/O on backup file {path}: {hung} of {by} has hung for {since:?}; check that the store is reachable"
    )]
    EarlierFileHangs {
        /// The backup file whose I/O was not started.
        path: String,
        /// The operation that hangs.
        hung: Op,
        /// The earlier backup file whose I/O thread hangs.
        by: String,
        /// How long the operation has hung.
        since: Duration,
    },
    /// The operation was not started, because the maximum number of files is already being read or written.
    #[error(
        "cannot start I/O on backup file {path}: concurrency limit reached while I/O on {by} is still in progress"
    )]
    TooManyOpenFiles {
        /// The backup file whose I/O was not started.
        path: String,
        /// One of the other backup files that are being read or written.
        by: String,
    },
    /// I/O on the file was already aborted, by an earlier error or by a write that was canceled before it completed.
    #[error("I/O on backup file {path} was already aborted")]
    Aborted {
        /// The file's path in the store.
        path: String,
    },
}

impl FileError {
    pub(super) fn from_start_failure(path: String, why: NotStartedReason) -> Self {
        match why {
            NotStartedReason::OtherJobHung(other) => Self::EarlierFileHangs {
                path,
                hung: other.op,
                by: other.path,
                since: other.running_for,
            },
            NotStartedReason::NoFreeThread(other) => Self::TooManyOpenFiles {
                path,
                by: other.map_or_else(|| "another file".to_owned(), |other| other.path),
            },
            NotStartedReason::ThreadSpawnFailed(source) => {
                Self::Store(StoreError::ThreadSpawnFailed { source })
            }
        }
    }
}

impl From<HungCall> for FileError {
    fn from(
        HungCall {
            op,
            path,
            running_for: since,
        }: HungCall,
    ) -> Self {
        Self::TimedOut { op, path, since }
    }
}
