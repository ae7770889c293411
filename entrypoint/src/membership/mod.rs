//! Executes a task's membership decisions: bootstrap, join, fencing and quorum recovery.

pub(crate) mod act;
pub(crate) mod freeze_detector;
pub(crate) mod quorum_recovery;
pub(crate) mod read_lease;
