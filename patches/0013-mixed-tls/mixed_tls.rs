//! Allows nodes with and without TLS in one cluster.

/// Whether this node uses TLS to call peers with an `https` address, even if its own ports do not use TLS.
pub fn is_wanted() -> bool {
    std::env::var_os("QDRANT_MIXED_TLS").is_some_and(|value| value == "true")
}
