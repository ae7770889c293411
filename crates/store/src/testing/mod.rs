//! Shared test support for stores: the conformance suite for every [`super::Store`], and a fault-injecting decorator.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_in_result,
    clippy::unwrap_used,
    reason = "only tests use it"
)]

#[cfg(test)]
pub(crate) mod conformance;
mod faulty;
#[cfg(test)]
mod hashing;
pub mod moto;

use std::path::{Path, PathBuf};

pub use faulty::{Chooser, Fault, FaultyStore, Gate};
#[cfg(test)]
pub(crate) use hashing::HashingWriter;

use super::Key;

/// Builds a key from a literal, panicking if it is invalid.
pub fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

/// All files in `directory` and below it.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let inside = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    let entries = std::fs::read_dir(directory).unwrap();
    entries.flat_map(|it| inside(it.unwrap().path())).collect()
}
