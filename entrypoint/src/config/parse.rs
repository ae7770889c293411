//! Parses and formats each type of configuration value.
//!
//! Parsing accepts any unambiguous spelling, such as `OFF`, `6.0`, `15M` or an ARN for a bucket.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Component, Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use planner::backup::schedule::Interval;

use super::types::{
    AdoptStore, AsciiWord, Auto, BackupInterval, DnsName, DnsType, JobInterval, ListenPort,
    LogFormat, LogLevel, MinReplicationFactor, Password, QuorumRecoveryMode, RepairMode,
    RestoreMode, SafeName, Secret, StoreUrl, WriteOrdering,
};
use store::Prefix;

/// The maximum accepted duration. Longer ones are almost certainly mistakes, and could overflow an `Instant`.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

/// The type of a variable's value. `parse` and `show` are inverses of each other.
pub(super) trait VariableType: Sized {
    /// A short name of the type, for the documentation.
    const KIND: &'static str;
    /// Describes valid values. Error messages print it after "expected".
    const FORM: &'static str;
    /// Whether values are never printed.
    const SECRET: bool = false;
    /// Whether surrounding quotes may be part of the value. Some env-file tools strip them and others do not.
    const QUOTES_COUNT: bool = false;

    /// Parses the value. The error must not repeat the text, which may be a secret.
    fn parse(text: &str) -> Result<Self>;

    /// The text that `parse` would read back; `None` for a value that is not set.
    fn show(&self) -> Option<String>;
}

/// Strips one pair of surrounding quotes, if present.
pub(super) fn unquoted(text: &str) -> &str {
    let between = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    between('"').or_else(|| between('\'')).unwrap_or(text)
}

/// Parses the value as written and, if that fails, retries without surrounding quotes and whitespace.
pub(super) fn parse_leniently<T: VariableType>(text: &str) -> Result<T> {
    let written = match T::QUOTES_COUNT {
        true => text,
        false => unquoted(text),
    };
    T::parse(written).or_else(|problem| match unquoted(text.trim()).trim() {
        "" => Err(problem),
        meant if meant == written => Err(problem),
        meant => T::parse(meant).map_err(|_| problem),
    })
}

/// Whether the text is a spelling of `false`. `0` is excluded, because variables that accept `off` also accept numbers.
fn is_off(text: &str) -> bool {
    text != "0" && matches!(bool::parse(text), Ok(false))
}

impl<T: VariableType> VariableType for Option<T> {
    const KIND: &'static str = T::KIND;
    const FORM: &'static str = T::FORM;
    const SECRET: bool = T::SECRET;
    const QUOTES_COUNT: bool = T::QUOTES_COUNT;

    fn parse(text: &str) -> Result<Self> {
        T::parse(text).map(Some)
    }

    fn show(&self) -> Option<String> {
        self.as_ref().and_then(T::show)
    }
}

impl VariableType for u32 {
    const KIND: &'static str = "number";
    const FORM: &'static str = "a positive whole number";

    fn parse(text: &str) -> Result<Self> {
        match digits(text)?.parse() {
            Ok(0) => Err(anyhow!("must be at least 1")),
            Ok(number) => Ok(number),
            Err(_) => Err(anyhow!("too large")),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for usize {
    const KIND: &'static str = "number";
    const FORM: &'static str = "a whole number";

    fn parse(text: &str) -> Result<Self> {
        digits(text)?.parse().map_err(|_| anyhow!("too large"))
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for MinReplicationFactor {
    const KIND: &'static str = "number or `off`";
    const FORM: &'static str = "a positive whole number, or off";

    fn parse(text: &str) -> Result<Self> {
        match text {
            off if is_off(off) => Ok(Self::Off),
            number => u32::parse(number).map(Self::Enforced),
        }
    }

    fn show(&self) -> Option<String> {
        match self {
            Self::Off => Some("off".to_owned()),
            Self::Enforced(factor) => factor.show(),
        }
    }
}

impl VariableType for BackupInterval {
    const KIND: &'static str = "duration or `off`";
    const FORM: &'static str =
        "a duration with its unit that divides 24h evenly, such as 15m or 1h, or off";

    fn parse(text: &str) -> Result<Self> {
        if is_off(text) {
            return Ok(Self::Off);
        }
        let interval = Interval::new(Duration::parse(text)?);
        interval.map(Self::Every).map_err(|why| anyhow!("{why:#}"))
    }

    fn show(&self) -> Option<String> {
        match self {
            Self::Off => Some("off".to_owned()),
            Self::Every(interval) => interval.length().show(),
        }
    }
}

impl VariableType for JobInterval {
    const KIND: &'static str = "duration or `off`";
    const FORM: &'static str = "a duration of at least 1s, such as 1m, or off";

    fn parse(text: &str) -> Result<Self> {
        match text {
            off if is_off(off) => Ok(Self::Off),
            text => match Duration::parse(text)? {
                pause if pause < Duration::from_secs(1) => Err(anyhow!("shorter than 1s")),
                pause => Ok(Self::Every(pause)),
            },
        }
    }

    fn show(&self) -> Option<String> {
        match self {
            Self::Off => Some("off".to_owned()),
            Self::Every(pause) => pause.show(),
        }
    }
}

impl VariableType for u16 {
    const KIND: &'static str = "port";
    const FORM: &'static str = "a port from 1 to 65535";

    fn parse(text: &str) -> Result<Self> {
        match digits(text)?.parse() {
            Ok(0) | Err(_) => Err(anyhow!("not a port")),
            Ok(port) => Ok(port),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for ListenPort {
    const KIND: &'static str = u16::KIND;
    const FORM: &'static str = "a port from 0 to 65535";

    fn parse(text: &str) -> Result<Self> {
        let port = digits(text)?.parse().map_err(|_| anyhow!("not a port"))?;
        Ok(Self(port))
    }

    fn show(&self) -> Option<String> {
        self.0.show()
    }
}

/// Returns the digits of a whole number. Rejects the leading `+` that the standard parser accepts, and accepts `6.0`,
/// which template engines without an integer type produce.
fn digits(text: &str) -> Result<&str> {
    let text = match text.split_once('.') {
        Some((whole, zeros)) if !zeros.is_empty() && zeros.bytes().all(|b| b == b'0') => whole,
        _ => text,
    };
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        Ok(text)
    } else {
        Err(anyhow!("not a whole number"))
    }
}

impl VariableType for bool {
    const KIND: &'static str = "boolean";
    const FORM: &'static str = "true or false";

    /// Accepts the same case-insensitive spellings as Qdrant (crate `config` 0.15, value.rs:238-240).
    fn parse(text: &str) -> Result<Self> {
        match text.to_ascii_lowercase().as_str() {
            "1" | "true" | "on" | "yes" => Ok(true),
            "0" | "false" | "off" | "no" => Ok(false),
            _ => Err(anyhow!("neither true nor false")),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// Ignores case, because humantime reads `M` as months.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, humantime::DurationError> {
    humantime::parse_duration(&text.to_ascii_lowercase())
}

impl VariableType for Duration {
    const KIND: &'static str = "duration";
    const FORM: &'static str = "a duration with its unit, such as 250ms, 5s or 4m, at most 24h";

    fn parse(text: &str) -> Result<Self> {
        // humantime rejects a number without a unit, except 0, which is the same in every unit.
        match parse_duration(text) {
            Ok(duration) if duration > LONGEST => Err(anyhow!("longer than 24h")),
            Ok(duration) => Ok(duration),
            Err(_) if digits(text).is_ok() => Err(anyhow!("the unit is missing")),
            Err(_) => Err(anyhow!("not a duration")),
        }
    }

    fn show(&self) -> Option<String> {
        Some(humantime::format_duration(*self).to_string())
    }
}

impl VariableType for IpAddr {
    const KIND: &'static str = "address";
    const FORM: &'static str = "an IP address without a port";

    fn parse(text: &str) -> Result<Self> {
        let between = |text: &str| {
            Some(
                text.strip_prefix('[')?
                    .strip_suffix(']')?
                    .parse::<Ipv6Addr>(),
            )
        };
        match between(text) {
            Some(in_brackets) => in_brackets.map(Self::V6),
            // Qdrant exits if it is given a host name (1.19, tonic/mod.rs:121), so translate `localhost` here.
            None if text.eq_ignore_ascii_case("localhost") => Ok(Ipv4Addr::LOCALHOST.into()),
            None => text.parse(),
        }
        .map_err(|_| anyhow!("not an IP address"))
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for SocketAddr {
    const KIND: &'static str = "address and port";
    const FORM: &'static str = "an IP address with a port, such as 10.0.0.2:53 or [fd00::2]:53";

    fn parse(text: &str) -> Result<Self> {
        match text.parse::<Self>() {
            Ok(address) if address.port() != 0 => Ok(address),
            _ => Err(anyhow!("not an IP address with a port")),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for PathBuf {
    const KIND: &'static str = "path";
    const FORM: &'static str = "a path";

    fn parse(text: &str) -> Result<Self> {
        Ok(Self::from(printable(text)?))
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string_lossy().into_owned())
    }
}

/// Rejects control characters: paths are logged unescaped, and a line break in a value is a mistake.
fn printable(text: &str) -> Result<&str> {
    if text.chars().any(char::is_control) {
        bail!("contains a control character (a trailing newline?)");
    }
    Ok(text)
}

impl VariableType for StoreUrl {
    const KIND: &'static str = "path or URL";
    const FORM: &'static str =
        "a directory as file:///absolute/path, or a bucket as s3://name/prefix";

    fn parse(text: &str) -> Result<Self> {
        if let Some(rest) = after("s3://", text).or_else(|| bucket_of_arn(text)) {
            return bucket(rest);
        }
        let path = match printable(text)? {
            path if path.starts_with('/') => path,
            url => after("file://", url).context("neither a file:// nor an s3:// URL")?,
        };
        if path.contains(['%', '?', '#']) {
            bail!("contains %, ? or #, which have a special meaning in a URL");
        }
        let path = Path::new(path);
        if !path.is_absolute() {
            bail!("the path is not absolute (file: needs three slashes)");
        }
        if path.components().any(|part| part == Component::ParentDir) {
            bail!("the path contains '..'");
        }
        // The store needs a dedicated directory, which the file system root never is.
        if path.parent().is_none() {
            bail!("the path is the root directory");
        }
        Ok(Self::Directory(path.components().collect()))
    }

    fn show(&self) -> Option<String> {
        Some(match self {
            Self::Directory(path) => format!("file://{}", path.display()),
            Self::Bucket { name, prefix } if *prefix == Prefix::root() => format!("s3://{name}"),
            Self::Bucket { name, prefix } => format!("s3://{name}/{}", prefix.as_str()),
        })
    }
}

impl std::str::FromStr for StoreUrl {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

/// Strips a URL scheme prefix, ignoring case.
fn after<'a>(beginning: &str, text: &'a str) -> Option<&'a str> {
    let (scheme, rest) = text.split_at_checked(beginning.len())?;
    scheme.eq_ignore_ascii_case(beginning).then_some(rest)
}

/// Returns `bucket/prefix` from `arn:PARTITION:s3:::bucket/prefix`.
fn bucket_of_arn(text: &str) -> Option<&str> {
    let rest = text.strip_prefix("arn:")?;
    let (_partition, rest) = rest.split_once(':')?;
    rest.strip_prefix("s3:::")
}

/// Parses the part of the URL after `s3://`.
fn bucket(rest: &str) -> Result<StoreUrl> {
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    // Follows "General purpose bucket naming rules" in the S3 User Guide.
    let letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let inner = |byte: u8| letter(byte) || byte == b'-' || byte == b'.';
    let ends = [name.bytes().next(), name.bytes().last()];
    if !(3..=63).contains(&name.len())
        || !name.bytes().all(inner)
        || !ends.into_iter().flatten().all(letter)
    {
        bail!("invalid bucket name (must be 3 to 63 characters from a-z 0-9 - .)");
    }
    let prefix = match prefix.strip_suffix('/').unwrap_or(prefix) {
        "" => Prefix::root(),
        prefix => {
            Prefix::new(prefix).map_err(|error| anyhow!("the prefix {}", error.violated_rule))?
        }
    };
    let name = name.to_owned();
    Ok(StoreUrl::Bucket { name, prefix })
}

impl VariableType for url::Url {
    const KIND: &'static str = "`http://` URL";
    const FORM: &'static str = "the http:// URL that ECS provides";

    fn parse(text: &str) -> Result<Self> {
        match Self::parse(text) {
            Ok(url) if url.scheme() == "http" && url.host().is_some() => Ok(url),
            _ => Err(anyhow!("not an http:// URL")),
        }
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for Secret {
    const KIND: &'static str = "secret";
    const FORM: &'static str = "printable ASCII characters";
    const SECRET: bool = true;
    const QUOTES_COUNT: bool = true;

    /// The entrypoint and Qdrant's peers send keys in an HTTP header, so a key must be a valid header value. The
    /// usual mistake is a trailing newline.
    fn parse(text: &str) -> Result<Self> {
        if text.bytes().all(|b| b.is_ascii_graphic() || b == b' ') && text.trim() == text {
            Ok(Self::new(text))
        } else {
            Err(anyhow!(
                "contains a character that is not valid in an HTTP header (a trailing newline, or a \
                 leading or trailing space?)"
            ))
        }
    }

    fn show(&self) -> Option<String> {
        Some("(hidden)".to_owned())
    }
}

impl VariableType for Password {
    const KIND: &'static str = Secret::KIND;
    const FORM: &'static str = "one line of text";
    const SECRET: bool = true;
    const QUOTES_COUNT: bool = true;

    fn parse(text: &str) -> Result<Self> {
        if printable(text)?.trim() != text {
            bail!("begins or ends with a space");
        }
        Ok(Self::new(text))
    }

    fn show(&self) -> Option<String> {
        self.secret().show()
    }
}

impl VariableType for SafeName {
    const KIND: &'static str = "name";
    const FORM: &'static str = SafeName::EXPECTED_FORMAT;

    fn parse(text: &str) -> Result<Self> {
        Self::new(text).context("not a valid name")
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl VariableType for AsciiWord {
    const KIND: &'static str = "string";
    const FORM: &'static str = "1 to 1024 printable ASCII characters without spaces";
    // Keep the quotes: the store records the stack ID verbatim, so the same ID without quotes would look like a
    // different stack.
    const QUOTES_COUNT: bool = true;

    fn parse(text: &str) -> Result<Self> {
        Self::new(text).context("too long, or contains a space or a non-ASCII character")
    }

    fn show(&self) -> Option<String> {
        Some(self.as_str().to_owned())
    }
}

impl VariableType for DnsName {
    const KIND: &'static str = "DNS name";
    const FORM: &'static str = "a DNS name such as qdrant.search.internal";

    fn parse(text: &str) -> Result<Self> {
        Self::new(text)
    }

    fn show(&self) -> Option<String> {
        Some(self.as_str().to_owned())
    }
}

/// Implements [`VariableType`] for an enum of case-insensitive keywords, each with optional synonyms.
macro_rules! words {
    ($type:ty, $kind:literal, $form:literal, $($word:literal $(| $other:literal)* => $value:path),+) => {
        impl VariableType for $type {
            const KIND: &'static str = $kind;
            const FORM: &'static str = $form;

            fn parse(text: &str) -> Result<Self> {
                match text.to_ascii_lowercase().replace('_', "-").as_str() {
                    $($word $(| $other)* => Ok($value),)+
                    _ => Err(anyhow!("unknown value")),
                }
            }

            fn show(&self) -> Option<String> {
                Some(match self { $($value => $word,)+ }.to_owned())
            }
        }
    };
}

words!(DnsType, "`a`, `srv`", "a or srv", "a" => DnsType::A, "srv" => DnsType::Srv);
words!(AdoptStore, "`fresh`", "fresh, or remove the variable", "fresh" => AdoptStore::StartNewCluster);
words!(QuorumRecoveryMode, "`auto`, `wait`", "auto or wait", "auto" => QuorumRecoveryMode::Auto, "wait" => QuorumRecoveryMode::WaitForOperator);
words!(RestoreMode, "`auto`, `wait`", "auto or wait", "auto" => RestoreMode::Auto, "wait" => RestoreMode::WaitForOperator);
words!(RepairMode, "`act`, `dry-run`", "act or dry-run", "act" => RepairMode::Execute, "dry-run" => RepairMode::DryRun);
words!(Auto, "`auto`, `off`", "auto or off", "auto" | "on" | "true" | "yes" | "1" => Auto::Auto,
    "off" | "false" | "no" | "0" => Auto::Off);
words!(WriteOrdering, "`medium`, `weak`", "medium or weak", "medium" => WriteOrdering::Medium, "weak" => WriteOrdering::Weak);
words!(LogFormat, "`json`, `text`", "json or text", "json" => LogFormat::Json, "text" => LogFormat::Text);
words!(LogLevel, "`error`, `warn`, `info`, `debug`, `trace`", "error, warn, info, debug or trace",
    "error" => LogLevel::Error, "warn" | "warning" => LogLevel::Warn, "info" => LogLevel::Info,
    "debug" => LogLevel::Debug, "trace" => LogLevel::Trace);

#[cfg(test)]
mod tests;
