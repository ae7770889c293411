//! Reads, validates, prints and documents the configuration. Validation runs before anything else at startup.
//!
//! This module reads Qdrant's configuration files and the password file, opens no sockets, and accesses the process
//! environment only through [`ProcessEnv`]. Variables are declared in `vars`; cross-variable checks are in `rules`.
//! All errors are reported together, one per line.

mod backups;
mod check;
mod declaration;
mod docs;
mod env;
mod error;
mod file_system;
mod files;
mod flags;
mod known;
mod names;
mod nearest;
mod parse;
pub(crate) mod partition;
pub(crate) mod patch_variables;
mod paths;
mod qdrant;
mod reader;
mod rules;
mod summary;
mod types;
mod vars;

use std::{
    ffi::OsString,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

pub(crate) use self::check::effective_config_json;
pub use self::check::render_effective_config;
pub use self::docs::render_markdown;
pub use self::env::{Env, ProcessEnv};
pub use self::error::{ConfigError, LogSafeText};
pub use self::flags::QdrantFlags;
pub use self::names::render_variable_names;
pub(crate) use self::parse::parse_duration;
pub(crate) use self::qdrant::TELEMETRY_DISABLED;
pub(crate) use self::reader::uppercase_if_qdrant_setting;
pub use self::types::{
    AdoptStore, AsciiWord, Auto, BackupInterval, DnsName, DnsType, JobInterval, ListenPort,
    LogFormat, LogLevel, MinReplicationFactor, Password, QuorumRecoveryMode, RepairMode,
    RestoreMode, SafeName, Secret, StoreUrl, WriteOrdering,
};
pub use self::vars::{Aws, Certificates, Config, QdrantSettings};

/// The default of the commands' `--url`. A node ignores it.
pub(crate) const URL_VARIABLE: &str = "ENTRYPOINT_URL";

/// Whether the environment has a setting that makes sense only if the entrypoint manages Qdrant.
pub(crate) fn asks_for_cluster(env_get: impl Fn(&str) -> Option<OsString>) -> bool {
    let value = |name: &str| env_get(name).filter(|value| !value.is_empty());
    let is_one = |size: OsString| {
        parse::parse_leniently::<u32>(&size.to_string_lossy()).is_ok_and(|size| size == 1)
    };
    value(vars::CLUSTER_SIZE.name).is_some_and(|size| !is_one(size))
        || value(vars::DNS_NAME.name).is_some()
        || value(vars::STORE.name).is_some()
}

/// Whether the user has turned Qdrant's telemetry on or off, with the variable or in a configuration file.
pub(crate) fn has_telemetry_setting(env: &impl Env) -> bool {
    reader::Reader::new(env, &vars::ALL).is_set(TELEMETRY_DISABLED)
}

/// A variable and its effective value.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct EffectiveVariable {
    pub name: &'static str,
    /// The normalized value: `(hidden)` for a secret, `None` if it is unset or only determined later.
    pub value: Option<String>,
    /// Whether the value was set explicitly or is a default.
    pub source: ValueSource,
    /// The Qdrant configuration file that sets the value, if any.
    #[serde(rename = "file")]
    pub qdrant_config_file: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueSource {
    #[serde(rename = "set")]
    Environment,
    #[serde(rename = "file")]
    QdrantConfigFile,
    /// A fixed default, or one derived from other values.
    Default,
}

impl Config {
    /// Every key and password.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &Secret> {
        let (qdrant, aws) = (&self.qdrant, &self.aws);
        let keys = [
            &qdrant.api_key,
            &qdrant.alt_api_key,
            &qdrant.read_only_api_key,
            &aws.credentials_token,
            &aws.secret_key,
            &aws.session_token,
        ];
        let passwords = [
            &self.backup_password,
            &self.backup_password_previous,
            &self.restore_password,
        ];
        let passwords = passwords.into_iter().flatten().map(Password::secret);
        keys.into_iter().flatten().chain(passwords)
    }

    /// Whether any connection may use TLS.
    fn uses_tls(&self) -> bool {
        self.qdrant.tls || self.qdrant.p2p_tls || self.mixed_tls
    }

    /// The entry of Qdrant's snapshots directory that is the store or contains it.
    pub(crate) fn store_among_snapshots(&self) -> Option<OsString> {
        let below = paths::below(self.store.directory()?, &self.qdrant.snapshots_path)?;
        below.iter().next().map(OsString::from)
    }

    /// How long the write log is kept; `None` if there is none.
    #[must_use]
    pub fn write_log_keep(&self) -> Option<std::time::Duration> {
        match (self.log_keep, self.backups) {
            (JobInterval::Every(keep), BackupInterval::Every(_)) => Some(keep),
            _ => None,
        }
    }

    /// The interval of scheduled backups; `None` if they are off.
    #[must_use]
    pub fn backup_interval(&self) -> Option<planner::backup::schedule::Interval> {
        match self.backups {
            BackupInterval::Every(interval) => Some(interval),
            BackupInterval::Off => None,
        }
    }

    /// Reads and validates the configuration. Returns all errors, not only the first.
    pub fn from_env(env: &impl Env) -> Result<Self, Vec<ConfigError>> {
        let mut reader = reader::Reader::new(env, &vars::ALL);
        let mut config = Self::read(&mut reader);
        config.qdrant.flags = env.qdrant_flags();
        let cluster_size = config.cluster_size;
        reader.apply_derived_default(&vars::READY_PEERS, &mut config.ready_peers, cluster_size);
        let linger = Duration::from_secs(if cluster_size == 1 { 0 } else { 5 });
        reader.apply_derived_default(&vars::STOP_LINGER, &mut config.stop_linger, linger);
        let quotes = config.qdrant.normalize_api_keys();
        reader.unquote_unparsed_settings();
        backups::derive_defaults(&mut config, &mut reader, &env.mounts());
        let copies = config.qdrant.replication_factor.map_or(
            MinReplicationFactor::DEFAULT,
            MinReplicationFactor::Enforced,
        );
        reader.apply_derived_default(&vars::COPIES, &mut config.min_replication_factor, copies);
        let basis = qdrant::DefaultInputs {
            has_api_key: config.qdrant.api_key.is_some(),
            cluster_size,
            min_replication_factor: config
                .min_replication_factor
                .enforced()
                .unwrap_or(MinReplicationFactor::NEW_COLLECTION_DEFAULT),
            user_replication_factor: config.qdrant.replication_factor,
        };
        config.qdrant.overrides = {
            let storage = &config.qdrant.storage_path;
            let ours = qdrant::applicable_defaults(&basis, storage, |name| reader.is_set(name));
            ours.into_iter()
                .chain(std::mem::take(&mut reader.normalized_for_qdrant))
                .collect()
        };

        config.effective = std::mem::take(&mut reader.effective_variables);
        let findings = rules::check(&config, &reader.invalid_variables);
        config.warnings = findings.warnings;
        config.warnings.append(&mut reader.warnings);
        config.warnings.extend(quotes);
        for key in [
            &vars::QDRANT_API_KEY,
            &vars::QDRANT_ALT_API_KEY,
            &vars::QDRANT_READ_ONLY_KEY,
        ] {
            if reader.is_set_to_empty(key.name) {
                config.warnings.push(format!(
                    "{} is set but empty, so it is ignored; set a key or remove the variable",
                    key.name
                ));
            }
        }
        let errors: Vec<_> = reader.errors.into_iter().chain(findings.errors).collect();
        if errors.is_empty() {
            Ok(config)
        } else {
            Err(errors)
        }
    }

    /// Adapts the listen addresses to the task's address. An IPv4 listener is unreachable on an IPv6-only network, so
    /// there the entrypoint and Qdrant default to `::`, which accepts both families.
    #[must_use]
    pub fn adapt_listeners_to(mut self, address: IpAddr) -> Self {
        let everywhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let needs_ipv6 = |name: &str, current: IpAddr| {
            let mut all = self.effective.iter();
            let set = all.any(|one| one.name == name && one.source == ValueSource::Environment);
            address.is_ipv6() && current == everywhere && !set
        };
        let (bind, host) = (
            needs_ipv6(vars::BIND.name, self.bind),
            needs_ipv6(vars::QDRANT_HOST.name, self.qdrant.host),
        );
        if bind {
            self.bind = Ipv6Addr::UNSPECIFIED.into();
        }
        if host {
            self.qdrant.host = Ipv6Addr::UNSPECIFIED.into();
            let overrides = &mut self.qdrant.overrides;
            overrides.push((vars::QDRANT_HOST.name, self.qdrant.host.to_string()));
        }
        self
    }

    /// Variables to add to the environment that Qdrant inherits: our defaults, and normalized user values.
    pub fn qdrant_env_overrides(&self) -> &[(&'static str, String)] {
        &self.qdrant.overrides
    }
}
