//! Lists the settings of Qdrant 1.19 (`src/settings.rs` and the types that it uses), to detect misspelled variables
//! that Qdrant would silently ignore.

use super::nearest::most_similar_name;
use super::patch_variables::SET_BY_ENTRYPOINT;
use super::vars;

/// The maximum edit distance at which a name resembles a setting.
const MISTAKES: usize = 2;
/// Typo detection skips settings whose last word is shorter than this, because valid short names are too similar.
const SHORTEST: usize = 5;
/// The conventional name of the API key in a client's environment.
const CLIENT_API_KEY: &str = "QDRANT_API_KEY";
/// Variables that Kubernetes sets in every container if a service is named `qdrant`. They are not Qdrant settings.
const SET_BY_KUBERNETES: &[&str] = &["QDRANT_SERVICE_HOST"];

macro_rules! settings {
    ($($name:ident)+) => {
        /// The variable names of all of Qdrant's scalar settings.
        pub(super) static KNOWN: &[&str] = &[$(concat!("QDRANT__", stringify!($name))),+];
    };
}

settings! {
    LOG_LEVEL TELEMETRY_DISABLED
    LOGGER__LOG_LEVEL LOGGER__SPAN_EVENTS LOGGER__FORMAT LOGGER__COLOR
    LOGGER__ON_DISK__ENABLED LOGGER__ON_DISK__LOG_FILE LOGGER__ON_DISK__LOG_LEVEL LOGGER__ON_DISK__FORMAT
    LOGGER__ON_DISK__SPAN_EVENTS LOGGER__ON_DISK__BUFFER_SIZE_BYTES

    SERVICE__HOST SERVICE__HTTP_PORT SERVICE__GRPC_PORT SERVICE__METRICS_PORT SERVICE__MAX_REQUEST_SIZE_MB
    SERVICE__MAX_WORKERS SERVICE__HTTP_KEEP_ALIVE_TIMEOUT_SEC SERVICE__HTTP_CLIENT_REQUEST_TIMEOUT_SEC
    SERVICE__HTTP_CLIENT_DISCONNECT_TIMEOUT_SEC SERVICE__ENABLE_CORS SERVICE__ENABLE_TLS
    SERVICE__VERIFY_HTTPS_CLIENT_CERTIFICATE SERVICE__API_KEY SERVICE__ALT_API_KEY SERVICE__READ_ONLY_API_KEY
    SERVICE__JWT_RBAC SERVICE__ENFORCE_INTERNAL_AUTH SERVICE__HIDE_JWT_DASHBOARD SERVICE__STATIC_CONTENT_DIR
    SERVICE__ENABLE_STATIC_CONTENT SERVICE__SLOW_QUERY_SECS SERVICE__HARDWARE_REPORTING
    SERVICE__METRICS_PREFIX SERVICE__ENABLE_SNAPSHOT_URL_RECOVERY

    CLUSTER__ENABLED CLUSTER__PEER_ID CLUSTER__GRPC_TIMEOUT_MS CLUSTER__CONNECTION_TIMEOUT_MS
    CLUSTER__RESHARDING_ENABLED CLUSTER__P2P__PORT CLUSTER__P2P__CONNECTION_POOL_SIZE
    CLUSTER__P2P__ENABLE_TLS CLUSTER__CONSENSUS__MAX_MESSAGE_QUEUE_SIZE CLUSTER__CONSENSUS__TICK_PERIOD_MS
    CLUSTER__CONSENSUS__BOOTSTRAP_TIMEOUT_SEC CLUSTER__CONSENSUS__MESSAGE_TIMEOUT_TICKS
    CLUSTER__CONSENSUS__COMPACT_WAL_ENTRIES

    TLS__CERT TLS__KEY TLS__CA_CERT TLS__CERT_TTL

    STORAGE__STORAGE_PATH STORAGE__SNAPSHOTS_PATH STORAGE__TEMP_PATH STORAGE__ON_DISK_PAYLOAD
    STORAGE__PAYLOAD__MEMORY STORAGE__MMAP_ADVICE STORAGE__LOW_MEMORY_MODE STORAGE__NODE_TYPE
    STORAGE__UPDATE_QUEUE_SIZE STORAGE__HANDLE_COLLECTION_LOAD_ERRORS STORAGE__RECOVERY_MODE
    STORAGE__UPDATE_CONCURRENCY STORAGE__SHARD_TRANSFER_METHOD STORAGE__MAX_COLLECTIONS
    STORAGE__SNAPSHOTS_CONFIG__SNAPSHOTS_STORAGE STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__BUCKET
    STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__REGION STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__ACCESS_KEY
    STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__SECRET_KEY STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__ENDPOINT_URL
    STORAGE__WAL__WAL_CAPACITY_MB STORAGE__WAL__WAL_SEGMENTS_AHEAD STORAGE__WAL__WAL_RETAIN_CLOSED
    STORAGE__QUOTAS__ENABLED STORAGE__QUOTAS__MAX_RESIDENT_MEMORY_PERCENT
    STORAGE__QUOTAS__MAX_DISK_USAGE_PERCENT STORAGE__QUOTAS__RELEASE_MARGIN_PERCENT
    STORAGE__PERFORMANCE__MAX_SEARCH_THREADS STORAGE__PERFORMANCE__MAX_OPTIMIZATION_RUNTIME_THREADS
    STORAGE__PERFORMANCE__UPDATE_RATE_LIMIT STORAGE__PERFORMANCE__SEARCH_TIMEOUT_SEC
    STORAGE__PERFORMANCE__OPTIMIZER_CPU_BUDGET STORAGE__PERFORMANCE__OPTIMIZER_IO_BUDGET
    STORAGE__PERFORMANCE__INCOMING_SHARD_TRANSFERS_LIMIT STORAGE__PERFORMANCE__OUTGOING_SHARD_TRANSFERS_LIMIT
    STORAGE__PERFORMANCE__ASYNC_SCORER STORAGE__PERFORMANCE__IO_URING
    STORAGE__PERFORMANCE__MAX_CONCURRENT_COLLECTION_LOADS STORAGE__PERFORMANCE__MAX_CONCURRENT_SHARD_LOADS
    STORAGE__PERFORMANCE__MAX_CONCURRENT_SEGMENT_LOADS
    STORAGE__OPTIMIZERS__DELETED_THRESHOLD STORAGE__OPTIMIZERS__VACUUM_MIN_VECTOR_NUMBER
    STORAGE__OPTIMIZERS__DEFAULT_SEGMENT_NUMBER STORAGE__OPTIMIZERS__MAX_SEGMENT_SIZE
    STORAGE__OPTIMIZERS__MAX_SEGMENT_SIZE_KB STORAGE__OPTIMIZERS__MEMMAP_THRESHOLD
    STORAGE__OPTIMIZERS__MEMMAP_THRESHOLD_KB STORAGE__OPTIMIZERS__INDEXING_THRESHOLD
    STORAGE__OPTIMIZERS__INDEXING_THRESHOLD_KB STORAGE__OPTIMIZERS__FLUSH_INTERVAL_SEC
    STORAGE__OPTIMIZERS__MAX_OPTIMIZATION_THREADS STORAGE__OPTIMIZERS__PREVENT_UNOPTIMIZED
    STORAGE__HNSW_INDEX__M STORAGE__HNSW_INDEX__EF_CONSTRUCT STORAGE__HNSW_INDEX__FULL_SCAN_THRESHOLD
    STORAGE__HNSW_INDEX__FULL_SCAN_THRESHOLD_KB STORAGE__HNSW_INDEX__MAX_INDEXING_THREADS
    STORAGE__HNSW_INDEX__ON_DISK STORAGE__HNSW_INDEX__MEMORY STORAGE__HNSW_INDEX__PAYLOAD_M
    STORAGE__HNSW_INDEX__INLINE_STORAGE STORAGE__HNSW_GLOBAL_CONFIG__HEALING_THRESHOLD
    STORAGE__COLLECTION__SHARD_NUMBER STORAGE__COLLECTION__SHARD_NUMBER_PER_NODE
    STORAGE__COLLECTION__REPLICATION_FACTOR STORAGE__COLLECTION__WRITE_CONSISTENCY_FACTOR
    STORAGE__COLLECTION__VECTORS__ON_DISK STORAGE__COLLECTION__VECTORS__MEMORY
}

/// Sections whose settings are not checked, because they are numerous or have user-defined names.
pub(super) static OPEN: &[&str] = &[
    "QDRANT__AUDIT__",
    "QDRANT__DEBUGGER__",
    "QDRANT__FEATURE_FLAGS__",
    "QDRANT__GPU__",
    "QDRANT__INFERENCE__",
    "QDRANT__STORAGE__COLLECTION__QUANTIZATION__",
    "QDRANT__STORAGE__COLLECTION__STRICT_MODE__",
    "QDRANT__STORAGE__OPTIMIZERS_OVERWRITE__",
];

/// Settings and sections that Qdrant added after 1.19.0, according to its release notes.
pub(super) static NEWER: &[&str] = &[
    "QDRANT__CLUSTER__P2P__HOST",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__AZURE_CONFIG__",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__GCS_CONFIG__",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__CONNECT_TIMEOUT_SEC",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__MAX_RETRIES",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__PREFIX",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__RETRY_TIMEOUT_SEC",
    "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__TIMEOUT_SEC",
];

/// Returns the name with a static lifetime if it is a known scalar setting.
pub(super) fn known_scalar_setting(name: &str) -> Option<&'static str> {
    KNOWN.iter().copied().find(|known| *known == name)
}

/// The classification of a variable whose name starts with `QDRANT_`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum QdrantVariableClass {
    /// A valid Qdrant setting, or a variable that is meant for another program.
    Valid,
    /// A misspelling of the given setting. Qdrant would ignore the variable.
    Misspelt(&'static str),
    /// A variable through which the entrypoint controls a patch.
    SetByEntrypoint,
    /// A setting that Qdrant added after 1.19.0.
    AddedInNewerQdrant,
    /// Not a setting of Qdrant 1.19.0, but possibly of a newer release. Holds the setting that it resembles, if any.
    Unknown(Option<&'static str>),
}

/// Classifies an upper-case variable name. `has_key` indicates whether any API key is configured for Qdrant.
pub(super) fn classify(name: &str, has_key: bool) -> QdrantVariableClass {
    let setting = name.starts_with("QDRANT__");
    if setting && (KNOWN.contains(&name) || OPEN.iter().any(|part| name.starts_with(part))) {
        return QdrantVariableClass::Valid;
    }
    if SET_BY_ENTRYPOINT.contains(&name) {
        return QdrantVariableClass::SetByEntrypoint;
    }
    let of_patches = [
        vars::QDRANT_FRESH_READS.name,
        vars::QDRANT_WRITE_ORDERING.name,
    ];
    let is_meant = |known: &&str| name != *known && resembles(name, known);
    if let Some(meant) = of_patches.into_iter().find(is_meant) {
        return QdrantVariableClass::Unknown(Some(meant));
    }
    let is_newer =
        |newer: &&str| name == *newer || (newer.ends_with("__") && name.starts_with(*newer));
    if NEWER.iter().any(is_newer) {
        return QdrantVariableClass::AddedInNewerQdrant;
    }
    if name == CLIENT_API_KEY && !has_key {
        return QdrantVariableClass::Misspelt("QDRANT__SERVICE__API_KEY");
    }
    let letters = |name: &str| name.replace(['_', '-', '.'], "");
    let same = KNOWN.iter().find(|known| letters(known) == letters(name));
    match (same, setting) {
        (Some(known), _) if !SET_BY_KUBERNETES.contains(&name) => {
            QdrantVariableClass::Misspelt(known)
        }
        (_, false) => QdrantVariableClass::Valid,
        (_, true) => {
            let similar = most_similar_name(name, KNOWN.iter().copied());
            match similar.filter(|known| resembles(name, known)) {
                Some(known) if is_misspelt(name, known) => QdrantVariableClass::Misspelt(known),
                similar => QdrantVariableClass::Unknown(similar),
            }
        }
    }
}

pub(super) fn resembles(name: &str, known: &str) -> bool {
    let last = known.rsplit("__").next().unwrap_or_default();
    last.len() >= SHORTEST && strsim::damerau_levenshtein(name, known) <= MISTAKES
}

/// Whether a name that resembles `known` is rejected. The Qdrant version is not known yet, and a newer one may have a
/// similar setting, so this holds only for swapped letters, and for API keys, where a typo disables authentication.
fn is_misspelt(name: &str, known: &str) -> bool {
    let sorted = |name: &str| {
        let mut letters: Vec<char> = name.chars().collect();
        letters.sort_unstable();
        letters
    };
    known.ends_with("API_KEY") || sorted(name) == sorted(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_settings_are_detected() {
        for (name, meant) in [
            ("QDRANT__SERVICE__APIKEY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT_SERVICE_API_KEY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT_SERVICE__API_KEY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT__SERVICE_API_KEY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT__SERVICE__API-KEY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT__SERVICE__HTTP_PROT", "QDRANT__SERVICE__HTTP_PORT"),
            ("QDRANT__SERVICE__ENABLE_TSL", "QDRANT__SERVICE__ENABLE_TLS"),
            ("QDRANT__SERVICE__API_KY", "QDRANT__SERVICE__API_KEY"),
            ("QDRANT_LOG_LEVEL", "QDRANT__LOG_LEVEL"),
            ("QDRANT_API_KEY", "QDRANT__SERVICE__API_KEY"),
        ] {
            assert_eq!(
                classify(name, false),
                QdrantVariableClass::Misspelt(meant),
                "{name}"
            );
        }
    }

    #[test]
    fn valid_and_unrelated_variables_are_accepted() {
        for name in [
            "QDRANT__SERVICE__API_KEY",
            "QDRANT__FEATURE_FLAGS__ALL",
            "QDRANT__STORAGE__HNSW_INDEX__M",
            "QDRANT_SERVICE_HOST",
            "QDRANT_SERVICE_PORT",
            "QDRANT_PORT_6333_TCP_ADDR",
            "QDRANT_FRESH_READS",
            "QDRANT_WRITE_ORDERING",
            "QDRANT_INIT_FILE_PATH",
            "QDRANT_URL",
            "QDRANT_API_KEY",
        ] {
            assert_eq!(classify(name, true), QdrantVariableClass::Valid, "{name}");
        }
        for name in [
            "QDRANT__STORAGE__HNSW_INDEX__M0",
            "QDRANT__SERVICE__OF_A_LATER_QDRANT",
        ] {
            assert_eq!(
                classify(name, false),
                QdrantVariableClass::Unknown(None),
                "{name}"
            );
        }
    }

    #[test]
    fn a_possible_setting_of_a_newer_qdrant_is_not_rejected() {
        for name in [
            "QDRANT__CLUSTER__P2P__HOST",
            "QDRANT__STORAGE__SNAPSHOTS_CONFIG__GCS_CONFIG__BUCKET",
            "QDRANT__STORAGE__SNAPSHOTS_CONFIG__S3_CONFIG__PREFIX",
        ] {
            assert_eq!(
                classify(name, false),
                QdrantVariableClass::AddedInNewerQdrant,
                "{name}"
            );
        }
        for (name, similar) in [
            ("QDRANT__SERVICE__HTTPS_PORT", "QDRANT__SERVICE__HTTP_PORT"),
            ("QDRANT__FRESH_READS", "QDRANT_FRESH_READS"),
            ("QDRANT_FRESH_READ", "QDRANT_FRESH_READS"),
            (
                "QDRANT__SERVICE__ENABLE_MTLS",
                "QDRANT__SERVICE__ENABLE_TLS",
            ),
        ] {
            let expected = QdrantVariableClass::Unknown(Some(similar));
            assert_eq!(classify(name, false), expected, "{name}");
        }
    }
}
