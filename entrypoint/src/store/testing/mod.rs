//! Shared test support for stores: the conformance suite for every [`super::Store`], and a fault-injecting decorator.

pub(crate) mod conformance;
mod faulty;
pub(crate) mod moto;
pub(crate) mod slow_bucket;

pub(crate) use faulty::{Fault, FaultyStore, Gate};

use super::Key;

/// Builds a key from a literal, panicking if it is invalid.
pub(crate) fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}
