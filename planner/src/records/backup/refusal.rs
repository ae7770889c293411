//! The reasons for rejecting a backup record.

use core::fmt;

use derive_more::Display;

use crate::names::{CollectionName, ShardId};
use crate::records::backup::REPOSITORY_FORMAT;
use crate::records::backup::ids::{BackupId, CollectionIndex};

/// A rejected record, with its location and fault. A backup whose manifest is rejected is neither used nor deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRefusal {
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
    /// The directory name is not a backup id.
    #[display("the directory name is not a backup ID such as 20260228T091500Z")]
    Folder,
    #[display("this file is not part of the backup format")]
    NotARecordPath,
    /// The file has this many bytes, more than any valid record.
    #[display("the file is too large to be a backup record ({_0} bytes)")]
    TooLarge(u64),
    /// The JSON ends prematurely.
    #[display("the backup record is truncated")]
    Truncated,
    /// The file is not valid JSON.
    #[display("the backup record is not valid JSON: {_0}")]
    NotJson(String),
    /// The `format` field is missing.
    #[display("the backup record has no format number")]
    NoFormat,
    /// The format is newer than this version supports.
    #[display(
        "the backup record has format {_0}, but this version reads only up to format {REPOSITORY_FORMAT}"
    )]
    NewerFormat(u64),
    /// A field is missing, unknown, malformed or of the wrong type.
    #[display("the backup record does not match the expected schema: {_0}")]
    InvalidField(String),
    /// The backup id in the record differs from the name of its directory.
    #[display("the file belongs to backup {_0}")]
    OtherBackup(BackupId),
    /// The record is stored at the wrong path. Holds the path that matches its contents.
    #[display("the backup record should be stored at {_0}")]
    WrongLocation(String),
    /// The list of collections is empty.
    #[display("the backup lists no collections")]
    Empty,
    /// The file has a restic tree where the format requires a file hash, or the reverse.
    #[display("the storage type of file {_0} does not match the backup's format")]
    WrongStorage(String),
    /// The scope is one collection, but the record lists others.
    #[display("the backup covers one collection but lists others")]
    Scope,
    /// The record names a requester, but the backup is not manual.
    #[display("the backup names a requester but is not a manual backup")]
    UnexpectedRequester,
    /// Two collections share this directory.
    #[display("two collections share the directory {_0}")]
    SameIndex(CollectionIndex),
    /// Two collections have this name.
    #[display("collection {_0} is listed twice")]
    SameName(CollectionName),
    /// Two collections have this alias.
    #[display("two collections have the alias {_0}")]
    SameAlias(String),
    /// A collection is listed as both present and deleted.
    #[display("collection {_0} is listed as both present and deleted")]
    Deleted(CollectionName),
    /// A file's path differs from the one that the backup's directory structure requires.
    #[display("the backup lists the file `{found}`, but the path must be {desired}")]
    Path {
        /// The path in the record.
        found: String,
        /// The expected path.
        desired: String,
    },
    /// A file is listed more than once.
    #[display("the backup lists the file `{_0}` twice")]
    DuplicateFile(String),
    /// A file has a size of zero.
    #[display("the file {_0} is empty")]
    NoBytes(String),
    /// Something is wrong with one collection.
    #[display("collection {_0}: {_1}")]
    Collection(CollectionName, CollectionFault),
}

/// What is wrong with a collection in a record.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum CollectionFault {
    /// A shard has more than one file.
    #[display("shard {_0} has two files")]
    SecondFile(ShardId),
    /// The record lists a shard that the collection does not have.
    #[display("the backup lists shard {_0}, which the collection does not have")]
    UnknownShard(ShardId),
    /// The collection is marked complete, but this shard has no file.
    #[display("it is marked complete but shard {_0} is missing")]
    CompleteWithoutShard(ShardId),
    /// The collection is marked complete but lists something as missing, or the reverse.
    #[display("its completeness flag contradicts its list of missing shards")]
    Contradiction,
    /// A shard has no file and is not listed as missing.
    #[display("shard {_0} is neither present nor listed as missing")]
    Unaccounted(ShardId),
    /// A shard has a file and is also listed as missing.
    #[display("shard {_0} is both present and listed as missing")]
    PresentAndMissing(ShardId),
    /// The collection has shards or files but no description.
    #[display("its configuration is not recorded")]
    Undescribed,
    /// The shard keys do not match the sharding method and shard count.
    #[display("its shard keys do not match its shards")]
    ShardKeysMismatch,
}

impl RecordRefusal {
    /// The suggested action for the operator.
    fn advice(&self) -> &'static str {
        match &self.fault {
            RecordFault::NewerFormat(_) => "use a newer image",
            RecordFault::Folder | RecordFault::NotARecordPath => {
                "the file is left alone; move it elsewhere if it is yours"
            }
            _ => {
                "this backup is neither used nor deleted; use another one, and find out what wrote this record"
            }
        }
    }
}

impl fmt::Display for RecordRefusal {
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

impl core::error::Error for RecordRefusal {}
