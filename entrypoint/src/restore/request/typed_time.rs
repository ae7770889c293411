//! Reads a time as people type or paste it. A text with more than one meaning is refused.

use jiff::Timestamp;
use jiff::civil::DateTime;
use planner::time::Utc;

use crate::config::parse_duration;

const EXAMPLES: &str = "such as 2027-01-05T14:02:59Z, the output of `date -u`, or \"10m ago\"";

/// Abbreviations with one meaning in the tz database, which CST, CDT, PST and IST are not.
const ZONES: [(&[&str], &str); 11] = [
    (&["Z", "UTC", "GMT", "WET"], "+00"),
    (&["CET", "WEST", "BST"], "+01"),
    (&["CEST", "EET"], "+02"),
    (&["EEST"], "+03"),
    (&["JST", "KST"], "+09"),
    (&["AEST"], "+10"),
    (&["AEDT"], "+11"),
    (&["EDT"], "-04"),
    (&["EST"], "-05"),
    (&["MDT"], "-06"),
    (&["MST", "PDT"], "-07"),
];

/// What `date` prints in English locales, HTTP headers, access logs and the AWS console, without commas and zone.
const FORMATS: [&str; 7] = [
    "%a %b %d %H:%M:%S %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %H:%M:%S %Y",
    "%a %d %b %Y %H:%M:%S",
    "%a %d %b %Y %I:%M:%S %p",
    "%d/%b/%Y:%H:%M:%S",
    "%B %d %Y %H:%M:%S",
];

/// Fractions of a second are dropped, so the result is never later.
pub(crate) fn parse_time(text: &str, now: Timestamp) -> Result<Utc, String> {
    let text = text.trim();
    let time = (relative(&text.to_ascii_lowercase(), now))
        .or_else(|| since_epoch(text))
        .or_else(|| text.parse().ok())
        .or_else(|| with_zone_words(text));
    match time {
        Some(time) if time > now => Err(format!("{time} is in the future; it is {now:.0} now")),
        Some(time) => (u64::try_from(time.as_second()).ok())
            .and_then(Utc::from_unix)
            .ok_or_else(|| format!("{time} is before 1970")),
        None if local_time(text).is_some() => Err(format!(
            "the time has no zone, and yours may differ from the cluster's: add Z for UTC or an offset, {EXAMPLES}"
        )),
        None => Err(format!(
            "expected a date with a time and an unambiguous zone, {EXAMPLES}"
        )),
    }
}

fn relative(text: &str, now: Timestamp) -> Option<Timestamp> {
    if text == "now" {
        return Some(now);
    }
    let span = parse_duration(text.strip_suffix("ago")?.trim()).ok()?;
    now.checked_sub(span).ok()
}

/// The number of digits tells seconds from milliseconds, and both from a date such as 20270105.
fn since_epoch(text: &str) -> Option<Timestamp> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = whole
        .bytes()
        .chain(fraction.bytes())
        .all(|it| it.is_ascii_digit());
    match whole.len() {
        10 if is_number => Timestamp::from_second(whole.parse().ok()?).ok(),
        13 if is_number => Timestamp::from_millisecond(whole.parse().ok()?).ok(),
        _ => None,
    }
}

/// Reads a time whose zone is a word of its own. If there are several, as in `+0000 UTC`, they must agree.
fn with_zone_words(text: &str) -> Option<Timestamp> {
    let text = text
        .to_ascii_uppercase()
        // The console's `(UTC+01:00)`. A bare `UTC+1` means the opposite in POSIX.
        .replace("(UTC+", " +")
        .replace("(UTC-", " -")
        .replace(['(', ')'], " ")
        .replace("UTC", " UTC");
    let words = text.split_whitespace().map(|it| it.trim_end_matches(','));
    let (zones, rest): (Vec<_>, Vec<_>) = words.partition(|it| offset(it).is_some());
    let rest = rest.join(" ");
    let local = local_time(&rest).filter(|_| rest.len() > "YYYY-MM-DD".len())?;
    let in_zone = |zone: &str| {
        format!("{local}{}", offset(zone)?)
            .parse::<Timestamp>()
            .ok()
    };
    let time = in_zone(zones.first()?)?;
    let has_other_offset = rest.parse::<Timestamp>().is_ok_and(|it| it != time);
    (!has_other_offset && zones.iter().all(|it| in_zone(it) == Some(time))).then_some(time)
}

fn offset(word: &str) -> Option<&str> {
    let named = ZONES.iter().find(|(names, _)| names.contains(&word));
    (named.map(|(_, offset)| *offset)).or(word.starts_with(['+', '-']).then_some(word))
}

fn local_time(text: &str) -> Option<DateTime> {
    let in_format = |format: &str| DateTime::strptime(format, text).ok();
    text.parse()
        .ok()
        .or_else(|| FORMATS.into_iter().find_map(in_format))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2027-01-05T14:12:59.5Z".parse().unwrap()
    }

    fn parse(text: &str) -> Result<String, String> {
        parse_time(text, now()).map(|time| time.to_string())
    }

    #[test]
    fn a_time_is_read_as_people_type_it() {
        for text in [
            "2027-01-05T14:02:59Z",
            "2027-01-05 14:02:59z",
            "2027-01-05 14:02:59 UTC",
            "2027-01-05T15:02:59+01:00",
            "2027-01-05 09:02:59 -0500",
            "2027-01-05T14:02:59.999Z",
            "20270105T140259Z",
            "2027-01-05 14:02:59UTC",
            "2027-01-05 14:02:59 utc",
            "2027-01-05 14:02:59 GMT",
            "2027-01-05 14:02:59 (UTC)",
            "2027-01-05 14:02:59.5 +0000 UTC",
            "Tue Jan  5 14:02:59 UTC 2027",
            "Tue Jan  5 15:02:59 CET 2027",
            "Tue Jan  5 02:02:59 PM UTC 2027",
            "Tue  5 Jan 14:02:59 GMT 2027",
            "Tue 05 Jan 2027 09:02:59 AM EST",
            "Tue, 05 Jan 2027 19:32:59 +0530",
            "05/Jan/2027:14:02:59 +0000",
            "January 05, 2027, 15:02:59 (UTC+01:00)",
            "January 5, 2027, 14:02:59 (UTC)",
            "1799157779",
            "@1799157779.9",
            "1799157779999",
            "10M AGO",
            "10m ago",
            " 9min 60s ago ",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2027-01-05T14:02:59Z"), "{text}");
        }
        assert_eq!(parse("Now").as_deref(), Ok("2027-01-05T14:12:59Z"));
    }

    #[test]
    fn a_time_that_is_not_certain_is_refused_with_the_reason() {
        for (text, reason) in [
            ("2027-01-05 14:02:59", "no zone"),
            ("2027-01-05", "no zone"),
            ("14:02:59", "expected a date"),
            ("20270105", "no zone"),
            ("2027-01-05 UTC", "expected a date"),
            ("Tue Jan  5 08:02:59 CST 2027", "unambiguous zone"),
            ("2027-01-05 14:02:59 UTC+1", "unambiguous zone"),
            ("2027-01-05 14:02:59 +0100 UTC", "unambiguous zone"),
            ("2027-01-05 14:02:59+01:00 UTC", "unambiguous zone"),
            ("ago", "expected a date"),
            ("99999y ago", "expected a date"),
            ("1969-01-01T00:00:00Z", "before 1970"),
            ("2027-01-05T14:13:00Z", "in the future"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
