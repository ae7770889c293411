//! ECS in a box: real entrypoints and Qdrants on loopback addresses, with faults and verdicts.
//!
//! `ecs` starts and replaces tasks, `dns` and `efs` are what they find around them, `observe`
//! watches all of it, `scenarios` make it a bad day, `verdict` judges, `report` shows.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod bench;
pub mod cli;
mod direct;
pub mod dns;
mod ecs;
mod efs;
mod observe;
mod older;
mod report;
mod run;
mod scenario;
mod scenarios;
pub mod standin;
mod template;
mod timeline;
pub mod timing;
mod tools;
mod verdict;
mod world;

/// Locks, also after a panic elsewhere: what we guard is only bookkeeping.
pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
