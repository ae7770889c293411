//! Store errors and their mapping from OS errors. Each message is one line: what failed, where, and what to do.

use std::fmt;
use std::io;
use std::time::Duration;

use nix::errno::Errno;

use super::BadKey;

/// The store operation that an error refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Op {
    /// Checking that the store is accessible.
    Open,
    /// [`super::Store::read`]
    Read,
    /// [`super::Store::create`]
    Create,
    /// [`super::Store::put`]
    Put,
    /// [`super::Store::list`]
    List,
    /// [`super::Store::remove`]
    Remove,
    /// Starting or appending to a blob; see [`super::BlobWriter`].
    WriteBlob,
    /// [`super::BlobWriter::finish`]
    PublishBlob,
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Read => "read",
            Self::Create => "create",
            Self::Put => "put",
            Self::List => "list",
            Self::Remove => "remove",
            Self::WriteBlob => "write",
            Self::PublishBlob => "publish",
        })
    }
}

/// A store error. `path` is the affected file or directory if there is one, otherwise the key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The name is not a valid key.
    #[error(transparent)]
    BadKey(#[from] BadKey),
    /// A file or symlink exists where a directory is expected.
    #[error(
        "store: {path} is not a directory but a file or a symbolic link; move it out of the store"
    )]
    NotADirectory {
        /// The path of the unexpected entry.
        path: String,
    },
    /// A directory, symlink or special file exists where a regular file is expected.
    #[error(
        "store: {path} is not a regular file but a directory, link or special file; move it out of the store"
    )]
    NotAFile {
        /// The path of the unexpected entry.
        path: String,
    },
    #[error("store: cannot {op} {path}: the file system is read-only; mount it read-write")]
    MountedReadOnly {
        /// The operation that failed.
        op: Op,
        /// The affected path.
        path: String,
    },
    /// A quota is exceeded. EFS has no space quota, so there it means too many open files or locks (EFS User Guide,
    /// "Amazon EFS quotas").
    #[error(
        "store: cannot {op} {path}: quota exceeded (on EFS: too many open files or locks, in this task or in total); stop the processes that hold them, or raise the quota"
    )]
    Quota {
        /// The operation that failed.
        op: Op,
        /// The affected path.
        path: String,
    },
    /// The volume is out of space.
    #[error("store: cannot {op} {path}: no space left; free up space or enlarge the volume")]
    Full {
        /// The operation that failed.
        op: Op,
        /// The affected path.
        path: String,
    },
    /// The process's user or the task role lacks permission.
    #[error(
        "store: cannot {op} {path}: not permitted; grant this task's user (or its EFS access point and task role) read and write access"
    )]
    Permission {
        /// The operation that failed.
        op: Op,
        /// The affected path.
        path: String,
        /// The underlying OS or S3 error.
        source: io::Error,
    },
    /// A write to another cluster's store was refused without being attempted, because that store is opened read-only.
    #[error("store: refusing to {op} {path}: {store} belongs to another cluster")]
    ForeignStoreWriteRefused {
        /// The refused operation.
        op: Op,
        /// The key or prefix.
        path: String,
        /// The other cluster's store.
        store: String,
    },
    /// Read access to another cluster's store was denied.
    #[error(
        "store: cannot {op} {path}: not permitted; give this task's user or role read access (on S3: s3:GetObject and s3:ListBucket)"
    )]
    ForeignStoreReadDenied {
        /// The denied operation.
        op: Op,
        /// The file or object.
        path: String,
        /// The underlying OS or S3 error.
        source: io::Error,
    },
    /// A record exceeds [`super::MAX_RECORD_BYTES`] or another size limit.
    #[error(
        "store: {path} has {size} bytes, above the limit of {limit}, so it is not a valid record; inspect it and move it out of the store"
    )]
    TooLarge {
        /// The path of the record.
        path: String,
        /// The size in bytes, or the number of bytes read so far if the file grew during the read.
        size: u64,
        /// The size limit in bytes.
        limit: u64,
    },
    /// A listing exceeds [`super::MAX_LISTED_KEYS`] keys, or the higher limit that includes unrelated files.
    #[error("store: too many entries under {path}; move unrelated files out of the store")]
    ListingTooLong {
        /// The directory that was listed.
        path: String,
    },
    /// The file system lacks a feature that exclusive creation needs. There is deliberately no weaker fallback.
    #[error(
        "store: the file system at {path} does not support {what}, which are needed to create records exclusively; use EFS (NFSv4) or a local Unix file system"
    )]
    UnsupportedFileSystem {
        /// The missing feature.
        what: &'static str,
        /// The affected path.
        path: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// Any other OS error.
    #[error("store: cannot {op} {path}; is the volume mounted and healthy?")]
    Io {
        /// The operation that failed.
        op: Op,
        /// The affected path.
        path: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The environment variables that configure the S3 client are invalid.
    #[error(
        "store: cannot configure the client for {place}; check this task's AWS_* environment variables"
    )]
    InvalidS3Settings {
        /// The URL of the store.
        place: String,
        /// The underlying S3 client error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An S3-compatible server overwrote an object despite a conditional write.
    #[error(
        "store: the server for {path} ignores If-None-Match, which is needed to create records exclusively; use Amazon S3 or a server that supports conditional writes"
    )]
    ConditionalWriteIgnored {
        /// The URL of the test object.
        path: String,
    },
    /// The bucket is not in the configured region.
    #[error(
        "store: the bucket for {path} is not in the configured region; set AWS_REGION to the bucket's region"
    )]
    BucketInOtherRegion {
        /// The URL of the affected object.
        path: String,
        /// The error that S3 returned.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// ECS did not provide credentials for the task role.
    #[error(
        "store: no credentials for {path}; check that the task definition has a task role and that ECS can assume it"
    )]
    NoCredentials {
        /// The URL of the affected object.
        path: String,
        /// The error from the credentials endpoint.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("store: the bucket for {path} does not exist; create it or correct the store URL")]
    NoBucket {
        /// The URL of the affected object.
        path: String,
    },
    /// S3 rejected the request or was unreachable.
    #[error("store: cannot {op} {path}; is S3 reachable from this node?")]
    S3RequestFailed {
        /// The operation that failed.
        op: Op,
        /// The URL of the affected object.
        path: String,
        /// The underlying S3 client error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A blob exceeds the backend's maximum object size.
    #[error("store: {path} exceeds {limit} bytes, the maximum file size for this type of store")]
    BlobTooLarge {
        /// The path of the blob.
        path: String,
        /// The limit in bytes.
        limit: u64,
    },
    /// A record was created successfully but is missing when read back.
    #[error("store: {path} is missing right after it was created; was the store emptied?")]
    MissingAfterCreate {
        /// The path of the record.
        path: String,
    },
    /// The key of a new blob is already taken.
    #[error("store: {path} already exists and is never replaced; nothing was written")]
    AlreadyExists {
        /// The path of the blob.
        path: String,
    },
    #[error(
        "store: {path} should have {size} bytes but has {found}; it may have been modified externally"
    )]
    BlobSizeMismatch {
        /// The path of the blob.
        path: String,
        /// The expected size: the number of bytes written, or the size when the blob was opened.
        size: u64,
        /// The actual size, or the number of bytes read so far if the blob is too long.
        found: u64,
    },
    /// A write was sent, but its outcome could not be determined.
    #[error(
        "store: {op} of {path} may or may not have taken effect; the outcome is unknown until it is read back"
    )]
    WriteOutcomeUnknown {
        /// The write operation.
        op: Op,
        /// The affected path.
        path: String,
        /// The error that left the outcome unknown.
        source: Box<StoreError>,
    },
    /// The call timed out. For a write, this means that it never started; a write that started and then timed out
    /// returns a pending state or [`StoreError::WriteOutcomeUnknown`].
    #[error("store: {op} of {path} timed out after {after:?}; is the volume reachable?")]
    Timeout {
        /// The operation that timed out.
        op: Op,
        /// The key or prefix.
        path: String,
        /// How long the caller waited.
        after: Duration,
    },
    /// The call was not attempted because an earlier call is still hung.
    #[error(
        "store: {op} of {path} not attempted: an earlier {hung} has hung for {since:?}; is the volume reachable?"
    )]
    EarlierCallHung {
        /// The operation that was not attempted.
        op: Op,
        /// The key or prefix.
        path: String,
        /// The earlier operation that is hung.
        hung: Op,
        /// How long the earlier operation has been running.
        since: Duration,
    },
    /// The write was not attempted because an earlier write has not completed.
    #[error(
        "store: {op} of {path} not attempted: an earlier {hung} has been pending for {since:?} and must complete first"
    )]
    EarlierWritePending {
        /// The operation that was not attempted.
        op: Op,
        /// The key that was to be written.
        path: String,
        /// The earlier write that is pending.
        hung: Op,
        /// How long the earlier write has been pending.
        since: Duration,
    },
    /// The call panicked, which is a bug in this program. Its effect on the store is unknown.
    #[error("store: {op} of {path} panicked; this is a bug, please report it")]
    Panicked {
        /// The operation that panicked.
        op: Op,
        /// The key or prefix.
        path: String,
    },
    #[error("store: {0}")]
    ResticRepository(Box<repository::Error>),
    /// A store I/O thread could not be started.
    #[error("store: cannot start a thread; the node may be out of memory or process IDs")]
    ThreadSpawnFailed {
        /// The underlying OS error.
        source: io::Error,
    },
}

impl StoreError {
    /// Whether the failed write may have taken effect or still may. If `false`, it definitely had no effect.
    #[must_use]
    pub const fn may_have_succeeded(&self) -> bool {
        matches!(
            self,
            Self::WriteOutcomeUnknown { .. } | Self::Panicked { .. }
        )
    }

    /// Whether the store is unresponsive, as opposed to returning an error.
    #[must_use]
    pub const fn is_unresponsive(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. } | Self::EarlierCallHung { .. } | Self::EarlierWritePending { .. }
        )
    }

    /// Whether the write failed because the store is mounted read-only.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self.root(), Self::MountedReadOnly { .. })
    }

    /// Whether space or quota has run out.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self.root(), Self::Full { .. } | Self::Quota { .. })
    }

    /// Whether the error shows that stored data is corrupt.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::BlobSizeMismatch { .. } => true,
            Self::ResticRepository(error) => {
                matches!(error.as_ref(), repository::Error::Damaged { .. })
            }
            _ => false,
        }
    }

    /// Whether the backup repository was created with a different password.
    pub fn is_wrong_password(&self) -> bool {
        matches!(self, Self::ResticRepository(error) if matches!(**error, repository::Error::Password { .. }))
    }

    #[must_use]
    pub fn is_permission_denied(&self) -> bool {
        matches!(self.root(), Self::Permission { .. })
    }

    /// Whether the error is ESTALE: the file or directory was replaced on the NFS server and must be reopened.
    pub(super) fn is_stale_nfs_handle(&self) -> bool {
        let stale = Some(Errno::ESTALE as i32);
        matches!(self, Self::Io { source, .. } if source.raw_os_error() == stale)
    }

    /// The underlying error, with any [`StoreError::WriteOutcomeUnknown`] wrappers removed.
    fn root(&self) -> &Self {
        match self {
            Self::WriteOutcomeUnknown { source, .. } => source.root(),
            other => other,
        }
    }

    /// Maps an OS error from `op` on `path` to the matching variant.
    pub(super) fn from_os_error(
        op: Op,
        path: impl Into<String>,
        source: impl Into<io::Error>,
    ) -> Self {
        let (path, source) = (path.into(), source.into());
        match source.raw_os_error().map(Errno::from_raw) {
            Some(Errno::EROFS) => Self::MountedReadOnly { op, path },
            Some(Errno::ENOSPC) => Self::Full { op, path },
            Some(Errno::EDQUOT) => Self::Quota { op, path },
            Some(Errno::EACCES | Errno::EPERM) => Self::Permission { op, path, source },
            _ => Self::Io { op, path, source },
        }
    }

    /// Wraps this error as the reason why the outcome of a write is unknown.
    pub fn into_outcome_unknown(self, op: Op, path: &str) -> Self {
        Self::WriteOutcomeUnknown {
            op,
            path: path.to_owned(),
            source: Box::new(self),
        }
    }

    /// Classifies an error from a write that was already sent. Explicit refusals are definite failures; any other
    /// error (timeout, stale handle, I/O error) becomes [`StoreError::WriteOutcomeUnknown`], because the write may have
    /// succeeded.
    pub(super) fn classify_after_write_sent(self, op: Op) -> Self {
        match self {
            Self::Io { ref path, .. }
            | Self::S3RequestFailed { ref path, .. }
            | Self::MissingAfterCreate { ref path } => Self::WriteOutcomeUnknown {
                op,
                path: path.clone(),
                source: Box::new(self),
            },
            named => named,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn of(errno: Errno) -> StoreError {
        StoreError::from_os_error(Op::Put, "members/a.json", errno)
    }

    #[test]
    fn classifies_os_errors() {
        assert!(of(Errno::EROFS).is_read_only());
        assert!(of(Errno::ENOSPC).is_full() && of(Errno::EDQUOT).is_full());
        assert!(
            of(Errno::EACCES).is_permission_denied() && of(Errno::EPERM).is_permission_denied()
        );
        let quota = of(Errno::EDQUOT).to_string();
        assert!(quota.contains("open files or locks"), "{quota}");
        assert_matches!(of(Errno::EIO), StoreError::Io { .. });
        assert_matches!(of(Errno::ESTALE), StoreError::Io { .. });
    }

    #[test]
    fn only_unclassified_errors_make_a_write_indeterminate() {
        assert!(
            of(Errno::EIO)
                .classify_after_write_sent(Op::Put)
                .may_have_succeeded()
        );
        assert!(
            of(Errno::ETIMEDOUT)
                .classify_after_write_sent(Op::Put)
                .may_have_succeeded()
        );
        assert!(
            !of(Errno::EROFS)
                .classify_after_write_sent(Op::Put)
                .may_have_succeeded()
        );
        assert!(
            !of(Errno::ENOSPC)
                .classify_after_write_sent(Op::Put)
                .may_have_succeeded()
        );
    }

    #[test]
    fn a_message_names_operation_path_and_remedy_but_not_the_source() {
        let error = of(Errno::EACCES);
        let text = error.to_string();
        assert!(text.contains("put") && text.contains("members/a.json") && text.contains("grant"));
        assert!(!text.contains("denied"), "{text}");
        assert!(
            std::error::Error::source(&error)
                .unwrap()
                .to_string()
                .contains("denied")
        );
    }
}
