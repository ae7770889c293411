//! The reasons why a record of a backup is not used.

use core::fmt;

use derive_more::Display;

use crate::names::{CollectionName, ShardId};
use crate::records::backup::REPOSITORY_FORMAT;
use crate::records::backup::ids::{BackupId, CollectionIndex};

/// A record that is not used: where it is, and what is wrong with it. Nothing of a backup whose
/// manifest is refused is used or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRefusal {
    /// The folder of the backup, as it is named in the store.
    pub folder: String,
    /// The record in it.
    pub path: String,
    /// What is wrong.
    pub fault: RecordFault,
}

/// What is wrong with a record.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum RecordFault {
    /// The folder is not named as backups are.
    #[display("the folder is not named like a backup (20260228T091500Z)")]
    Folder,
    /// Nothing of this backup is at this path.
    #[display("a backup has no such record")]
    Place,
    /// It has so many bytes, more than any record of ours.
    #[display("it has {_0} bytes, more than any record")]
    TooLarge(u64),
    /// It ends before its end.
    #[display("it is cut off")]
    Truncated,
    /// It is no JSON.
    #[display("it is no JSON: {_0}")]
    NotJson(String),
    /// It says no format.
    #[display("it says no format")]
    NoFormat,
    /// It is of a format that this version does not know.
    #[display("its format is {_0}, and this version reads {REPOSITORY_FORMAT}")]
    Newer(u64),
    /// Something is missing, of another type, not known, or not spelled as it must be.
    #[display("it is not of its format: {_0}")]
    Shape(String),
    /// It is of another backup.
    #[display("it is of backup {_0}")]
    OtherSet(BackupId),
    /// What it says belongs at another path of the backup.
    #[display("it belongs at {_0}")]
    OtherPlace(String),
    /// It has no collection.
    #[display("it has no collection")]
    Empty,
    /// It says of this file that it lies where those of its format do not.
    #[display("the file {_0} lies where those of its format do not")]
    Lies(String),
    /// It is of one collection, and lists other ones.
    #[display("it is of one collection and lists others")]
    Scope,
    /// Somebody asked for it, and it is not by hand.
    #[display("it names who asked for it and is not by hand")]
    Asked,
    /// Two collections have this folder.
    #[display("two collections are in the folder {_0}")]
    SameIndex(CollectionIndex),
    /// Two collections have this name.
    #[display("collection {_0} is there twice")]
    SameName(CollectionName),
    /// Two collections have this alias.
    #[display("two collections have the alias {_0}")]
    SameAlias(String),
    /// A collection is there and deleted at once.
    #[display("collection {_0} is there and deleted")]
    Deleted(CollectionName),
    /// A file is not where the layout puts it.
    #[display("it names the file `{found}`, which can only be {wanted}")]
    Path {
        /// What the record says.
        found: String,
        /// Where it would be.
        wanted: String,
    },
    /// A file stands there twice.
    #[display("it names the file `{_0}` twice")]
    Twice(String),
    /// A file of nothing.
    #[display("the file {_0} is empty")]
    NoBytes(String),
    /// Something is wrong with one collection.
    #[display("collection {_0}: {_1}")]
    Collection(CollectionName, CollectionFault),
}

/// What is wrong with a collection in a record.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum CollectionFault {
    /// Two files of one shard.
    #[display("shard {_0} has two files")]
    SecondFile(ShardId),
    /// A shard that it cannot have.
    #[display("it has no shard {_0}")]
    StrangeShard(ShardId),
    /// Complete, and this is missing.
    #[display("it is called complete and lacks shard {_0}")]
    WholeWithout(ShardId),
    /// Complete, and something is named as missing; or not complete, and nothing is.
    #[display("whether it is complete and what is missing contradict each other")]
    Contradiction,
    /// A shard that is neither there nor named as missing.
    #[display("shard {_0} is neither there nor named as missing")]
    Unaccounted(ShardId),
    /// A shard that is there and named as missing.
    #[display("shard {_0} is there and named as missing")]
    ThereAndMissing(ShardId),
    /// It has shards or files, and what it is was not recorded.
    #[display("its configuration is not recorded")]
    Undescribed,
    /// The shard keys do not fit the sharding and the number of shards.
    #[display("its shard keys do not fit its shards")]
    Keys,
}

impl RecordRefusal {
    /// What a person can do about it.
    fn advice(&self) -> &'static str {
        match &self.fault {
            RecordFault::Newer(_) => "use a version of the image that reads it",
            RecordFault::Folder | RecordFault::Place => {
                "it is left alone; move it elsewhere if it is yours"
            }
            _ => {
                "the backup is not used and not deleted; use another one, and look at what wrote this"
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
        // Whatever stands in the record, it is one line and moves no cursor.
        line.chars().try_for_each(|c| match c.is_control() {
            true => write!(f, "{}", c.escape_default()),
            false => write!(f, "{c}"),
        })
    }
}

impl core::error::Error for RecordRefusal {}
