//! Tests the membership rules R1 to R10 of `docs/development/architecture.md`, with one test per behavior.
#![allow(
    clippy::type_complexity,
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests use tables of named changes, and their helpers may panic"
)]

#[path = "membership/clean_shutdown.rs"]
mod clean_shutdown;
#[path = "membership/cluster.rs"]
mod cluster;
#[path = "membership/founding.rs"]
mod founding;
#[path = "membership/grounds.rs"]
mod grounds;
#[path = "membership/health.rs"]
mod health;
#[path = "membership/invariants.rs"]
mod invariants;
#[path = "membership/loss.rs"]
mod loss;
#[path = "membership/peers.rs"]
mod peers;
#[path = "membership/quarantine.rs"]
mod quarantine;
#[path = "membership/quorum_recovery.rs"]
mod quorum_recovery;
#[path = "membership/removal.rs"]
mod removal;
#[path = "membership/rescue.rs"]
mod rescue;
#[path = "membership/restore.rs"]
mod restore;
#[path = "membership/scene.rs"]
mod scene;
#[path = "membership/stale_records.rs"]
mod stale_records;
#[path = "membership/stopped.rs"]
mod stopped;
#[path = "membership/stores.rs"]
mod stores;
#[path = "membership/survivors.rs"]
mod survivors;
