//! Tests each rule on chosen and on generated observations.

#![allow(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only the planner itself must be free of side effects"
)]
#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_in_result,
    clippy::unwrap_used,
    reason = "tests and their helpers may fail loudly"
)]
#![recursion_limit = "256"]

mod backup;
mod destruction;
mod handover;
mod kinds;
mod membership;
mod protection;
mod stored_records;
