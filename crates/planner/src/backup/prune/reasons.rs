//! The reasons to keep or delete a backup, as shown by `backup list` and `backup prune --dry-run`.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::names::CollectionName;
use crate::records::backup::VerificationLevel;
use crate::time::Utc;

/// A retention tier: the length of the period for which one backup is kept.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RetentionTier {
    /// One backup per backup interval.
    #[display("interval")]
    BackupInterval,
    /// The newest backup of each hour.
    #[display("hour")]
    Hour,
    /// The newest backup of each UTC day.
    #[display("day")]
    Day,
    /// The newest backup of each UTC month.
    #[display("month")]
    Month,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeepReason {
    Pinned,
    BeingRestored,
    /// The backup's directory is empty, so there is nothing to delete.
    EmptyDirectory,
    /// The directory is not a valid backup of this cluster. Holds the reason.
    ForeignOrInvalid(String),
    /// The backup's directory could not be read. Holds the error message.
    Unreadable(String),
    /// Manual backups are deleted only by an operator.
    ManualBackup,
    /// The backup has no manifest yet but may still get one.
    Unfinished {
        /// The time left until the backup is deleted.
        left: Duration,
    },
    /// The newest complete backup of this collection in the tier's period that starts at the given time.
    NewestInTierPeriod(CollectionName, RetentionTier, Utc),
    /// The collection failed verification in this backup. The backup is retained as long as one that passed.
    FailedVerification(CollectionName, RetentionTier, Utc),
    /// Backups are failing, and this is one of the newest good backups of the collection.
    BackupsAreFailing(CollectionName),
    /// No newer backup has a complete, restorable copy of this collection.
    NewestRestorableOfCollection(CollectionName),
    /// The newest backup in which this collection passed verification at this level.
    NewestVerifiedOfCollection(CollectionName, VerificationLevel),
    /// The newest backup in which all collections passed verification at this level.
    NewestVerified(VerificationLevel),
    /// The newest backup that covers all collections. It holds the only current list of deleted collections.
    NewestFullBackup,
}

#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum DeleteReason {
    #[display("being deleted")]
    Tombstoned,
    /// The backup has had no manifest for too long.
    #[display("unfinished for {} s", age.as_secs())]
    UnfinishedTooLong {
        /// How long the backup has been unfinished.
        age: Duration,
    },
    #[display("no complete collection")]
    NoCompleteCollection,
    /// The retention policy no longer needs the backup for any collection.
    #[display("expired, superseded by newer backups")]
    Expired,
}

impl DeleteReason {
    /// The deletion priority. Lower values are deleted first.
    pub(super) fn deletion_order(&self) -> u8 {
        match self {
            Self::Tombstoned => 0,
            Self::UnfinishedTooLong { .. } => 1,
            Self::NoCompleteCollection => 2,
            Self::Expired => 3,
        }
    }
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pinned => f.write_str("pinned"),
            Self::BeingRestored => f.write_str("in use by a restore"),
            Self::EmptyDirectory => f.write_str("empty directory"),
            Self::ForeignOrInvalid(why) => write!(f, "not a valid backup of this cluster: {why}"),
            Self::Unreadable(why) => write!(f, "cannot be read: {why}"),
            Self::ManualBackup => f.write_str("manual backup"),
            Self::Unfinished { left } => {
                write!(f, "unfinished, expires in {} s", left.as_secs())
            }
            Self::NewestInTierPeriod(name, tier, begin) => {
                write!(f, "{name}: newest in the {tier} starting {begin}")
            }
            Self::FailedVerification(name, tier, begin) => {
                write!(
                    f,
                    "{name}: failed verification, but newest in the {tier} starting {begin}"
                )
            }
            Self::BackupsAreFailing(name) => write!(f, "{name}: kept while backups are failing"),
            Self::NewestRestorableOfCollection(name) => write!(f, "{name}: newest complete backup"),
            Self::NewestVerifiedOfCollection(name, level) => {
                write!(f, "{name}: newest verified backup ({level})")
            }
            Self::NewestVerified(level) => write!(f, "newest fully verified backup ({level})"),
            Self::NewestFullBackup => {
                f.write_str("newest backup, which records the deleted collections")
            }
        }
    }
}
