//! Decides how backups and the write log are folded into a newer backup.
//!
//! | module | responsibility |
//! |---|---|
//! | [`history`] | turns the headers of the log's objects into streams and listings |
//! | [`listing`] | the collections that one task saw, at any time |
//! | [`chain`] | chooses one shard's base and the entries to replay on it |
//! | `moment` | chooses where the shards and the description of one collection end |
//! | [`fold`] | chooses the collections of a folded backup |
//! | `incomplete` | decides what becomes of the collections that the newest backup lacks in part |
//! | `creation` | tells when a shard began, which no stream says if its holders were lost at once |
//! | [`lost_shards`] | chooses the newest state of each lost shard of a live collection |
//! | [`search`] | chooses the blocks that hold each write to a collection once |
//! | [`upkeep`] | decides which backups are bases, when the log needs a new one, and what may be deleted |
//!
//! # Design
//!
//! **Streams.** A task reads Qdrant's files every second, through descriptors that keep the current file and the next
//! one if Qdrant deletes them. A *stream* is the unbroken log of one Active replica. Every replica is shipped, which
//! triples the bytes but needs no failover.
//!
//! **Folds.** Replicas log in different orders, but the writes to one point in the same, and a write has the same clock
//! tag everywhere. So a replay can begin or go on in any stream whose start the clocks cover. Filters are resolved
//! before they are logged, so replaying too much is harmless; ending before the backup was taken is not. Among the
//! streams, Raft's newest list of Active replicas and the clock tags decide before any time of day, because a replica
//! that is cut off ships on. For `--until`, the majority of the replicas decides, so one wrong clock in three brings in
//! no later write. The result is the backup's chunks with the entries as its write-ahead log, which Qdrant replays when
//! it loads them. A replica whose files are replaced ends all replays of its shard, unless a poll saw a transfer or
//! another replica stays Active. A restored replica's stream names the file that it came from, so it needs no backup of
//! its own.
//!
//! **Vectors.** Qdrant replays a log under the collection's final settings. So a fold first gives the segments their
//! final vectors, removes from each write those that were deleted later, and omits a write that names one which did not
//! exist.
//!
//! **Attempts.** `log/QUARTER/replays-FOLD-COLLECTION` has a line for each replay that a recovery has begun and not
//! finished. The second one runs alone, so that no other collection takes the blame.
//!
//! A replay optimizes only when it has taken a quarter of the free memory. The ID of a fold for `--until` is that time,
//! or the nearest free second before.
//!
//! # What a recovery takes
//!
//! * If one replica's log is missing, corrupt or unreadable: another replica's.
//! * If no replica has the log without a gap: that shard up to the gap. The same goes for a shard whose holders were
//!   lost before the others. Only a restore to a time ends all shards together.
//! * If the log does not cover a new shard key, as that of a large tenant just after its promotion: the collection
//!   before it had that key.
//! * If a collection ends before an alias moved to it: the alias on its former collection.
//! * If the log cannot bring back a collection or an alias: also the last state of the collections that were deleted
//!   since the backup, which may hold the same data.
//! * If a manual restore was running: also the collections that were deleted during a restore. Those of the unfinished
//!   one have all their writes, and leave their aliases to a collection that has their name.
//! * If Qdrant refuses a collection's log, or it or its task dies of it, twice: an earlier backup with the log; then
//!   the log without its last minute; then the backup alone.
//! * If the store fails, or the fold or its replay lacks room: nothing yet. The recovery waits.
//! * If the fold fails three times otherwise: the backup alone, and keeps the log.
//! * If an operator chooses a backup, as with `ENTRYPOINT_RESTORE=wait`: exactly that backup. Run `restore --until`
//!   with the time of the loss and `--replace` for the rest.

pub mod chain;
mod creation;
pub mod fold;
pub mod history;
mod incomplete;
mod last_state;
pub mod listing;
pub mod lost_shards;
mod moment;
pub mod search;
pub mod upkeep;
