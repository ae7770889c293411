//! Every decision of the entrypoint, as functions from what was observed to what to do.
//!
//! No input or output, no clock, no async: [`decide`] takes one [`observation::Observation`] and the
//! time since the last one, updates a [`membership::memory::TaskMemory`] and returns one
//! [`decision::Decision`]. The same code runs in PID 1 and under the model checker (`tests/model`).
//!
//! | room | decides |
//! |---|---|
//! | [`membership`] | for one task: found, join, fence, recover the quorum, be ready |
//! | [`repair`] | what the controller does for the cluster |
//! | [`backup`] | when backups are made, verified, deleted and restored |
//! | [`shutdown`] | what happens when a task is stopped |
//! | [`records`] | nothing: it holds what is stored or sent |
//!
//! The rules R1 to R9 that the comments name are in `docs/architecture.md`.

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
pub mod records;
pub mod release;
pub mod repair;
pub mod restart;
pub mod settings;
pub mod shutdown;
pub mod time;

mod decide;

pub use decide::decide;
