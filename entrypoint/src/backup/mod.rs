//! The I/O side of backups: gathers the inputs of `planner::backup` and carries out its decisions.
//!
//! Every store call has a deadline, and every record is validated by `planner::records::backup::read`. All backup
//! state is in the store, so the next leader resumes from there.
//!
//! | module | responsibility |
//! |---|---|
//! | [`store`] | [`BackupStore`]: lists backups, and reads and writes their records and files |
//! | [`folder`] | reads one backup for retention, restore and completion |
//! | [`catalog`] | reads all backups |
//! | [`mod@file`] | [`file::FileWriter`], [`FileReader`]: stream one shard into or out of a backup |
//! | [`error`] | error types with one-line messages |
//! | [`current_assignment`] | the backup that this task takes part in, updated by the reconcile loop |
//! | [`worker`] | backs up the shards that a plan assigns to this task |
//! | [`scheduler`] | on the leader: starts backups when they are due, and tracks them |
//! | [`final_backup`] | the final backup before the whole cluster stops |
//! | [`restore_records`] | what backups must know about a restore |
//! | [`request`] | backup requests, stored in Qdrant's cluster metadata |
//! | `wait_log` | rate-limits log messages about waiting |
//! | [`run`] | runs one backup from plan to manifest, for the scheduler and the final backup |
//! | `cluster_settings` | quotas and replica counts, which are not part of a collection's description |
//! | `commit_watch` | skips polling for requests while Raft commits nothing |
//! | `cluster_view` | the view of the cluster for the scheduler and the restorer |
//! | [`prune`] | deletes expired backups |
//! | `repository` | the restic repository in the store, which holds the shards if enabled |
//! | `increment` | builds a full snapshot in the repository from a shard's changes |
//! | `shard_memory` | which files of a replica are stored, and which are due to be read again |
//! | `shard_stream` | reads a replica's snapshot, and decides how long to wait for it |
//! | `repository_snapshots` | keeps one restic snapshot per backup; unreferenced data is pruned |
//! | `sample_points` | samples points of a shard to compare with a test restore |
//! | `upload_records` | the records of accepted uploads |
//! | [`check_files`] | checks the files of a backup against its manifest |
//! | [`throttle`] | limits how fast those files are read |
//! | `suspect_packs` | which packs of the repository are missing or corrupt |
//! | [`inventory`] | lists, describes and verifies backups for the commands and the control port |
//! | [`delete`] | deletes a manual backup on request |
//! | [`expiry`] | deletes a manual backup at a time that an operator has set |
//! | [`export`] | streams a collection of a backup as one of Qdrant's collection snapshots |
//! | [`import`] | stores such a snapshot from a client as a backup |
//! | [`write_log`] | ships the writes between backups, and folds them into a backup |
//! | [`pin`] | protects a backup from deletion |

pub(crate) mod catalog;
pub(crate) mod check_files;
pub(crate) mod cluster_settings;
pub(crate) mod cluster_view;
pub(crate) mod commit_watch;
pub(crate) mod current_assignment;
pub(crate) mod delete;
pub(crate) mod describe_collection;
pub(crate) mod error;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod file;
pub(crate) mod final_backup;
pub(crate) mod folder;
pub(crate) mod import;
pub(crate) mod inventory;
pub(crate) mod pin;
pub(crate) mod prune;
pub(crate) mod recovery_losses;
pub(crate) mod request;
pub(crate) mod restore_records;
pub(crate) mod run;
pub(crate) mod sample_points;
pub(crate) mod scheduler;
pub(crate) mod store;
pub(crate) mod throttle;
pub(crate) mod wait_log;
pub(crate) mod worker;
pub(crate) mod write_log;

mod increment;
mod prune_repository;
mod record_blobs;
mod repository;
mod repository_snapshots;
mod shard_memory;
mod shard_stream;
mod suspect_packs;
#[cfg(test)]
pub(crate) mod tests;
mod upload_records;

use planner::backup::prune::retention;
use planner::ids::{StoreId, TaskId};
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::{self, BackupFolderEntry};
use planner::records::backup::{FORMAT, Tombstone};
use planner::time::Utc;

pub(crate) use self::error::{BackupStoreError, FileError};
pub(crate) use self::file::FileReader;
pub use self::increment::LocalShard;
pub use self::repository::BackupRepository;
pub(crate) use self::store::BackupStore;
pub use ::repository::OPEN;

use crate::config::{BackupInterval, Config};
use crate::store::{BadKey, Key};

/// The store key of an entry in a backup. The key is always inside that backup's directory.
fn key(backup: BackupId, entry: BackupFolderEntry) -> Result<Key, BadKey> {
    Key::new(format!(
        "{}/{}",
        layout::backup_folder(backup),
        entry.path()
    ))
}

/// Builds the record that marks a backup as being deleted.
fn tombstone(backup: BackupId, cluster: &StoreId, task: &TaskId, at: Utc, why: &str) -> Tombstone {
    Tombstone {
        format: FORMAT,
        backup,
        store_id: cluster.clone(),
        at,
        task: task.clone(),
        why: why.to_owned(),
    }
}

/// The backup interval and retention policy, or `None` if backups are disabled.
pub(crate) fn retention_settings(config: &Config) -> Option<retention::RetentionSettings> {
    let BackupInterval::Every(backup_interval) = config.backups else {
        return None;
    };
    Some(retention::RetentionSettings {
        backup_interval,
        keep_all_for: config.keep_all,
        hourly: config.keep_hourly.into(),
        daily: config.keep_daily.into(),
        monthly: config.keep_monthly.into(),
        ..Default::default()
    })
}
