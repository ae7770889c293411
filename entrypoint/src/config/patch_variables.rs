//! The variables through which the entrypoint controls our patches to Qdrant. An unpatched Qdrant ignores them.

/// Allows Qdrant to bootstrap a cluster from an empty disk (`no-accidental-founder`).
pub(crate) const ALLOW_BOOTSTRAP: &str = "QDRANT_FOUNDER";

/// Makes Qdrant refuse clients before it has the record of the disaster recovery (`closed-for-restore`).
pub(crate) const EXPECTS_RECOVERY: &str = "QDRANT_EXPECTS_RECOVERY";

/// Allows connections between peers with and without TLS (`mixed-tls`).
pub(crate) const MIXED_TLS: &str = "QDRANT_MIXED_TLS";

/// Makes Qdrant refuse reads while it may be outdated (`fresh-reads`).
pub(crate) const READ_LEASE: &str = "QDRANT_READ_LEASE";

/// The entry of the snapshots directory that no collection may use (`durable-snapshot-paths`).
pub(crate) const STORE_DIRECTORY: &str = "QDRANT_STORE_DIRECTORY";

/// Where Qdrant hands over a client's snapshot (`cluster-snapshots`).
pub(crate) const UPLOADS_URL: &str = "QDRANT_UPLOADS_URL";

/// A user's values for these do not reach Qdrant. For example, `QDRANT_FOUNDER` on all tasks would let each of them
/// bootstrap its own cluster.
pub(crate) const SET_BY_ENTRYPOINT: [&str; 6] = [
    ALLOW_BOOTSTRAP,
    EXPECTS_RECOVERY,
    MIXED_TLS,
    READ_LEASE,
    STORE_DIRECTORY,
    UPLOADS_URL,
];
