//! The membership decisions that each task makes for itself: bootstrap, join, fence, recover the quorum, or wait.

pub(crate) mod claimant;
pub(crate) mod clean_shutdown;
pub(crate) mod decide;
pub(crate) mod duties;
pub(crate) mod evidence;
pub(crate) mod fence;
pub(crate) mod fencing;
pub mod health;
pub(crate) mod joiner;
pub(crate) mod layout;
pub(crate) mod may_bootstrap;
pub(crate) mod member;
pub mod memory;
pub mod mixed_tls;
pub(crate) mod newcomer;
mod old_tasks;
pub mod outage;
pub(crate) mod own_removal;
pub(crate) mod quarantine;
pub(crate) mod quorum_recovery;
pub mod read_lease;
pub(crate) mod readiness;
pub mod rescue;
pub mod stale_records;
mod stopped_members;
pub(crate) mod suspension;
mod unreachable_timer;
