//! Backup verification: what to read or test-restore next, on which task, and how to interpret the results.

pub mod before_restore;
pub mod capacity;
pub mod plan;
pub mod samples;
pub mod scheduler;
pub mod scratch;
pub mod suspects;
pub mod test_restores;
