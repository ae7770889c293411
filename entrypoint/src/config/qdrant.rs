//! Helpers for the Qdrant settings that the entrypoint reads, and the defaults that it sets for Qdrant.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use super::{QdrantSettings, parse::unquoted, types::Secret};

impl QdrantSettings {
    /// The address at which the entrypoint connects to the local Qdrant.
    pub fn local_address(&self) -> IpAddr {
        match self.host {
            IpAddr::V4(host) if host.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(host) if host.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            host => host,
        }
    }

    /// Makes the alternate API key the primary key if no primary key is set. A quoted key is also accepted without its
    /// quotes, because some clients load the same env file with a tool that strips them. Returns a warning if the key
    /// is quoted.
    pub(super) fn normalize_api_keys(&mut self) -> Option<String> {
        if self.api_key.is_none() {
            self.api_key = self.alt_api_key.take();
        }
        let written = self.api_key.as_ref()?.expose();
        let meant = unquoted(written);
        if meant == written || meant.is_empty() {
            return None;
        }
        let second = match &self.alt_api_key {
            Some(_) => "is accepted only with the quotation marks, because an alternate key is set",
            None => "is accepted with and without them",
        };
        let meant = Secret::new(meant);
        self.alt_api_key.get_or_insert(meant);
        Some(format!(
            "the API key is enclosed in quotation marks, probably from an env file, and {second}; \
             remove the quotation marks",
        ))
    }
}

/// The condition under which a default is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DefaultCondition {
    Always,
    /// Apply the default only if `api_key` is set. Peers never authenticate with the alternate key, so enforcing
    /// internal authentication without `api_key` would lock them out.
    WithApiKey,
    /// Apply the default only if the user has not set the named variable, which the default would override.
    UnlessVariableSet(&'static str),
}

#[derive(Clone, Copy)]
pub(super) enum DefaultValue {
    Text(&'static str),
    /// A number computed from the configuration, with a description for the documentation.
    ComputedNumber(&'static str, fn(&DefaultInputs) -> u32),
    /// A directory below the data directory.
    StorageSubdirectory(&'static str),
}

/// The inputs of the computed defaults.
#[derive(Debug, Clone, Copy)]
pub(super) struct DefaultInputs {
    pub(super) has_api_key: bool,
    pub(super) cluster_size: u32,
    /// The desired replication factor, before it is capped at the cluster size.
    pub(super) min_replication_factor: u32,
    /// The default replication factor that the user configured in Qdrant, if any.
    pub(super) user_replication_factor: Option<u32>,
}

impl DefaultInputs {
    /// The default replication factor. Unless the user set one, it is capped at the cluster size: a shard cannot have
    /// more replicas than there are tasks, and Qdrant never adds the missing replicas later.
    fn factor(&self) -> u32 {
        self.user_replication_factor
            .unwrap_or_else(|| self.min_replication_factor.min(self.cluster_size))
    }

    /// The default write consistency factor: one less than the replication factor, so that a dead replica does not
    /// block writes. It is capped at two, which is enough for an acknowledged write to survive the loss of any one
    /// task.
    fn acknowledgements(&self) -> u32 {
        self.factor().saturating_sub(1).clamp(1, 2)
    }

    /// The default shard count. Above six tasks it is the lowest that gives every task a replica, because each further
    /// shard adds a search to every query.
    fn shards(&self) -> u32 {
        match self.cluster_size {
            size @ ..=6 => size.min(2),
            size => size.div_ceil(self.factor().max(1)).max(2),
        }
    }
}

/// A default that the entrypoint sets in Qdrant's environment.
pub(super) struct QdrantDefault {
    pub(super) name: &'static str,
    pub(super) value: DefaultValue,
    pub(super) condition: DefaultCondition,
    /// Qdrant's stock value. Any other value in its configuration files was chosen by the user and takes precedence
    /// over our default. If this is `None`, our default always overrides the files.
    pub(super) stock_value: Option<&'static str>,
}

impl QdrantDefault {
    /// Whether this value from Qdrant's configuration files takes precedence over our default.
    pub(super) fn yields_to_file_value(&self, text: &str) -> bool {
        self.stock_value.is_some_and(|usual| usual != text)
    }
}

/// Turns off the usage reports and panic messages that Qdrant sends to its makers.
pub(crate) const TELEMETRY_DISABLED: &str = "QDRANT__TELEMETRY_DISABLED";

/// All our defaults for Qdrant. Sources: Qdrant 1.19 `src/settings.rs:66-74` (internal authentication),
/// `lib/api/src/grpc/transport_channel_pool.rs:171-182` (one lock held across a connect),
/// `lib/segment/src/data_types/collection_defaults.rs` (defaults of collections),
/// `lib/storage/src/content_manager/toc/temp_directories.rs` (temporary files).
pub(super) static QDRANT_DEFAULTS: &[QdrantDefault] = &[
    // Enables distributed mode, even for a single node. Without it Qdrant ignores its cluster arguments.
    QdrantDefault {
        name: "QDRANT__CLUSTER__ENABLED",
        value: DefaultValue::Text("true"),
        condition: DefaultCondition::Always,
        stock_value: None,
    },
    // Shortens the connection timeout from Qdrant's default of 2 seconds per attempt. A connection attempt to a stopped
    // task hangs, and blocks Qdrant's calls to all other peers, including those for leader elections.
    QdrantDefault {
        name: "QDRANT__CLUSTER__CONNECTION_TIMEOUT_MS",
        value: DefaultValue::Text("200"),
        condition: DefaultCondition::Always,
        stock_value: Some("2000"),
    },
    // Shortens the Raft tick from Qdrant's default of 100 ms. Followers start an election after 20 to 40 ticks without
    // a heartbeat. A write that fails on a replica blocks until consensus deactivates that replica, which requires a
    // leader.
    QdrantDefault {
        name: "QDRANT__CLUSTER__CONSENSUS__TICK_PERIOD_MS",
        value: DefaultValue::Text("50"),
        condition: DefaultCondition::Always,
        stock_value: Some("100"),
    },
    // Keeps Qdrant's default Raft message timeout of one second despite the shorter tick.
    QdrantDefault {
        name: "QDRANT__CLUSTER__CONSENSUS__MESSAGE_TIMEOUT_TICKS",
        value: DefaultValue::Text("20"),
        condition: DefaultCondition::Always,
        stock_value: Some("10"),
    },
    // Without internal authentication the p2p port accepts any request, for example from another cluster's Qdrant after
    // an IP address is reused.
    QdrantDefault {
        name: "QDRANT__SERVICE__ENFORCE_INTERNAL_AUTH",
        value: DefaultValue::Text("true"),
        condition: DefaultCondition::WithApiKey,
        stock_value: Some(""),
    },
    // By default Qdrant stages shard snapshots, snapshot streams (backups and transfers) and uploads in the `tmp`
    // subdirectory of the snapshots directory. Qdrant clears `tmp` at startup, which would delete other tasks' files if
    // the directory is shared.
    QdrantDefault {
        name: "QDRANT__STORAGE__TEMP_PATH",
        // Qdrant already keeps other temporary files in `<storage>/tmp`. Recovered shards are renamed into place, so
        // the temporary directory must be on the same file system as the data.
        value: DefaultValue::StorageSubdirectory("tmp"),
        condition: DefaultCondition::Always,
        stock_value: None,
    },
    // New collections get enough replicas to survive the loss of a task. Qdrant's default is one replica.
    QdrantDefault {
        name: "QDRANT__STORAGE__COLLECTION__REPLICATION_FACTOR",
        value: DefaultValue::ComputedNumber(
            "`ENTRYPOINT_REPLICATION_FACTOR` (3 when that is `off`), at most `ENTRYPOINT_CLUSTER_SIZE`",
            DefaultInputs::factor,
        ),
        condition: DefaultCondition::Always,
        stock_value: Some("1"),
    },
    // The number of replicas that must acknowledge a write. If it equaled the replication factor, one dead task would
    // block all writes until its replicas were dropped.
    QdrantDefault {
        name: "QDRANT__STORAGE__COLLECTION__WRITE_CONSISTENCY_FACTOR",
        value: DefaultValue::ComputedNumber(
            "the default replication factor minus 1, at least 1 and at most 2",
            DefaultInputs::acknowledgements,
        ),
        condition: DefaultCondition::Always,
        stock_value: Some("1"),
    },
    // Derives the shard count from the configured size, because Qdrant's default is the current number of peers, which
    // varies during rolling updates. With custom sharding, Qdrant applies it to each shard key.
    QdrantDefault {
        name: "QDRANT__STORAGE__COLLECTION__SHARD_NUMBER",
        value: DefaultValue::ComputedNumber(
            "2, or 1 for a single task. Above six tasks, `ENTRYPOINT_CLUSTER_SIZE` divided by the default replication factor, rounded up, and at least 2",
            DefaultInputs::shards,
        ),
        condition: DefaultCondition::UnlessVariableSet(
            "QDRANT__STORAGE__COLLECTION__SHARD_NUMBER_PER_NODE",
        ),
        stock_value: Some(""),
    },
    // Silences the access log, which is dominated by the entrypoint's own requests. Set `INFO` to restore it.
    QdrantDefault {
        name: "QDRANT__LOG_LEVEL",
        value: DefaultValue::Text("INFO,actix_web::middleware::logger=WARN"),
        condition: DefaultCondition::Always,
        stock_value: Some("INFO"),
    },
    // The reports contain the collections' settings, the cluster metadata and error texts.
    QdrantDefault {
        name: TELEMETRY_DISABLED,
        value: DefaultValue::Text("true"),
        condition: DefaultCondition::Always,
        // As in the image's `config/config.yaml`, and as `QdrantConfigFiles` reads any other version of that file.
        stock_value: Some("true"),
    },
];

/// Returns the defaults that apply, omitting every variable that the user has set.
pub(super) fn applicable_defaults(
    basis: &DefaultInputs,
    storage: &Path,
    set_by_user: impl Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    QDRANT_DEFAULTS
        .iter()
        .filter(|setting| match setting.condition {
            DefaultCondition::Always => true,
            DefaultCondition::WithApiKey => basis.has_api_key,
            DefaultCondition::UnlessVariableSet(other) => !set_by_user(other),
        })
        .filter(|setting| !set_by_user(setting.name))
        .map(|setting| {
            let value = match setting.value {
                DefaultValue::Text(text) => text.to_owned(),
                DefaultValue::ComputedNumber(_, number) => number(basis).to_string(),
                DefaultValue::StorageSubdirectory(below) => {
                    storage.join(below).display().to_string()
                }
            };
            (setting.name, value)
        })
        .collect()
}
