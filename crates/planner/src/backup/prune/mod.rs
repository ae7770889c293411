//! Pruning: which backups are retained and why, and which data is removed along with the expired backups.

pub mod leftovers;
pub mod manual;
pub mod needed;
pub mod reasons;
pub mod repository;
pub mod retention;
