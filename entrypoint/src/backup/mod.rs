//! Backups in the running task: observes what `planner::backup` decides about, and carries it out.
//!
//! It moves records and files between the async side and the store, each call within its deadline,
//! and believes nothing that `planner::records::backup::read` refuses. All that is remembered of
//! backups is in the store: whoever leads next goes on from there.
//!
//! | module | owns |
//! |---|---|
//! | [`store`] | [`BackupStore`]: the backups, their records, what is in each |
//! | [`folder`] | what retention, restore and the end of a backup read of one backup |
//! | [`catalog`] | the same of all backups |
//! | [`file`] | [`FileWriter`], [`FileReader`]: one shard on its way into a backup, or out of it |
//! | [`error`] | what can go wrong, as one line each |
//! | [`current_work`] | which backup this task has a part in, as the rounds hear it |
//! | [`worker`] | a task's own part: the shards that a plan names it for |
//! | [`scheduler`] | beside the controller: when a backup is due, and what becomes of it |
//! | [`final_backup`] | the final backup of a task with which everything ends |
//! | [`restore`] | beside the controller: brings back everything after a total loss, and what a person asked for |
//! | [`restore_request`] | what people ask for about restores, in Qdrant's key map |
//! | [`request`] | a request for a backup, in Qdrant's key map |
//! | `announced_wait` | what somebody waits for, logged once in a while |
//! | [`run`] | one backup from plan to manifest, for the scheduler and the final backup |
//! | `cluster_settings` | quotas and numbers of copies, which no collection's description has |
//! | `idle` | no questions for requests while Raft stands still |
//! | `cluster_view` | the cluster as scheduler and restorer see it |
//! | [`prune`] | which backups go, and how |
//! | `repository` | the backup repository in the store, which holds the shards where that is chosen |
//! | `increment` | what has changed of a shard becomes a full snapshot there |
//! | `repository_snapshots` | one snapshot for each backup in it; the rest is pruned |
//! | [`serve_file`] | a file of a backup for this task's own Qdrant, through the control port |
//! | `other_store` | another cluster's store, opened read-only for a restore |
//! | [`serve_other_store`] | files from that store for this task's Qdrant |
//! | [`verify`] | verification: files are read again, and restored into a scratch Qdrant |
//! | `sample_points` | some points of a shard, for the comparison with what is restored |
//! | [`check_files`] | whether the files of a backup are what its manifest says |
//! | [`pin`] | protects a backup from deletion |

pub mod archive;
pub(crate) mod catalog;
pub(crate) mod check_files;
pub(crate) mod current_work;
pub(crate) mod error;
pub(crate) mod file;
pub(crate) mod final_backup;
pub(crate) mod folder;
pub(crate) mod pin;
pub(crate) mod prune;
pub(crate) mod request;
pub(crate) mod restore;
pub mod restore_request;
pub(crate) mod run;
pub(crate) mod scheduler;
pub(crate) mod serve_file;
pub(crate) mod serve_other_store;
pub(crate) mod store;
pub(crate) mod verify;
pub(crate) mod worker;

mod announced_wait;
mod cluster_settings;
mod cluster_view;
mod describe_collection;
mod idle;
mod increment;
mod left_out;
mod other_store;
mod prune_repository;
mod record_blobs;
mod repository;
mod repository_snapshots;
mod sample_points;
#[cfg(test)]
pub(crate) mod tests;

use planner::backup::prune::retention;
use planner::ids::{StoreId, TaskId};
use planner::records::backup::ids::BackupId;
use planner::records::backup::layout::{self, BackupEntry};
use planner::records::backup::{FORMAT, Tombstone};
use planner::time::Utc;

pub(crate) use self::error::{BackupStoreError, FileError};
pub(crate) use self::file::FileReader;
pub(crate) use self::other_store::RestoreSources;
pub use self::repository::BackupRepository;
pub(crate) use self::store::BackupStore;
pub use ::repository::OPEN;

use crate::config::{BackupInterval, Config};
use crate::store::{BadKey, Key};

/// The key of a thing in a backup. The only way to name something in the store from here, so that
/// nothing outside of a backup can be.
fn key(backup: BackupId, entry: BackupEntry) -> Result<Key, BadKey> {
    Key::new(format!(
        "{}/{}",
        layout::backup_folder(backup),
        entry.path()
    ))
}

/// That a backup is being deleted.
fn tombstone(backup: BackupId, cluster: &StoreId, task: &TaskId, at: Utc, why: &str) -> Tombstone {
    Tombstone {
        format: FORMAT,
        backup,
        cluster: cluster.clone(),
        at,
        task: task.clone(),
        why: why.to_owned(),
    }
}

/// The wall clock; `None` while it is before 1970 or after what a backup can be named after.
fn now() -> Option<Utc> {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Utc::from_unix(since.ok()?.as_secs())
}

/// When backups are made and how long they are kept; `None` where none are.
pub(crate) fn retention_settings(config: &Config) -> Option<retention::RetentionSettings> {
    let BackupInterval::Every(interval) = config.backups else {
        return None;
    };
    Some(retention::RetentionSettings {
        interval,
        all_for: config.keep_all,
        hourly: config.keep_hourly.into(),
        daily: config.keep_daily.into(),
        monthly: config.keep_monthly.into(),
        ..Default::default()
    })
}
