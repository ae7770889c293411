//! Shared infrastructure for the jobs: the leader-job driver, the status, the cluster view and the operator's pause.

pub(crate) mod cluster;
pub(crate) mod due;
pub(crate) mod leader;
pub(crate) mod pause;
pub(crate) mod status;
