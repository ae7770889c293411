//! Verifying backups: what is read or restored for a test next, by whom, and what a comparison
//! means.

pub mod before_restore;
pub(crate) mod findings;
pub mod plan;
pub mod room;
pub mod samples;
pub mod scratch;
pub mod suspects;
pub mod test_restores;
