//! Shared infrastructure for the jobs: their driver, signals and status, the cluster view and the operator's pause.

pub(crate) mod cluster;
pub(crate) mod due;
pub(crate) mod leader;
pub(crate) mod operation_records;
pub(crate) mod operations;
pub(crate) mod pause;
pub(crate) mod signals;
pub(crate) mod status;
pub(crate) mod uploads;
