//! The reasons to keep or delete a backup, as shown by `backup list` and `backup prune --dry-run`.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::names::CollectionName;
use crate::records::backup::VerificationLevel;
use crate::time::Utc;

/// A retention tier: the length of the period for which one backup is kept.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// One backup per backup interval.
    #[display("interval")]
    Slot,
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

/// A reason to keep a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeepReason {
    /// The backup is pinned.
    Pinned,
    /// A restore is reading the backup.
    Restoring,
    /// The backup's directory is empty, so there is nothing to delete.
    Bare,
    /// The directory is not a valid backup of this cluster. Holds the reason.
    Foreign(String),
    /// The backup's directory could not be read. Holds the error message.
    Unread(String),
    /// Manual backups are deleted only by an operator.
    ByHand,
    /// The backup has no manifest yet but may still get one.
    Unfinished {
        /// The time left until the backup is deleted.
        left: Duration,
    },
    /// The newest complete backup of this collection in the tier's period that starts at the given time.
    Tier(CollectionName, Tier, Utc),
    /// The collection failed verification in this backup. The backup is retained as long as one that passed.
    Suspect(CollectionName, Tier, Utc),
    /// Backups are failing, and this is one of the newest good backups of the collection.
    Failing(CollectionName),
    /// No newer backup has a complete, restorable copy of this collection.
    LastWhole(CollectionName),
    /// The newest backup in which this collection passed verification at this level.
    ProvenCollection(CollectionName, VerificationLevel),
    /// The newest backup in which all collections passed verification at this level.
    Proven(VerificationLevel),
    /// The newest backup that covers all collections. It holds the only current list of deleted collections.
    Ends,
}

/// Why a backup is deleted.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum DeleteReason {
    /// The backup already has a tombstone.
    #[display("being deleted")]
    Tombstoned,
    /// The backup has had no manifest for too long.
    #[display("unfinished for {} s", age.as_secs())]
    Unfinished {
        /// How long the backup has been unfinished.
        age: Duration,
    },
    /// No collection in the backup is complete.
    #[display("no complete collection")]
    Hollow,
    /// The retention policy no longer needs the backup for any collection.
    #[display("expired, superseded by newer backups")]
    Outlived,
}

impl DeleteReason {
    /// The deletion priority. Lower values are deleted first.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Self::Tombstoned => 0,
            Self::Unfinished { .. } => 1,
            Self::Hollow => 2,
            Self::Outlived => 3,
        }
    }
}

impl fmt::Display for KeepReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pinned => f.write_str("pinned"),
            Self::Restoring => f.write_str("in use by a restore"),
            Self::Bare => f.write_str("empty directory"),
            Self::Foreign(why) => write!(f, "not a valid backup of this cluster: {why}"),
            Self::Unread(why) => write!(f, "cannot be read: {why}"),
            Self::ByHand => f.write_str("manual backup"),
            Self::Unfinished { left } => {
                write!(f, "unfinished, expires in {} s", left.as_secs())
            }
            Self::Tier(name, tier, begin) => {
                write!(f, "{name}: newest in the {tier} starting {begin}")
            }
            Self::Suspect(name, tier, begin) => {
                write!(
                    f,
                    "{name}: failed verification, but newest in the {tier} starting {begin}"
                )
            }
            Self::Failing(name) => write!(f, "{name}: kept while backups are failing"),
            Self::LastWhole(name) => write!(f, "{name}: newest complete backup"),
            Self::ProvenCollection(name, level) => {
                write!(f, "{name}: newest verified backup ({level})")
            }
            Self::Proven(level) => write!(f, "newest fully verified backup ({level})"),
            Self::Ends => f.write_str("newest backup, which records the deleted collections"),
        }
    }
}
