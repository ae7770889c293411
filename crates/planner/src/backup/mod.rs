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
//! | [`folder`], [`catalog`], [`deletions`] | nothing: they describe the state of each backup |
//!
//! # Special cases
//!
//! * Each shard is read from the same replica every time, because another one would deduplicate poorly. Only changed
//!   files are read, except the first time, once a day and after a failed upload.
//! * A shard is left out if it makes no progress for 30 minutes, or if its source stops. The next backup resumes the upload.
//! * Rebalancing waits for a backup, but repairs and drains do not. A scheduled backup that loses a source is repeated
//!   once if time permits.
//! * Point counts of shards with more than a million points are estimates.
//! * After the last collection is deleted, backups stop, and the existing ones are kept.
//! * A key's shards must have consecutive numbers, or the collection is left out. Only resharding produces gaps.
//! * The next task restores a single task's final backup immediately. A cluster first waits for
//!   `ENTRYPOINT_LOSS_TIMEOUT`.
//! * Tasks that start again with their disks abort an interrupted final backup.

pub mod catalog;
pub mod create;
pub mod deletions;
pub(crate) mod findings;
pub mod folder;
pub mod prune;
pub mod request;
pub mod schedule;
pub mod scheduler;
pub mod write_log;
