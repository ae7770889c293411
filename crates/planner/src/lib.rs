//! The entrypoint's decision logic, as pure functions from observations to actions.
//!
//! The crate has no I/O, no clock and no async code. [`decide`] takes one [`observation::Observation`] and the time
//! since the previous one, updates a [`membership::memory::MembershipState`] and returns one [`decision::Decision`]. The
//! same code runs in PID 1 and under the model checker (`tests/models/model`).
//!
//! | module | responsibility |
//! |---|---|
//! | [`membership`] | one task's bootstrap, join, fencing, quorum recovery and readiness |
//! | [`repair`] | the controller's repairs to the cluster |
//! | [`backup`] | when backups are made and deleted |
//! | [`verify`] | which backup is verified next, by which task, and what the results mean |
//! | [`restore`] | which backup a restore uses, and its next step |
//! | [`operations`] | what may start or go on beside what |
//! | [`shutdown`] | what a task does when it is stopped |
//! | [`verdict`] | the state of the whole cluster, for operators |
//! | [`cluster`] | the leader's view of the cluster, which the jobs plan from |
//! | [`records`] | the types that are stored or sent; no decisions |
//!
//! Comments cite the rules R1 to R10 from `docs/development/architecture.md`.

#![allow(
    missing_docs,
    reason = "not offered to others, and a comment that repeats a name is noise"
)]

pub mod alarms;
pub mod backup;
pub mod canary;
pub mod capacity;
pub mod cluster;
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
pub mod restore;
pub mod settings;
pub mod shutdown;
pub mod time;
pub mod verdict;
pub mod verify;

pub use membership::decide::decide;
