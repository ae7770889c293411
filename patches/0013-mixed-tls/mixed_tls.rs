//! Nodes with and without TLS in one cluster.

/// Whether this node is to call others over TLS where their address says so, whatever its own ports speak.
pub fn is_wanted() -> bool {
    std::env::var_os("QDRANT_MIXED_TLS").is_some_and(|value| value == "true")
}
