//! Restores the shards that have lost all replicas into their live collections. `planner::restore::lost_shards` has
//! the rules.
//!
//! | module | responsibility |
//! |---|---|
//! | [`begin`] | records the job without an operator |
//! | [`fold`] | makes a backup for each collection, and one pin with the times from which writes are missing |
//! | [`step`] | finds what is left to do, and ends the job |
//! | [`round`] | orders the loads |
//! | [`holder`] | on the task that loads a shard: the checks before and after |

mod begin;
mod fold;
mod holder;
mod round;
mod step;

pub(super) use self::begin::AutomaticRestores;
pub(super) use self::holder::{load_if_vacant, replica_states};
