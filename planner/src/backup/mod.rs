//! Backup decisions: scheduling, source selection, retention and the write log.
//!
//! A backup is a directory of write-once files, and its manifest is written last. A directory without a manifest is
//! therefore not a backup, no matter when a task crashed, and two controllers cannot disagree about it. All decisions
//! are based on what was read from the store and observed in the cluster. `docs/backups.md` is the user guide, and
//! [`crate::records::backup`] defines the records.
//!
//! | module | decides |
//! |---|---|
//! | [`schedule`], [`request`] | when a backup is due: on schedule or on request |
//! | [`scheduler`] | which of the due backups starts |
//! | [`create`] | which replica of each shard is read, and what the manifest contains |
//! | [`prune`] | which backups are kept, and why |
//! | [`write_log`] | how backups and the log are folded into a newer backup |
//! | [`folder`], [`catalog`] | nothing: they describe the state of each backup |

pub mod catalog;
pub mod create;
pub(crate) mod findings;
pub mod folder;
pub mod prune;
pub mod request;
pub mod schedule;
pub mod scheduler;
pub mod write_log;
