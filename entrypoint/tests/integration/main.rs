//! Tests the binary and the public parts of the library.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_in_result,
    clippy::unwrap_used,
    reason = "tests and their helpers may fail loudly"
)]

#[path = "../../src/assets.rs"]
mod assets;
mod calm_rounds;
mod child_lifecycle;
mod child_supervisor;
mod child_support;
mod cli;
mod config_docs;
mod config_env;
mod config_props;
mod descriptors;
mod dns;
mod page_in_browser;
mod page_text;
mod qdrant_shard_stream;
mod stays_up;
mod watching_docs;
