//! The ids of backups and of their collections, and hashes.

use core::fmt;
use core::str::FromStr;

pub use checksum::{Malformed, Sha256};
use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::time::Utc;

/// A backup's id: the UTC time for which it was planned, as `YYYYMMDDTHHMMSSZ`. Ids sort chronologically.
///
/// A scheduled backup is named after its scheduled time, however late it started. A manual backup never uses a
/// scheduled time, so the two cannot collide ([`crate::backup::schedule::Interval::manual_backup_id`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId(Utc);

impl BackupId {
    /// The id of a backup planned for `time`.
    pub fn from_time(time: Utc) -> Self {
        Self(time)
    }

    /// The time that the id encodes.
    pub fn time(self) -> Utc {
        self.0
    }
}

/// The ISO 8601 basic format. It has no colons, which some file systems and shells do not accept.
const BASIC: &str = "%Y%m%dT%H%M%SZ";

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.to_calendar().strftime(BASIC))
    }
}

impl FromStr for BackupId {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        Utc::read(text, BASIC)
            .map(Self)
            .ok_or_else(|| Malformed::new(text, "the name of a backup, like 20260228T091500Z"))
    }
}

/// A collection's directory in a backup: `c000`, `c001`, … It is numbered because collection names may contain
/// characters that are invalid in paths.
#[derive(
    Clone, Copy, Debug, Display, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[display("c{_0:03}")]
#[serde(transparent)]
pub struct CollectionDirectoryIndex(pub u32);

impl Serialize for BackupId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BackupId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?
            .parse()
            .map_err(de::Error::custom)
    }
}
