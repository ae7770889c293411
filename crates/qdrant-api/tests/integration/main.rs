//! Tests the client against a scripted server, and against a real Qdrant if `QDRANT_BIN` is set.

#![allow(
    clippy::panic,
    clippy::unwrap_used,
    reason = "tests and their helpers may fail loudly"
)]

mod calls;
mod describing;
mod failures;
mod fake;
mod real_qdrant;
mod snapshots;
