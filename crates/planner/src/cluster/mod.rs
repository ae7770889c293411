//! What the leader has observed of the cluster. Repairs, backups, verifications and restores are planned from it.
//!
//! | module | responsibility |
//! |---|---|
//! | [`view`] | the peers, collections, replicas and transfers |
//! | [`liveness`] | whether a peer is alive, hung, unsure or dead |
//! | [`missing_writes`] | which replicas are missing writes |
//! | [`lineage`] | which replicas were copied from each other |

pub mod lineage;
pub mod liveness;
pub mod missing_writes;
pub mod view;
