//! Pruning: which backups retention keeps and why, and which data is removed with the others.

pub mod leftovers;
pub mod reasons;
pub mod repository;
pub mod retention;
