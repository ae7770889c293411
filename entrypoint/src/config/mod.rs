//! The configuration: what the environment says, typed and checked before anything else happens.
//!
//! Owns reading, checking, printing and documenting. Opens Qdrant's own configuration and a password file, no socket,
//! and never looks at the process environment except through [`ProcessEnv`]. Every variable is declared once, in `vars`;
//! rules between variables stand in `rules`. All mistakes are reported at once, one line each.

mod backups;
mod check;
mod docs;
mod env;
mod error;
mod files;
mod known;
mod nearest;
mod old_names;
mod parse;
mod qdrant;
mod reader;
mod rules;
mod summary;
mod types;
mod vars;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

pub use self::check::{check_as_json, render_check};
pub use self::docs::render_markdown;
pub use self::env::{Env, ProcessEnv};
pub use self::error::{ConfigError, Printable};
pub use self::old_names::OLD_NAMES;
pub use self::qdrant::{Certificates, QdrantSettings};
pub(crate) use self::reader::as_qdrant_reads;
pub use self::types::{
    AdoptStore, Auto, BackupFormat, BackupInterval, Copies, DnsName, DnsType, LogFormat, LogLevel,
    Name, Period, QuorumRecoveryMode, RepairMode, RestoreMode, Secret, StoreUrl, Word,
};

/// The whole configuration of one task. What each field means stands in `vars.rs` under
/// the variable of the same name with `ENTRYPOINT_` before it.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Wanted number of tasks, at least 1.
    pub cluster_size: u32,
    /// Peers needed before the first readiness, 1 to `cluster_size`.
    pub ready_peers: u32,
    /// Name of our service; `None`: the one in task metadata, else `qdrant`.
    pub service: Option<Name>,
    /// Id of the deployment stack.
    pub stack: Option<Word>,
    /// Permission to take over the store of another stack.
    pub adopt_store: Option<AdoptStore>,
    /// The name that lists the tasks; `Some` whenever `cluster_size` is above 1.
    pub dns_name: Option<DnsName>,
    /// Which records that name has.
    pub dns_type: DnsType,
    /// The DNS server to ask; `None`: the system's.
    pub dns_server: Option<SocketAddr>,
    /// Limit of one DNS question.
    pub dns_timeout: Duration,
    /// How long emptiness without our own address in DNS must last before founding.
    pub dns_settle: Duration,
    /// The store.
    pub store: StoreUrl,
    /// Limit of one call to the store.
    pub store_timeout: Duration,
    /// How often backups are made.
    pub backups: BackupInterval,
    /// Of how long every backup is kept.
    pub keep_all: Duration,
    /// Of how many hours the newest backup is kept.
    pub keep_hourly: u32,
    /// Of how many days.
    pub keep_daily: u32,
    /// Of how many months.
    pub keep_monthly: u32,
    /// How the shards of backups are kept.
    pub backup_format: BackupFormat,
    /// Encrypts the repository of backups.
    pub backup_password: Option<Secret>,
    /// How often backups are verified.
    pub verification: Period,
    /// The Qdrant program.
    pub qdrant_bin: PathBuf,
    /// Our own HTTP port.
    pub control_port: u16,
    /// The address that it listens on.
    pub bind: IpAddr,
    /// Other tasks may have TLS or not.
    pub mixed_tls: bool,
    /// Override of our own address.
    pub address: Option<IpAddr>,
    /// Override of our zone.
    pub zone: Option<Word>,
    /// Override of our task id.
    pub task_id: Option<Name>,
    /// Override of our family:revision.
    pub revision: Option<Word>,
    /// Pause between rounds while forming.
    pub round: Duration,
    /// Pause between rounds and heartbeats of a settled member.
    pub heartbeat: Duration,
    /// Silence after which a claim may be abandoned.
    pub claim_timeout: Duration,
    /// Silence of all members after which the cluster counts as lost.
    pub loss_timeout: Duration,
    /// Limit of one question to a Qdrant or another task.
    pub probe_timeout: Duration,
    /// Whether the controller acts.
    pub heal: RepairMode,
    /// What the survivors of a lost majority do.
    pub quorum_recovery: QuorumRecoveryMode,
    /// What a new cluster does with the backups of a lost one.
    pub restore: RestoreMode,
    /// How many copies every shard should have.
    pub copies: Copies,
    /// Silence after which a peer is dead, when a second witness says so.
    pub dead_timeout: Duration,
    /// How long a dead peer is kept for the sake of a last copy.
    pub lost_copy_timeout: Duration,
    /// How long a missing copy waits for the replacement task.
    pub replacement_wait: Duration,
    /// How long an emptied task waits for its end by ECS.
    pub release_timeout: Duration,
    /// Between two comparisons of all copies.
    pub divergence_interval: Duration,
    /// Between two canaries.
    pub canary: Period,
    /// Time from SIGTERM to the kill by ECS.
    pub stop_timeout: Duration,
    /// Qdrant is killed this long before that.
    pub stop_margin: Duration,
    /// How long to keep serving after SIGTERM.
    pub stop_linger: Duration,
    /// First pause before Qdrant is started again.
    pub restart_min: Duration,
    /// Longest such pause.
    pub restart_max: Duration,
    /// Form of our log lines.
    pub log: LogFormat,
    /// Least important lines logged.
    pub log_level: LogLevel,
    /// Between two lines of metrics for CloudWatch.
    pub cloudwatch: Period,
    /// Where they are in CloudWatch; `None`: the service's name.
    pub cloudwatch_namespace: Option<Name>,
    /// Whether to ask ECS for task protection.
    pub protection: Auto,
    /// For how many minutes at a time.
    pub protection_minutes: u32,
    /// Where the ECS agent serves task protection; `None` outside ECS.
    pub agent_uri: Option<url::Url>,
    /// Whether to ask the API of ECS.
    pub ecs_api: Auto,
    /// How often.
    pub ecs_poll: Duration,
    /// How it is reached.
    pub aws: Aws,
    /// Where ECS serves task metadata; `None` outside ECS.
    pub metadata_uri: Option<url::Url>,
    /// What we know of Qdrant's own configuration.
    pub qdrant: QdrantSettings,
    /// Doubtful but allowed: one line each, to be logged at the start.
    pub warnings: Vec<String>,
    /// Every variable with the value in effect, in the order of the documentation.
    pub effective: Vec<Effective>,
    /// Where Qdrant puts temporary files, when that was said.
    pub temp_path: Option<PathBuf>,
    // Only looked at by the rules: whatever passes them is of no interest to anybody else.
    cluster_enabled: bool,
    backup_password_file: Option<PathBuf>,
    snapshots_path: PathBuf,
    new_copies: Option<u32>,
}

/// How the API of AWS is reached, as the environment says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aws {
    /// The region.
    pub region: Option<Word>,
    /// Another endpoint of ECS.
    pub endpoint: Option<Word>,
    /// Another endpoint of S3.
    pub s3_endpoint: Option<Word>,
    /// Where the credentials of the task role are, below the address that ECS has for them.
    pub credentials_path: Option<Word>,
    /// The same as a whole URL.
    pub credentials_url: Option<url::Url>,
    /// What that URL wants to see.
    pub credentials_token: Option<Secret>,
    /// Id of the credentials in the environment.
    pub key_id: Option<Secret>,
    /// Their secret.
    pub secret_key: Option<Secret>,
    /// Their session.
    pub session_token: Option<Secret>,
}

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
        let mut reader = reader::Reader::new(env);
        let r = &mut reader;
        // The fields are read in the order of the documentation, which `effective` keeps.
        let cluster_size = r.read(&vars::CLUSTER_SIZE);
        let linger = if cluster_size == 1 {
            Duration::ZERO
        } else {
            Duration::from_secs(5)
        };
        let mut config = Self {
            cluster_size,
            ready_peers: r.read_or(&vars::READY_PEERS, cluster_size),
            service: r.read(&vars::SERVICE),
            stack: r.read(&vars::STACK),
            adopt_store: r.read(&vars::ADOPT_STORE),
            dns_name: r.read(&vars::DNS_NAME),
            dns_type: r.read(&vars::DNS_TYPE),
            dns_server: r.read(&vars::DNS_SERVER),
            dns_timeout: r.read(&vars::DNS_TIMEOUT),
            dns_settle: r.read(&vars::DNS_SETTLE),
            store: r.read(&vars::STORE),
            store_timeout: r.read(&vars::STORE_TIMEOUT),
            backups: r.read_or(&vars::BACKUP_INTERVAL, BackupInterval::Off),
            keep_all: r.read(&vars::KEEP_ALL),
            keep_hourly: r.read(&vars::KEEP_HOURLY),
            keep_daily: r.read(&vars::KEEP_DAILY),
            keep_monthly: r.read(&vars::KEEP_MONTHLY),
            backup_format: r.read(&vars::BACKUP_FORMAT),
            backup_password: r.read(&vars::BACKUP_PASSWORD),
            backup_password_file: r.read(&vars::BACKUP_PASSWORD_FILE),
            verification: r.read(&vars::BACKUP_VERIFY),
            qdrant_bin: r.read(&vars::QDRANT_BIN),
            control_port: r.read(&vars::CONTROL_PORT),
            bind: r.read(&vars::BIND),
            mixed_tls: r.read(&vars::MIXED_TLS),
            address: r.read(&vars::ADDRESS),
            zone: r.read(&vars::ZONE),
            task_id: r.read(&vars::TASK_ID),
            revision: r.read(&vars::REVISION),
            round: r.read(&vars::ROUND),
            heartbeat: r.read(&vars::HEARTBEAT),
            claim_timeout: r.read(&vars::CLAIM_TIMEOUT),
            loss_timeout: r.read(&vars::LOSS_TIMEOUT),
            probe_timeout: r.read(&vars::PROBE_TIMEOUT),
            heal: r.read(&vars::REPAIR),
            quorum_recovery: r.read(&vars::QUORUM_RECOVERY),
            restore: r.read(&vars::RESTORE),
            copies: r.read(&vars::COPIES).unwrap_or(Copies::DEFAULT),
            dead_timeout: r.read(&vars::DEAD_TIMEOUT),
            lost_copy_timeout: r.read(&vars::LOST_COPY_TIMEOUT),
            replacement_wait: r.read(&vars::REPLACEMENT_WAIT),
            release_timeout: r.read(&vars::RELEASE_TIMEOUT),
            divergence_interval: r.read(&vars::DIVERGENCE_INTERVAL),
            canary: r.read(&vars::CANARY),
            stop_timeout: r.read(&vars::STOP_TIMEOUT),
            stop_margin: r.read(&vars::STOP_MARGIN),
            stop_linger: r.read_or(&vars::STOP_LINGER, linger),
            restart_min: r.read(&vars::RESTART_MIN),
            restart_max: r.read(&vars::RESTART_MAX),
            log: r.read(&vars::LOG),
            log_level: r.read(&vars::LOG_LEVEL),
            cloudwatch: r.read(&vars::CLOUDWATCH),
            cloudwatch_namespace: r.read(&vars::CLOUDWATCH_NAMESPACE),
            protection: r.read(&vars::PROTECTION),
            protection_minutes: r.read(&vars::PROTECTION_MINUTES),
            agent_uri: r.read(&vars::AGENT_URI),
            ecs_api: r.read(&vars::ECS_API),
            ecs_poll: r.read(&vars::ECS_POLL),
            aws: Aws {
                region: r.read(&vars::AWS_REGION),
                endpoint: r.read(&vars::AWS_ENDPOINT_URL_ECS),
                s3_endpoint: r.read(&vars::AWS_ENDPOINT_URL_S3),
                credentials_path: r.read(&vars::AWS_CREDENTIALS_PATH),
                credentials_url: r.read(&vars::AWS_CREDENTIALS_URL),
                credentials_token: r.read(&vars::AWS_CREDENTIALS_TOKEN),
                key_id: r.read(&vars::AWS_KEY_ID),
                secret_key: r.read(&vars::AWS_SECRET_KEY),
                session_token: r.read(&vars::AWS_SESSION_TOKEN),
            },
            metadata_uri: r.read(&vars::METADATA_URI),
            qdrant: QdrantSettings {
                api_key: r.read(&vars::QDRANT_API_KEY),
                alt_api_key: r.read(&vars::QDRANT_ALT_API_KEY),
                read_only_api_key: None,
                url_recovery: true,
                host: r.read(&vars::QDRANT_HOST),
                http_port: r.read(&vars::QDRANT_HTTP_PORT),
                grpc_port: r.read(&vars::QDRANT_GRPC_PORT),
                p2p_port: r.read(&vars::QDRANT_P2P_PORT),
                storage_path: r.read(&vars::QDRANT_STORAGE_PATH),
                tls: false,
                p2p_tls: false,
                certificates: Certificates::default(),
                overrides: Vec::new(),
            },
            snapshots_path: r.read(&vars::QDRANT_SNAPSHOTS_PATH),
            temp_path: r.read(&vars::QDRANT_TEMP_PATH),
            new_copies: r.read(&vars::QDRANT_REPLICATION_FACTOR),
            cluster_enabled: r.read(&vars::QDRANT_CLUSTER_ENABLED),
            warnings: Vec::new(),
            effective: Vec::new(),
        };
        config.qdrant.tls = r.read(&vars::QDRANT_ENABLE_TLS);
        config.qdrant.p2p_tls = r.read(&vars::QDRANT_P2P_TLS);
        config.qdrant.certificates = Certificates {
            cert: r.read(&vars::QDRANT_TLS_CERT),
            key: r.read(&vars::QDRANT_TLS_KEY),
            ca: r.read(&vars::QDRANT_TLS_CA),
        };
        config.qdrant.url_recovery = r.read(&vars::QDRANT_URL_RECOVERY);
        config.qdrant.read_only_api_key = r.read(&vars::QDRANT_READ_ONLY_KEY);
        let quotes = config.qdrant.settle_keys();
        reader.correct_the_rest();
        backups::settle(&mut config, &mut reader, &env.mounts());
        if let Some(factor) = config.new_copies
            && !reader.holds(vars::COPIES.name)
        {
            config.copies = Copies::Wanted(factor);
        }
        reader.settle(vars::COPIES.name, &config.copies);
        let basis = qdrant::Basis {
            has_api_key: config.qdrant.api_key.is_some(),
            cluster_size,
            copies: config.copies.wanted().unwrap_or(Copies::USUAL),
            factor: config.new_copies,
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
