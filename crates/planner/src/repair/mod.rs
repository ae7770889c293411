//! The repair planner: decides how the controller removes dead peers, replaces missing replicas and spreads them
//! across zones.
//!
//! [`plan_repairs`] takes the cluster state observed by the Raft leader's task and returns the next actions, the
//! reasons why others must wait, and a report. It has no side effects. Its steps run in order of urgency; see
//! [`mod@plan`] for the list.
//!
//! | module | responsibility |
//! |---|---|
//! | [`liveness_tracker`] | failure detection: whether a peer is alive, hung, unsure or dead |
//! | [`guard`] | the precondition of every action, checked when planning and again before execution |
//! | [`action`] | the possible actions and their reasons |
//! | [`mod@transfer_method`] | the choice of shard transfer method |
//! | [`mod@plan`] | the choice of the next actions |
//! | [`wait_reason`] | the reasons why an action must wait |
//! | [`shortage`] | the disk space or memory that is missing for replicas |
//! | [`memory`] | pending actions, backoff after failures, and timers |
//! | [`remaining_work`] | the termination measure that every action decreases |
//! | [`alarms`] | alarms for lost shards and stuck repairs |
//! | [`divergence`], [`content`] | Active replicas that differ in their clocks, or in their points |
//! | [`clock_gaps`] | which missing writes are still in flight |
//! | [`saved_points`] | when the values that a repair has saved expire, and may be put back |
//! | [`extra_replicas`] | extra replicas left after a replaced one came back |
//! | [`task_allowed_to_be_unready()`] | which task with a hung Qdrant may report unready |
//! | [`report`] | the summary of one iteration, for status output and metrics |
//!
//! The planner must never act on unknown state, drop a last replica, remove a peer that may be alive, or make two
//! concurrent changes to one shard. `tests/models/repair` checks these invariants.
//!
//! # Thresholds
//!
//! * Disk and memory reserve for repairs, drains and zone moves: 10 %, at most 8 GiB.
//! * The reserve for rebalancing: 15 %, at most 12 GiB.
//! * Disk reserve for a last healthy replica or a manual restore: 5 %, at most 4 GiB.
//! * Disk reserve for a replica that only a stopping task has: 1 %, at most 256 MiB.
//! * An overloaded disk: 20 % above the mean, plus 5 % of the smallest disk (at most 2 GiB).
//! * Concurrent transfers per peer: one; 16 for shards up to 64 MiB.
//! * A busy task, limited to one move: from 85 % CPU until below 70 %.
//! * A node's time spent on comparisons: a sixteenth; a third for suspect shards.
//! * Their share of strict mode's rate limits: 5 % of reads, 25 % of writes.
//! * `.entrypoint/reserve`, freed when the disk is full: 1 %, at most 32 MiB.

pub mod action;
pub mod alarms;
pub mod clock_gaps;
pub mod content;
pub mod divergence;
pub mod extra_replicas;
pub mod guard;
pub mod liveness_tracker;
pub mod memory;
pub mod peer_capacity;
pub mod plan;
pub mod refusal;
pub mod remaining_work;
pub mod report;
pub mod saved_points;
pub mod settings;
pub mod shortage;
pub mod transfer_method;
pub mod under_replication;
pub mod wait_reason;

mod cluster_counts;
mod expected_effect;
mod hung_task;
mod placement;
mod plan_builder;
mod progress;
mod shard_health;
mod size_balance;
mod steps;
mod transfer_limits;
mod workload;

pub use action::PlannedAction;
pub(crate) use cluster_counts::moves_await_shard_sizes;
pub use hung_task::{hung_task, task_allowed_to_be_unready};
pub use plan::{RepairPlan, plan_admissions_only, plan_repairs};
