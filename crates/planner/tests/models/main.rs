//! Searches the states of simulated clusters. Unlike other tests, these are optimized (see `.cargo/rustc`).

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

mod depth;
mod model;
mod repair;
mod writes;
