//! Tests for backup decisions: schedule, records, source selection, retention, verification and restore.
#![allow(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only the planner itself must be free of side effects"
)]
#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "backups of known shape, in tests that may fail loudly"
)]

#[path = "backup/catalog.rs"]
mod catalog;
#[path = "backup/choosing.rs"]
mod choosing;
#[path = "backup/comparing.rs"]
mod comparing;
#[path = "backup/deciding.rs"]
mod deciding;
#[path = "backup/deleting.rs"]
mod deleting;
#[path = "backup/falling_back.rs"]
mod falling_back;
#[path = "backup/folders.rs"]
mod folders;
#[path = "backup/folding.rs"]
mod folding;
#[path = "backup/jobs.rs"]
mod jobs;
#[path = "backup/laws.rs"]
mod laws;
#[path = "backup/leftovers.rs"]
mod leftovers;
#[path = "backup/making.rs"]
mod making;
#[path = "backup/names.rs"]
mod names;
#[path = "backup/newer.rs"]
mod newer;
#[path = "backup/operations.rs"]
mod operations;
#[path = "backup/other_store.rs"]
mod other_store;
#[path = "backup/planning.rs"]
mod planning;
#[path = "backup/protection.rs"]
mod protection;
#[path = "backup/refusals.rs"]
mod refusals;
#[path = "backup/repository.rs"]
mod repository;
#[path = "backup/requests.rs"]
mod requests;
#[path = "backup/restore_requests.rs"]
mod restore_requests;
#[path = "backup/restore_room.rs"]
mod restore_room;
#[path = "backup/restoring.rs"]
mod restoring;
#[path = "backup/resuming.rs"]
mod resuming;
#[path = "backup/resuming_restores.rs"]
mod resuming_restores;
#[path = "backup/retaining.rs"]
mod retaining;
#[path = "backup/rolling_back.rs"]
mod rolling_back;
#[path = "backup/sample.rs"]
mod sample;
#[path = "backup/schedule.rs"]
mod schedule;
#[path = "backup/schedulers.rs"]
mod schedulers;
#[path = "backup/schema.rs"]
mod schema;
#[path = "backup/uploads.rs"]
mod uploads;
#[path = "backup/verifying.rs"]
mod verifying;
#[path = "backup/year.rs"]
mod year;
