//! Test support for stores.

pub(crate) mod slow_bucket;

pub(crate) use store::testing::{Fault, FaultyStore, Gate, files, key, moto};
