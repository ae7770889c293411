//! Backups: when one is due, who copies what, how they are verified, which are kept, and which one
//! is restored.
//!
//! A backup is a folder of files that are written once, and its manifest comes last. So a folder
//! without a manifest is no backup, whoever died when, and two controllers cannot disagree.
//! Everything here is decided from what was read of the store and observed of the cluster;
//! `docs/backups.md` explains it for people. The records are in [`crate::records::backup`].
//!
//! | module | decides |
//! |---|---|
//! | [`schedule`], [`request`] | when a backup is due: by the clock, or because somebody asks |
//! | [`create`] | which copy of each shard is taken, and what the manifest says |
//! | [`verify`] | which backup is verified next, by whom, and what was found |
//! | [`prune`] | which backups are kept, and why |
//! | [`restore`] | which backup a restore uses, and its next step |
//! | [`folder`], [`catalog`] | nothing: they hold what is known of each backup |

pub mod catalog;
pub mod create;
pub mod folder;
pub mod prune;
pub mod request;
pub mod restore;
pub mod schedule;
pub mod verify;
