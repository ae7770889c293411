//! What all jobs stand on: the leader-job driver, the status, the view of the cluster, and the operator's pause.

pub(crate) mod cluster;
pub(crate) mod leader;
pub(crate) mod pause;
pub(crate) mod status;
