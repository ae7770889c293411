//! The ids of backups and of their collections, and hashes.

use core::fmt;
use core::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::time::{Civil, Utc};

/// A backup's id: the UTC time for which it was planned, as `YYYYMMDDTHHMMSSZ`. Ids sort chronologically.
///
/// A scheduled backup is named after its scheduled time, however late it started. A manual backup never uses a
/// scheduled time, so the two cannot collide ([`crate::backup::schedule::Interval::by_hand`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId(Utc);

/// A parse error. Its message names the expected format.
#[derive(Clone, Debug, Display, PartialEq, Eq)]
#[display("`{}` is not {wanted}", text.escape_debug())]
pub struct Malformed {
    text: String,
    wanted: &'static str,
}

impl BackupId {
    /// The id of a backup planned for `time`.
    pub fn at(time: Utc) -> Self {
        Self(time)
    }

    /// The time that the id encodes.
    pub fn time(self) -> Utc {
        self.0
    }
}

/// The ISO 8601 basic format. It has no colons, which some file systems and shells do not accept.
fn basic(civil: Civil) -> String {
    let Civil {
        year,
        month,
        day,
        hour,
        minute,
        second,
    } = civil;
    format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z")
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&basic(self.0.civil()))
    }
}

impl FromStr for BackupId {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        Utc::read(text, basic)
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
pub struct CollectionIndex(pub u32);

/// The SHA-256 hash of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha256(pub [u8; 32]);

impl fmt::Display for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sha256({self})")
    }
}

impl FromStr for Sha256 {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let malformed = || Malformed::new(text, "a SHA-256 of 64 lower-case hexadecimal digits");
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Some(byte - b'0'),
            b'a'..=b'f' => Some(byte - b'a' + 10),
            _ => None,
        };
        let digits: Option<Vec<u8>> = text.bytes().map(digit).collect();
        let digits: [u8; 64] = digits
            .and_then(|digits| digits.try_into().ok())
            .ok_or_else(malformed)?;
        let mut hash = [0; 32];
        for (byte, pair) in hash.iter_mut().zip(digits.chunks_exact(2)) {
            *byte = pair.iter().fold(0, |byte, digit| byte << 4 | digit);
        }
        Ok(Self(hash))
    }
}

impl Malformed {
    fn new(text: &str, wanted: &'static str) -> Self {
        Self {
            text: text.to_owned(),
            wanted,
        }
    }
}

impl core::error::Error for Malformed {}

macro_rules! as_text {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?
                    .parse()
                    .map_err(de::Error::custom)
            }
        }
    };
}

as_text!(BackupId);
as_text!(Sha256);
