//! The program that runs as PID 1: all input and output of the product.
//!
//! The modules are listed from the top down, and import only from below (`docs/architecture.md`). The jobs have
//! the names of their counterparts in `planner`, so a decision and its execution are found together.
//!
//! What is public serves the tests and the rehearsal; it is no stable interface.

#![warn(unreachable_pub)]

pub mod run;

mod cli;

pub mod api;

mod task;

pub mod backup;
mod canary;
mod membership;
mod repair;

mod runtime;

pub mod qdrant;

pub mod platform;

pub mod store;

mod log;

pub mod config;
pub mod events;

pub use runtime::status::Outcome as CanaryOutcome;
