//! The reasons to keep or delete a backup, as `list` and a dry run show them.

use core::fmt;
use core::time::Duration;

use derive_more::Display;

use crate::names::CollectionName;
use crate::records::backup::VerificationLevel;
use crate::time::Utc;

/// How fine a part of the history is.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// Every scheduled time of the clock.
    #[display("slot")]
    Slot,
    /// The newest of an hour.
    #[display("hour")]
    Hour,
    /// The newest of a day, in UTC.
    #[display("day")]
    Day,
    /// The newest of a month, in UTC.
    #[display("month")]
    Month,
}

/// A reason to keep a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeepReason {
    /// Somebody pinned it.
    Pinned,
    /// A restore is reading it.
    Restoring,
    /// There is nothing in it that could be deleted.
    Bare,
    /// It is not ours; for people.
    Foreign(String),
    /// It could not be read; for people.
    Unread(String),
    /// Somebody asked for it: only somebody deletes it.
    ByHand,
    /// It is being made.
    UnderWay,
    /// It has no manifest, and may still get one.
    Unfinished {
        /// For so long it stays.
        left: Duration,
    },
    /// The newest with this collection complete in its part of the history, which began at this
    /// moment.
    Tier(CollectionName, Tier, Utc),
    /// Found to be bad, and kept as long as if it were good.
    Suspect(CollectionName, Tier, Utc),
    /// Backups are failing, and it is one of the newest good ones.
    Failing(CollectionName),
    /// Nothing newer has this collection complete.
    LastWhole(CollectionName),
    /// The newest in which this collection was found to be good at this level.
    ProvenCollection(CollectionName, VerificationLevel),
    /// The newest that as a whole was found to be good at this level.
    Proven(VerificationLevel),
    /// The newest of all: that some collections have ended stands only there.
    Ends,
}

/// Why a backup is deleted.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
pub enum DeleteReason {
    /// It is being deleted already.
    #[display("being deleted")]
    Tombstoned,
    /// It has had no manifest for too long.
    #[display("unfinished for {} s", age.as_secs())]
    Unfinished {
        /// For so long.
        age: Duration,
    },
    /// No collection in it is complete.
    #[display("nothing in it is complete")]
    Hollow,
    /// No collection needs it: what it holds is in newer backups.
    #[display("newer backups have all that it has")]
    Outlived,
}

impl DeleteReason {
    /// What goes first has the lower one.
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
            Self::Restoring => f.write_str("a restore is reading it"),
            Self::Bare => f.write_str("nothing is in it"),
            Self::Foreign(why) => write!(f, "not ours: {why}"),
            Self::Unread(why) => write!(f, "cannot be read: {why}"),
            Self::ByHand => f.write_str("made by hand"),
            Self::UnderWay => f.write_str("being made"),
            Self::Unfinished { left } => {
                write!(f, "unfinished, {} s are left", left.as_secs())
            }
            Self::Tier(name, tier, begin) => {
                write!(f, "{name}: newest of the {tier} {begin}")
            }
            Self::Suspect(name, tier, begin) => {
                write!(f, "{name}: bad, would be the newest of the {tier} {begin}")
            }
            Self::Failing(name) => write!(f, "{name}: backups are failing"),
            Self::LastWhole(name) => write!(f, "{name}: the last complete copy"),
            Self::ProvenCollection(name, level) => {
                write!(f, "{name}: newest that is verified ({level})")
            }
            Self::Proven(level) => write!(f, "newest that is verified as a whole ({level})"),
            Self::Ends => f.write_str("newest of all: it says which collections have ended"),
        }
    }
}
