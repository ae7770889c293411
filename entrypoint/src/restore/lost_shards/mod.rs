//! Restores the shards that have lost all replicas into their live collection. `planner::restore::lost_shards` has the
//! rules.
//!
//! | module | responsibility |
//! |---|---|
//! | [`begin`] | records the job without an operator |
//! | [`fold`] | makes its backup, and pins that with the time from which writes are missing |
//! | [`rounds`] | orders the loads, and ends the job |
//! | [`holder`] | on the task that loads a shard: the checks before and after |

mod begin;
mod fold;
mod holder;
mod rounds;

pub(super) use self::begin::AutomaticRestores;
pub(super) use self::holder::{load_if_vacant, replica_states};
