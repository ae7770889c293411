//! Decides how backups and the write log are folded into a newer backup. `docs/write-log.md` gives the reasons.
//!
//! | module | responsibility |
//! |---|---|
//! | [`history`] | turns the headers of the log's objects into streams and listings |
//! | [`listing`] | the collections that one task saw, at any time |
//! | [`chain`] | chooses one shard's base and the entries to replay on it |
//! | `moment` | ends the shards and the description of one collection at the same time |
//! | [`fold`] | chooses the collections of a folded backup |
//! | [`upkeep`] | decides which backups are bases, when the log needs a new one, and what may be deleted |

pub mod chain;
pub mod fold;
pub mod history;
mod last_state;
pub mod listing;
mod moment;
pub mod upkeep;
