//! The write log: every task ships what its replicas log to the store, and a restore folds that and a backup into a
//! newer backup. `planner::backup::write_log` decides, and gives the reasons.
//!
//! | module | responsibility |
//! |---|---|
//! | `wal` | the files of Qdrant's write-ahead log |
//! | `unread_files` | keeps those that the shipper has not reached |
//! | `entry` | the entries in them |
//! | `storage` | Qdrant's files about Raft, collections and replicas |
//! | `session` | turns what has changed in those files into events |
//! | [`shipper`] | the thread that polls, and writes objects |
//! | `object` | the names and the layout of the objects |
//! | `read` | reads the objects' headers and blocks |
//! | [`check`] | reads whole objects, to find damage |
//! | [`end`] | finds how far the log goes in Raft's log, for the survivors of a quorum loss |
//! | [`fold`] | writes a folded backup |
//! | `fold_lost` | writes one that has only the lost shards of a collection |
//! | `fold_shard` | writes one shard of it |
//! | `vector_filter` | fits its entries to the final vectors |
//! | `changed_indexes` | ends them with the final payload indexes |
//! | `replays` | counts how often disaster recovery has begun to replay it |
//! | [`deletions`] | lists the deletions of a collection's points |
//! | [`watch`] | on the leader: how far a fold would get, and deletes old objects |

mod changed_indexes;
pub(crate) mod check;
pub(crate) mod deletions;
pub(crate) mod end;
mod entry;
pub(crate) mod fold;
mod fold_lost;
mod fold_shard;
mod object;
mod read;
mod replays;
mod session;
pub(crate) mod shipper;
mod storage;
#[cfg(test)]
mod tests;
mod unread_files;
mod vector_filter;
mod wal;
pub(crate) mod watch;

use std::time::{SystemTime, UNIX_EPOCH};

use planner::records::write_log::Millis;

pub(crate) use self::fold_shard::end_with_empty_log;
pub(super) use self::storage::collection_uuid;

fn now_millis() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |it| it.as_millis().try_into().unwrap_or(Millis::MAX))
}
