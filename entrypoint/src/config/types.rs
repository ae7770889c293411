//! Validated types for configuration values. Their text forms are in `parse`.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use planner::backup::schedule::Interval;

use store::Prefix;

/// A credential. Never printed: `Debug` hides it and there is no `Display`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a credential.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the plain text. Use it only to send the credential, never to log it.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Compares the secret with `candidate` in constant time, so that timing does not reveal a matching prefix.
    pub fn matches(&self, candidate: &[u8]) -> bool {
        let own = self.0.as_bytes();
        let differing = own
            .iter()
            .zip(candidate)
            .fold(0_u8, |differing, (a, b)| differing | (a ^ b));
        own.len() == candidate.len() && std::hint::black_box(differing) == 0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

/// The password of a backup repository. Unlike a key, it is never sent in an HTTP header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Password(Secret);

impl Password {
    /// Wraps a password.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Secret::new(text))
    }

    /// Returns the plain text. Use it only to open a repository, never to log it.
    pub fn expose(&self) -> &str {
        self.0.expose()
    }

    pub(super) fn secret(&self) -> &Secret {
        &self.0
    }
}

/// A name that is safe as a file name and in a log line: 1 to 255 of `A-Z a-z 0-9 . _ -`, without a leading dot.
/// ECS service names and task IDs have this form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SafeName(String);

impl SafeName {
    /// Describes a valid name, for error messages.
    pub(crate) const EXPECTED_FORMAT: &'static str =
        "a name of 1 to 255 letters, digits, '.', '_' or '-' that does not begin with a dot";

    /// Returns `None` if `text` is not a valid name.
    pub fn new(text: &str) -> Option<Self> {
        let good = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        let length = (1..=255).contains(&text.len());
        (length && !text.starts_with('.') && text.bytes().all(good)).then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SafeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// 1 to 1024 printable ASCII characters without spaces, which is enough for an ARN.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AsciiWord(String);

impl AsciiWord {
    /// Returns `None` if `text` is empty, too long, or contains anything but printable ASCII without spaces.
    pub fn new(text: &str) -> Option<Self> {
        ((1..=1024).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic()))
            .then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A DNS name: labels of 1 to 63 letters, digits, `-` or `_`, at most 253 characters in total. A trailing dot is
/// allowed; an IP address is not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsName(String);

impl DnsName {
    /// Validates `text` as a DNS name.
    pub fn new(text: &str) -> Result<Self> {
        if text.parse::<std::net::IpAddr>().is_ok() {
            bail!("an IP address, not a DNS name");
        }
        let labels = text.strip_suffix('.').unwrap_or(text);
        let good = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
        if labels.len() > 253 {
            bail!("longer than the 253 characters that DNS allows");
        }
        for label in labels.split('.') {
            if label.is_empty() || label.len() > 63 || !label.bytes().all(good) {
                bail!("not a DNS name");
            }
        }
        Ok(Self(text.to_owned()))
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The location of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreUrl {
    /// A directory, usually on EFS. The path is absolute and contains no `..`.
    Directory(PathBuf),
    /// A prefix of an S3 bucket.
    Bucket {
        /// The bucket's name.
        name: String,
        /// The key prefix, which may be the bucket's root.
        prefix: Prefix,
    },
}

impl StoreUrl {
    /// The store's directory, or `None` for a bucket.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Directory(path) => Some(path),
            Self::Bucket { .. } => None,
        }
    }
}

/// The backup schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupInterval {
    /// No scheduled backups.
    Off,
    /// Backups are scheduled at this interval.
    Every(Interval),
}

/// A port to listen on, or 0 for any free one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenPort(pub u16);

/// The ordering of writes that name none (`patches/0014-ordered-writes`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrdering {
    /// All replicas apply writes in the same order.
    Medium,
    /// Upstream's default, with which concurrent writes can leave replicas different.
    Weak,
}

/// The interval of a periodic job, such as backup verification or the canary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobInterval {
    /// The job is not scheduled.
    Off,
    /// The job waits this long between runs.
    Every(std::time::Duration),
}

/// Which DNS records list the tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsType {
    /// A or AAAA records, combined with Qdrant's p2p port.
    A,
    /// SRV records: names with ports.
    Srv,
}

/// What to do with a store that another deployment stack of the same service has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdoptStore {
    /// Take over the store and start a new cluster.
    StartNewCluster,
}

/// Whether the controller executes its repair plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairMode {
    /// The controller plans and executes repairs.
    Execute,
    /// The controller only reports the repairs that it would make.
    DryRun,
}

/// What the surviving nodes do after quorum loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumRecoveryMode {
    /// The survivors form a new generation and keep their data.
    Auto,
    WaitForOperator,
}

/// What new tasks do after the total loss of a cluster that has backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreMode {
    /// The new tasks bootstrap a new generation and restore the latest backup.
    Auto,
    /// The new tasks raise an alarm and wait for an operator instead of bootstrapping.
    WaitForOperator,
}

/// The minimum replication factor that the controller enforces on all collections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinReplicationFactor {
    /// Collections keep the replication factor that they were created with.
    Off,
    /// The controller raises any lower replication factor to this value.
    Enforced(u32),
}

impl MinReplicationFactor {
    /// The default replication factor of new collections.
    pub(super) const NEW_COLLECTION_DEFAULT: u32 = 3;
    /// The minimum replication factor that applies if no variable sets one.
    pub(super) const DEFAULT: Self = Self::Enforced(Self::NEW_COLLECTION_DEFAULT);

    /// The minimum replication factor, or `None` if none is enforced.
    pub fn enforced(self) -> Option<u32> {
        match self {
            Self::Off => None,
            Self::Enforced(factor) => Some(factor),
        }
    }
}

/// A switch for a feature that depends on the environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Auto {
    /// Enabled if the environment supports it.
    Auto,
    Off,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Text,
}

/// The minimum severity that is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    /// Problems that need an operator.
    Error,
    /// Conditions that may become errors.
    Warn,
    /// State changes and actions.
    Info,
    /// The reasons behind decisions.
    Debug,
    /// The most verbose level.
    Trace,
}

impl From<LogLevel> for tracing::Level {
    fn from(level: LogLevel) -> Self {
        match level {
            LogLevel::Error => Self::ERROR,
            LogLevel::Warn => Self::WARN,
            LogLevel::Info => Self::INFO,
            LogLevel::Debug => Self::DEBUG,
            LogLevel::Trace => Self::TRACE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_in_debug_and_matches_only_exactly() {
        let secret = Secret::new("wordfish");
        assert_eq!(format!("{secret:?}"), "Secret(hidden)");
        assert!(secret.matches(b"wordfish"));
        for wrong in ["", "wordfis", "wordfishy", "wordfisH"] {
            assert!(!secret.matches(wrong.as_bytes()), "{wrong}");
        }
    }

    #[test]
    fn a_name_is_safe_as_a_file_name() {
        for good in [
            "a",
            "0123abcd",
            "qdrant-search_2.b",
            "_vectors",
            "-x",
            &"x".repeat(255),
        ] {
            assert!(SafeName::new(good).is_some(), "{good}");
        }
        for bad in [
            "",
            ".",
            "..",
            ".hidden",
            "a/b",
            "a b",
            "a\n",
            "é",
            &"x".repeat(256),
        ] {
            assert!(SafeName::new(bad).is_none(), "{bad:?}");
        }
    }

    #[test]
    fn dns_names() {
        for good in [
            "qdrant.internal",
            "qdrant.internal.",
            "_p2p._tcp.qdrant",
            "qdrant",
        ] {
            assert!(DnsName::new(good).is_ok(), "{good}");
        }
        let long = vec!["a".repeat(63); 4].join(".");
        for bad in [
            "",
            ".",
            "a..b",
            "10.0.0.1",
            "::1",
            "a b",
            "a/b",
            "a:6335",
            &"x".repeat(64),
            &long,
        ] {
            assert!(DnsName::new(bad).is_err(), "{bad:?}");
        }
    }
}
