//! Shared test support for stores: the conformance suite for every [`super::Store`], and a fault-injecting decorator.

pub(crate) mod conformance;
mod faulty;
pub(crate) mod moto;
pub(crate) mod slow_bucket;

use std::path::{Path, PathBuf};

pub(crate) use faulty::{Fault, FaultyStore, Gate};

use super::Key;

/// Builds a key from a literal, panicking if it is invalid.
pub(crate) fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

/// All files in `directory` and below it.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let inside = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    let entries = std::fs::read_dir(directory).unwrap();
    entries.flat_map(|it| inside(it.unwrap().path())).collect()
}
