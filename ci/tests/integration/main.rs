//! Checks the repository's own files.

#![allow(
    clippy::unwrap_used,
    reason = "tests and their helpers may fail loudly"
)]

mod image_context;
mod licenses;
mod manual;
mod shared_build;
mod skips;
