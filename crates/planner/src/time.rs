//! UTC timestamps with one-second resolution, and their conversion to calendar dates.
//!
//! Only the backup schedule, backup ids and retention use wall-clock time, and the caller always passes it in. The
//! crate's `clippy.toml` forbids reading the clock.

use core::fmt;
use core::time::Duration;

use jiff::civil::DateTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Seconds per day. Unix time has no leap seconds.
pub(crate) const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// RFC 3339, which both operators and `jq` can read.
const EXTENDED: &str = "%Y-%m-%dT%H:%M:%SZ";

/// A UTC timestamp between the years 1970 and 9999.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Utc(u64);

impl Utc {
    /// The last timestamp with a four-digit year.
    pub const MAX: Self = Self(253_402_300_799);

    /// Converts from Unix time; `None` after [`Utc::MAX`].
    pub fn from_unix(seconds: u64) -> Option<Self> {
        (seconds <= Self::MAX.0).then_some(Self(seconds))
    }

    /// Returns the Unix time in seconds.
    pub fn unix_seconds(self) -> u64 {
        self.0
    }

    /// The date and time of day.
    pub(crate) fn to_calendar(self) -> DateTime {
        EPOCH.saturating_add(Duration::from_secs(self.0))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is in the future.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_secs(self.0.saturating_sub(earlier.0))
    }

    /// Adds the whole seconds of `time`, saturating at [`Utc::MAX`].
    pub fn plus(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time.as_secs()).min(Self::MAX.0))
    }

    /// Subtracts the whole seconds of `time`, saturating at the start of 1970.
    pub fn minus(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time.as_secs()))
    }

    /// Parses `text`, which must be exactly what the `strftime` pattern `format` prints.
    pub(crate) fn read(text: &str, format: &str) -> Option<Self> {
        let civil = DateTime::strptime(format, text).ok()?;
        let seconds = u64::try_from(civil.duration_since(EPOCH).as_secs()).ok()?;
        Self::from_unix(seconds).filter(|_| civil.strftime(format).to_string() == text)
    }
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.to_calendar().strftime(EXTENDED))
    }
}

impl Serialize for Utc {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Utc {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        Self::read(&text, EXTENDED).ok_or_else(|| {
            de::Error::custom(format_args!(
                "`{text}` is not a timestamp like 2026-02-28T09:15:00Z"
            ))
        })
    }
}
