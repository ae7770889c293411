//! The configuration: what the environment says, typed and checked before anything else happens.
//!
//! Owns reading, checking, printing and documenting. Opens Qdrant's own configuration and a password file, no socket,
//! and never looks at the process environment except through [`ProcessEnv`]. Every variable is declared once, in `vars`;
//! rules between variables stand in `rules`. All mistakes are reported at once, one line each.

mod backups;
mod check;
mod declaration;
mod docs;
mod env;
mod error;
mod files;
mod known;
mod nearest;
mod old_names;
mod parse;
pub(crate) mod partition;
mod qdrant;
mod reader;
mod rules;
pub(crate) mod store_key;
mod summary;
mod types;
mod vars;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

pub(crate) use self::check::check_as_json;
pub use self::check::render_check;
pub use self::docs::render_markdown;
pub use self::env::{Env, ProcessEnv};
pub use self::error::{ConfigError, Printable};
pub use self::old_names::OLD_NAMES;
pub(crate) use self::reader::as_qdrant_reads;
pub use self::types::{
    AdoptStore, Auto, BackupFormat, BackupInterval, Copies, DnsName, DnsType, LogFormat, LogLevel,
    Name, Period, QuorumRecoveryMode, RepairMode, RestoreMode, Secret, StoreUrl, Word,
};
pub use self::vars::{Aws, Certificates, Config, QdrantSettings};

/// One variable with the value that is in effect.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Effective {
    /// Name of the variable.
    pub name: &'static str,
    /// The value in its normal form; `(hidden)` for a secret, `None` when there is none (yet).
    pub value: Option<String>,
    /// Where it comes from.
    pub source: Source,
    /// The file of Qdrant's that says it, where it is one.
    pub file: Option<String>,
}

/// Where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The environment.
    Set,
    /// One of Qdrant's configuration files.
    File,
    /// The default, or what follows from other values.
    Default,
}

impl Config {
    /// Whether backups go into a restic repository.
    #[must_use]
    pub fn uses_repository(&self) -> bool {
        self.backup_format == BackupFormat::Restic
    }

    /// Reads and checks the configuration. Gives every mistake there is, never only the first.
    pub fn from_env(env: &impl Env) -> Result<Self, Vec<ConfigError>> {
        let mut reader = reader::Reader::new(env, &vars::ALL);
        let mut config = Self::read(&mut reader);
        let cluster_size = config.cluster_size;
        reader.derive(&vars::READY_PEERS, &mut config.ready_peers, cluster_size);
        let linger = Duration::from_secs(if cluster_size == 1 { 0 } else { 5 });
        reader.derive(&vars::STOP_LINGER, &mut config.stop_linger, linger);
        let quotes = config.qdrant.settle_keys();
        reader.correct_the_rest();
        backups::settle(&mut config, &mut reader, &env.mounts());
        let copies = config
            .qdrant
            .new_copies
            .map_or(Copies::DEFAULT, Copies::Wanted);
        reader.derive(&vars::COPIES, &mut config.copies, copies);
        let basis = qdrant::Basis {
            has_api_key: config.qdrant.api_key.is_some(),
            cluster_size,
            copies: config.copies.wanted().unwrap_or(Copies::USUAL),
            factor: config.qdrant.new_copies,
        };
        config.qdrant.overrides = {
            let storage = &config.qdrant.storage_path;
            let ours = qdrant::overrides(&basis, storage, |name| reader.holds(name));
            ours.into_iter()
                .chain(std::mem::take(&mut reader.corrected))
                .collect()
        };

        config.effective = std::mem::take(&mut reader.effective);
        let findings = rules::check(&config, &reader.broken);
        config.warnings = findings.warnings;
        config.warnings.append(&mut reader.warnings);
        config.warnings.extend(quotes);
        for key in [
            &vars::QDRANT_API_KEY,
            &vars::QDRANT_ALT_API_KEY,
            &vars::QDRANT_READ_ONLY_KEY,
        ] {
            if reader.is_empty(key.name) {
                config.warnings.push(format!(
                    "{} is set but empty, which means no key; remove it, or give the key",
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

    /// The same for a task at this address. Where there is only IPv6 nobody reaches who listens on IPv4, so both programs
    /// listen on `::`, which takes either, unless a variable says otherwise.
    #[must_use]
    pub fn at(mut self, address: IpAddr) -> Self {
        let everywhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let open = |name: &str, now: IpAddr| {
            let mut all = self.effective.iter();
            let set = all.any(|one| one.name == name && one.source == Source::Set);
            address.is_ipv6() && now == everywhere && !set
        };
        let (bind, host) = (
            open(vars::BIND.name, self.bind),
            open(vars::QDRANT_HOST.name, self.qdrant.host),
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

    /// The variables to set for Qdrant beside those it inherits: only ones that the user has not set.
    pub fn qdrant_env_overrides(&self) -> &[(&'static str, String)] {
        &self.qdrant.overrides
    }
}
