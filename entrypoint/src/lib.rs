//! The program that runs as PID 1. It performs all I/O; the decisions are made in `planner`.
//!
//! The modules are listed by layer, and each imports only from lower layers (`docs/development/architecture.md`). Each job has the
//! same name as the `planner` module whose decisions it executes.
//!
//! Items are public only for the binary and the tests. They are not a stable API.

#![allow(
    missing_docs,
    reason = "not offered to others, and a comment that repeats a name is noise"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "this crate is documented with its private items"
)]
#![warn(unreachable_pub)]

#[cfg(test)]
mod sweep;

pub mod run;

mod cli;

pub mod api;

mod task;

pub mod restore;
mod verify;

pub mod backup;
mod canary;
mod membership;
mod repair;

mod runtime;

pub mod qdrant;

pub mod platform;

mod store;

mod clock;
mod log;

pub mod config;
pub mod events;
