//! UTC timestamps with one-second resolution, and their conversion to calendar dates.
//!
//! Only the backup schedule, backup ids and retention use wall-clock time, and the caller always passes it in. The
//! planner avoids date crates because they can read the clock, which it must not be able to do. A test checks this
//! implementation against such a crate.

use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Seconds per day. Unix time has no leap seconds.
pub(crate) const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// A UTC timestamp between the years 1970 and 9999.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Utc(u64);

/// A calendar date and time of day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CalendarDateTime {
    /// The four-digit year.
    pub year: u64,
    /// The month, from 1 to 12.
    pub month: u64,
    /// The day of the month, from 1 to 31.
    pub day: u64,
    /// The hour, from 0 to 23.
    pub hour: u64,
    /// The minute, from 0 to 59.
    pub minute: u64,
    /// The second, from 0 to 59.
    pub second: u64,
}

impl Utc {
    /// The last timestamp with a four-digit year.
    pub const MAX: Self = Self(253_402_300_799);

    /// Converts from Unix time; `None` after [`Utc::MAX`].
    pub fn from_unix(seconds: u64) -> Option<Self> {
        (seconds <= Self::MAX.0).then_some(Self(seconds))
    }

    /// Converts from a calendar date; `None` if the date is invalid or out of range.
    pub fn from_calendar(civil: CalendarDateTime) -> Option<Self> {
        let exists = (1970..=9999).contains(&civil.year)
            && (1..=12).contains(&civil.month)
            && (1..=days_of_month(civil.year, civil.month)).contains(&civil.day)
            && civil.hour < 24
            && civil.minute < 60
            && civil.second < 60;
        if !exists {
            return None;
        }
        let months: u64 = (1..civil.month).map(|m| days_of_month(civil.year, m)).sum();
        let days = days_before(civil.year) - days_before(1970) + months + civil.day - 1;
        Self::from_unix(
            days * SECONDS_PER_DAY + civil.hour * 3600 + civil.minute * 60 + civil.second,
        )
    }

    /// Returns the Unix time in seconds.
    pub fn unix_seconds(self) -> u64 {
        self.0
    }

    /// The date and time of day.
    pub fn to_calendar(self) -> CalendarDateTime {
        let days = self.0 / SECONDS_PER_DAY + days_before(1970);
        // 400 years have 146,097 days. The estimate can be off by one near New Year, which the loops correct.
        let mut year = days * 400 / 146_097 + 1;
        while days_before(year) > days {
            year -= 1;
        }
        while days_before(year + 1) <= days {
            year += 1;
        }
        let mut day = days - days_before(year);
        let mut month = 1;
        while day >= days_of_month(year, month) {
            day -= days_of_month(year, month);
            month += 1;
        }
        CalendarDateTime {
            year,
            month,
            day: day + 1,
            hour: self.0 % SECONDS_PER_DAY / 3600,
            minute: self.0 % 3600 / 60,
            second: self.0 % 60,
        }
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

    /// Parses exactly the format that `write` produces, by extracting the digits and checking that they round-trip.
    pub(crate) fn read(text: &str, write: impl Fn(CalendarDateTime) -> String) -> Option<Self> {
        let digits: Option<Vec<u64>> = text
            .bytes()
            .filter(u8::is_ascii_digit)
            .map(|digit| Some(u64::from(digit.checked_sub(b'0')?)))
            .collect();
        let digits: [u64; 14] = digits?.try_into().ok()?;
        let [a, b, c, d, month @ .., s1, s0] = digits;
        let [m1, m0, d1, d0, h1, h0, i1, i0] = month;
        let civil = CalendarDateTime {
            year: a * 1000 + b * 100 + c * 10 + d,
            month: m1 * 10 + m0,
            day: d1 * 10 + d0,
            hour: h1 * 10 + h0,
            minute: i1 * 10 + i0,
            second: s1 * 10 + s0,
        };
        let moment = Self::from_calendar(civil)?;
        (write(civil) == text).then_some(moment)
    }
}

/// The total number of days in all years before this one, starting from year 1.
fn days_before(year: u64) -> u64 {
    let past = year.saturating_sub(1);
    past * 365 + past / 4 - past / 100 + past / 400
}

fn days_of_month(year: u64, month: u64) -> u64 {
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if days_before(year + 1) - days_before(year) == 366 => 29,
        2 => 28,
        _ => 31,
    }
}

/// Formats as RFC 3339, which both operators and `jq` can read.
fn extended(civil: CalendarDateTime) -> String {
    let CalendarDateTime {
        year,
        month,
        day,
        hour,
        minute,
        second,
    } = civil;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&extended(self.to_calendar()))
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
        Self::read(&text, extended).ok_or_else(|| {
            de::Error::custom(format_args!(
                "`{text}` is not a timestamp like 2026-02-28T09:15:00Z"
            ))
        })
    }
}
