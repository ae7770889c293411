//! Restore decisions: which backup to use, and which step comes next.
//!
//! # Special cases
//!
//! The controller creates a collection, places its empty replicas, and orders each holder to load its own. The
//! collection is restored when all replicas of each shard have the same point count.
//!
//! * After an election or the loss of a task, loaded replicas are kept. A collection starts over if a shard loses all
//!   replicas, Qdrant crashes during a load, or the counts differ.
//! * Resuming or canceling waits until dead peers are removed from Raft, because a load that ends on one would activate
//!   a stale replica. That takes up to `ENTRYPOINT_LOST_COPY_TIMEOUT` if one holds a shard's only replica.
//! * Small collections may be spread over the zones only after the cluster serves. `entrypoint_shards_zone_short`
//!   counts the shards that still wait.
//! * Disaster recovery restores quotas, unless the configuration sets any. Shard keys keep their replica count, but not
//!   their `placement`. Quotas and counts are in the restic snapshot's `cluster.json`, so archive backups lack them.
//! * If a collection comes from an older backup, an alias that was switched to it later points to its former
//!   collection.
//! * Any manifest in the store makes the next cluster start with a restore. After `ENTRYPOINT_ADOPT_STORE=fresh`, that
//!   includes the former stack's.
//! * A restore skips the numbers of deleted shards with temporary keys, `entrypoint-filler-…`. This takes time for
//!   every shard that was ever deleted.
//! * A cancellation is refused while the names are being switched, while the undo backup is being restored, and after
//!   `--replace` has begun to delete without one. After a change of the leader, a collection that was about to be
//!   deleted opens only once every node responds or is removed.

pub mod capacity;
pub mod choose;
pub mod decision;
pub mod deleted_collections;
pub mod disaster_recovery;
pub mod fallback;
pub mod fold;
pub mod job;
pub mod lost_shard_rounds;
pub mod lost_shards;
mod names;
pub mod other_store;
pub mod preparation;
pub mod protection;
pub mod put_back;
pub mod replicas;
pub mod request;
pub mod rollback;
pub mod shard_keys;
pub mod undo;
pub mod upload;
pub mod upload_queue;
pub mod upload_turn;
pub mod wait_reason;
