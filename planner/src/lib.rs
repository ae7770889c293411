//! The entrypoint's decision logic, as pure functions from observations to actions.
//!
//! The crate has no I/O, no clock and no async code. [`decide`] takes one [`observation::Observation`] and the time
//! since the previous one, updates a [`membership::memory::MembershipState`] and returns one [`decision::Decision`]. The
//! same code runs in PID 1 and under the model checker (`tests/model`).
//!
//! | module | responsibility |
//! |---|---|
//! | [`membership`] | one task's bootstrap, join, fencing, quorum recovery and readiness |
//! | [`repair`] | the controller's repairs to the cluster |
//! | [`backup`] | when backups are made, verified, deleted and restored |
//! | [`operations`] | what may start or go on beside what |
//! | [`shutdown`] | what a task does when it is stopped |
//! | [`verdict`] | the state of the whole cluster, for operators |
//! | [`records`] | the types that are stored or sent; no decisions |
//!
//! Comments cite the rules R1 to R10 from `docs/architecture.md`.

#![allow(
    missing_docs,
    reason = "not offered to others, and a comment that repeats a name is noise"
)]

pub mod alarms;
pub mod backup;
pub mod canary;
pub mod capacity;
pub mod decision;
pub mod destruction;
pub mod ids;
pub mod membership;
pub mod names;
pub mod observation;
pub mod observed;
pub mod obstacle;
pub mod operations;
pub mod records;
pub mod release;
pub mod repair;
pub mod restart;
pub mod settings;
pub mod shutdown;
pub mod time;
pub mod verdict;

mod decide;

pub use decide::decide;
