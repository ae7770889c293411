//! The repair plan: what the controller does next to remove dead peers, replace missing copies and
//! spread them over zones.
//!
//! [`plan_repairs`] takes what the member beside the Raft leader observed and returns at most one action,
//! the reasons for everything that was not done, and a report. It changes nothing itself, and the
//! order of its steps is the order of urgency; see [`mod@plan`] for the list.
//!
//! | module | owns |
//! |---|---|
//! | [`cluster_view`] | what was observed: peers, collections, copies, transfers |
//! | [`liveness`], [`liveness_tracker`] | is a peer alive, hung, unsure or dead: two witnesses and none against |
//! | [`guard`] | the precondition of every action; asked when planning and again when acting |
//! | [`action`] | what can be done, and what for |
//! | [`mod@transfer_method`] | how a shard goes from one peer to another |
//! | [`mod@plan`] | which of it is done now |
//! | [`waiting`] | why something is not done |
//! | [`memory`] | what is under way, back-off after failures, how long a peer has been missing |
//! | [`measure`] | what every action lowers, so that planning comes to an end |
//! | [`concerns`] | what a person must look at: lost shards, and what is waited for too long |
//! | [`divergence`], [`content`] | Active replicas that differ in their clocks, or in their points |
//! | [`missing_writes`] | which of them lacks writes that others have |
//! | [`extra_copies`] | copies that were made for others that are back |
//! | [`may_be_unready()`] | who may say so while its Qdrant hangs |
//! | [`report`] | the figures of one round, for people and metrics |
//!
//! What it must never do: act on what is unknown, drop a last copy, remove a peer that may live, change
//! a shard twice at once. The invariants are in `tests/repair`.

pub mod action;
pub mod cluster_view;
pub mod concerns;
pub mod content;
pub mod divergence;
pub mod extra_copies;
pub mod guard;
pub mod liveness;
pub mod liveness_tracker;
pub mod measure;
pub mod memory;
pub mod missing_writes;
pub mod plan;
pub mod report;
pub mod settings;
pub mod transfer_method;
pub mod waiting;

mod facts;
mod hung_task;
mod placement;
mod plan_builder;
mod progress;
mod shard_health;
mod steps;
mod transfer_limits;

pub use action::PlannedAction;
pub use hung_task::{hung_task, may_be_unready};
pub use plan::{RepairPlan, plan_permissions, plan_repairs};
