//! A local ECS simulator that runs real entrypoints and Qdrants on loopback addresses and injects faults.
//!
//! `ecs` starts and replaces tasks, `dns` and `efs` simulate the services they depend on, `observe` samples their
//! state, `scenarios` inject faults, `verdict` checks invariants, and `report` presents the results. `tiers` runs
//! many cases and the other checks side by side.

use std::sync::{Mutex, MutexGuard, PoisonError};

// Only its features matter: they let this program share one build with the tests.
use features as _;

mod bench;
pub mod cli;
mod direct;
mod ecs;
mod efs;
mod histories;
mod http;
mod observe;
mod older;
mod report;
mod run;
mod scenario;
mod scenarios;
mod template;
mod tiers;
mod timeline;
pub mod timing;
mod tools;
mod verdict;
mod world;

/// Locks the mutex even if it is poisoned: these mutexes only guard bookkeeping.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
