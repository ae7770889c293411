//! The reasons for rejecting a backup record.

use core::fmt;

use derive_more::Display;

use crate::names::{CollectionName, ShardId};
use crate::records::UnknownRequiredFields;
use crate::records::backup::RESTIC_BACKUP_RECORD_FORMAT;
use crate::records::backup::ids::{BackupId, CollectionDirectoryIndex};

/// A rejected record, with its location and fault. A backup whose manifest is rejected is neither used nor deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedRecord {
    /// The name of the backup's directory in the store.
    pub folder: String,
    /// The record's path within the backup's directory.
    pub path: String,
    /// Why the record was rejected.
    pub fault: RecordFault,
}

/// What is wrong with a record.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum RecordFault {
    #[display("the directory name is not a backup ID such as 20260228T091500Z")]
    FolderNameNotBackupId,
    #[display("this file is not part of the backup format")]
    NotARecordPath,
    /// The file has this many bytes, more than any valid record.
    #[display("the file is too large to be a backup record ({_0} bytes)")]
    TooLarge(u64),
    /// The JSON ends prematurely.
    #[display("the backup record is truncated")]
    Truncated,
    #[display("the backup record is not valid JSON: {_0}")]
    NotJson(String),
    #[display("the backup record has no format number")]
    MissingFormatField,
    /// The format is newer than this version supports.
    #[display(
        "the backup record has format {_0}, but this version reads only up to format {RESTIC_BACKUP_RECORD_FORMAT}"
    )]
    NewerFormat(u64),
    #[display("the backup record {_0}")]
    NewerFields(UnknownRequiredFields),
    /// A field is missing, malformed or of the wrong type.
    #[display("the backup record does not match the expected schema: {_0}")]
    InvalidField(String),
    /// The backup id in the record differs from the name of its directory.
    #[display("the file belongs to backup {_0}")]
    BackupIdMismatch(BackupId),
    /// The record is stored at the wrong path. Holds the path that matches its contents.
    #[display("the backup record should be stored at {_0}")]
    WrongLocation(String),
    #[display("the backup lists no collections")]
    NoCollections,
    /// The file has a restic tree where the format requires a file hash, or the reverse.
    #[display("the storage type of file {_0} does not match the backup's format")]
    FileStorageContradictsFormat(String),
    /// The scope is one collection, but the record lists others.
    #[display("the backup covers one collection but lists others")]
    CollectionsOutsideScope,
    /// The record names a requester, but the backup is not manual.
    #[display("the backup names a requester but is not a manual backup")]
    RequesterOnAutomaticBackup,
    /// Two collections share this directory.
    #[display("two collections share the directory {_0}")]
    DuplicateCollectionIndex(CollectionDirectoryIndex),
    /// Two collections have this name.
    #[display("collection {_0} is listed twice")]
    DuplicateCollectionName(CollectionName),
    /// Two collections have this alias.
    #[display("two collections have the alias {_0}")]
    DuplicateAlias(String),
    #[display("collection {_0} is listed as both present and deleted")]
    CollectionPresentAndDeleted(CollectionName),
    /// A file's path differs from the one that the backup's directory structure requires.
    #[display("the backup lists the file `{found}`, but the path must be {desired}")]
    WrongShardFilePath {
        /// The path in the record.
        found: String,
        /// The expected path.
        desired: String,
    },
    /// A file is listed more than once.
    #[display("the backup lists the file `{_0}` twice")]
    DuplicateFile(String),
    #[display("the file {_0} is empty")]
    EmptyShardFile(String),
    #[display("collection {_0}: {_1}")]
    InvalidCollection(CollectionName, CollectionFault),
}

/// What is wrong with a collection in a record.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum CollectionFault {
    #[display("shard {_0} has two files")]
    MultipleFilesForShard(ShardId),
    /// The record lists a shard that the collection does not have.
    #[display("the backup lists shard {_0}, which the collection does not have")]
    UnknownShard(ShardId),
    /// The collection is marked complete, but this shard has no file.
    #[display("it is marked complete but shard {_0} is missing")]
    MarkedCompleteButShardMissing(ShardId),
    /// The collection is marked complete but lists something as missing, or the reverse.
    #[display("its completeness flag contradicts its list of missing shards")]
    InconsistentCompleteFlag,
    /// A shard has no file and is not listed as missing.
    #[display("shard {_0} is neither present nor listed as missing")]
    ShardNeitherPresentNorMissing(ShardId),
    /// A shard has a file and is also listed as missing.
    #[display("shard {_0} is both present and listed as missing")]
    ShardBothPresentAndMissing(ShardId),
    /// The collection has shards or files but no description.
    #[display("its configuration is not recorded")]
    MissingDescription,
    /// The shard keys do not match the sharding method and shard count.
    #[display("its shard keys do not match its shards")]
    ShardKeysMismatch,
}

impl RejectedRecord {
    /// The suggested action for the operator.
    fn advice(&self) -> &'static str {
        match &self.fault {
            RecordFault::NewerFormat(_) | RecordFault::NewerFields(_) => "use a newer image",
            RecordFault::FolderNameNotBackupId | RecordFault::NotARecordPath => {
                "the file is left alone; move it elsewhere if it is yours"
            }
            _ => {
                "this backup is neither used nor deleted; use another one, and find out what wrote this record"
            }
        }
    }
}

impl fmt::Display for RejectedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            folder,
            path,
            fault,
        } = self;
        let line = format!("sets/{folder}/{path}: {fault}: {}", self.advice());
        // Escape control characters from the record, so that the message stays on one line and is safe in a terminal.
        line.chars().try_for_each(|c| match c.is_control() {
            true => write!(f, "{}", c.escape_default()),
            false => write!(f, "{c}"),
        })
    }
}

impl core::error::Error for RejectedRecord {}
