//! Restore decisions: which backup to use, and which step comes next.

pub mod capacity;
pub mod choose;
pub mod decision;
pub mod deleted_collections;
pub mod disaster_recovery;
pub mod fallback;
pub mod fold;
pub mod job;
pub mod lost_shards;
mod names;
pub mod other_store;
pub mod protection;
pub mod replicas;
pub mod request;
pub mod rollback;
pub mod shard_keys;
pub mod undo;
pub mod upload;
