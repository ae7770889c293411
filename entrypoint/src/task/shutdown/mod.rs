//! Graceful shutdown on SIGTERM: keep serving briefly, hand over replicas, make the final backup, stop Qdrant.

pub(crate) mod final_backup;
pub(crate) mod final_backup_of_several;
pub(crate) mod on_sigterm;
