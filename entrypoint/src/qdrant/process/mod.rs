//! Starts, supervises and stops the Qdrant process under PID 1.
//!
//! This module only controls processes. It knows nothing about clusters, changes no files, and leaves restart decisions
//! to `planner::restart`.
//!
//! * [`spawn`] gives each child a dedicated thread that forks it and waits for it. `PR_SET_PDEATHSIG` is tied to the
//!   parent *thread*, so the child dies with the entrypoint regardless of how the async runtime manages its threads.
//! * Only that thread reaps the child. [`Reaper`], which reaps orphans when running as PID 1, skips it.
//! * Signaling and reaping take the same lock, so a signal can never hit a reused pid.

mod budget;
mod child;
mod error;
mod exit;
mod fork;
pub(crate) mod invocation;
mod orphans;
pub mod passthrough;
pub mod recovery;
mod spec;

pub use crate::platform::oom::{CgroupPaths, OomKilled};
pub use budget::{BadStopBudget, StopBudget};
pub use child::{Child, spawn};
pub use error::SpawnError;
pub use exit::{Exit, StopOutcome};
pub use orphans::Reaper;
pub use spec::{Environment, Output, SpawnSpec, Stdin};
