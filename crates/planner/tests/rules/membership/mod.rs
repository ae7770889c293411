//! Tests the membership rules R1 to R11 of `docs/development/architecture.md`, with one test per behavior.
#![allow(
    clippy::type_complexity,
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests use tables of named changes, and their helpers may panic"
)]

mod clean_shutdown;
mod cluster;
mod founding;
mod grounds;
mod health;
mod invariants;
mod loss;
mod old_tasks;
mod peers;
mod quarantine;
mod quorum_recovery;
mod read_lease;
mod removal;
mod rescue;
mod restore;
mod scene;
mod stale_records;
mod stopped;
mod stores;
mod survivors;
