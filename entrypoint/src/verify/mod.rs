//! Verifies that the files of each backup exist, are intact and can be restored.
//!
//! `planner::verify::plan` decides which verification is due and which task runs it, and
//! `planner::verify::samples` evaluates test restores. A check that could not be carried out writes no record.
//!
//! | module | responsibility |
//! |---|---|
//! | [`scheduler`] | on the leader: assigns one verification at a time and tracks it |
//! | [`before_restore`] | finds the backup that must pass a test restore before disaster recovery |
//! | [`worker`] | on every task: runs the assigned verification and reports its progress |
//! | [`read`] | levels 0 and 1: all files of a backup are read |
//! | [`restore`] | level 2: one file is restored and compared |
//! | [`feed`], [`load`] | it is read, in parts if it is large, and loaded |
//! | [`write_log`] | with level 2: the file and the write log are compared with the next backup's samples |
//! | [`log_objects`] | on the leader: reads the new objects of the write log back |
//! | [`scratch`] | starting, identifying and stopping the temporary (scratch) Qdrant |
//! | [`scratch_folder`] | its directory on the local disk |
//! | [`capacity`] | how much disk and memory is available to it |
//!
//! * `said.proof.room` in `/v1/status` is the size of the largest shard that the task can test, some segments at a
//!   time. The temporary Qdrant is stopped if it uses more than half of the free memory.
//! * A failed test restore makes the collection unusable only for the Qdrant version that ran it.
//! * `backups_need_attention` names a shard that has had no successful test restore for a day and fits on no task,
//!   repeatedly gives no result, or is long overdue.
//! * For a collection without dense vectors, a test restore compares only the point count.
//! * A difference between a replayed log and its backup raises `verification_fails` on the testing task for up to six
//!   hours. A log that cannot be tested, as that of a shard which is tested in parts, raises no alarm.

mod before_restore;
mod capacity;
mod feed;
mod load;
mod log_objects;
mod read;
mod restore;
pub(crate) mod scheduler;
mod scratch;
pub(crate) mod scratch_folder;
#[cfg(test)]
mod tests;
pub(crate) mod worker;
mod write_log;

use planner::ids::TaskId;
use planner::records::verification::VerificationAssignment;
use planner::verify::plan::VerificationIntervals;
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio_util::task::AbortOnDropHandle;

use self::log_objects::LogObjectCheck;
use self::scheduler::VerificationScheduler;
use self::scratch::ScratchQdrantCommand;
use self::scratch_folder::ScratchFolder;
use self::worker::VerificationWorker;
use crate::backup::BackupStore;
use crate::backup::worker::BackupAssignment;
use crate::config::{Config, JobInterval};
use crate::events;
use crate::log::error_chain;
use crate::runtime::leader::{JobDriver, Leadership};
use crate::runtime::status::SharedState;

/// Owns the verification jobs. Dropping it stops them.
pub(crate) struct VerificationHandle {
    _scheduler: AbortOnDropHandle<()>,
    _verifier: AbortOnDropHandle<()>,
    _log_objects: AbortOnDropHandle<()>,
}

/// The parts of the running task that verification depends on.
pub(crate) struct Dependencies {
    pub backup_store: BackupStore,
    /// The client for the local Qdrant.
    pub client: Client,
    /// This task's ID.
    pub task: TaskId,
    /// The status that this task publishes.
    pub shared_state: channel::Sender<SharedState>,
    /// The running backup, if any. Verification reads slow down while there is one.
    pub running_backup: channel::Receiver<Option<BackupAssignment>>,
}

/// Starts the scheduler and the worker. Returns `None` if verification is disabled or the temporary Qdrant for test
/// restores cannot be set up.
pub(crate) fn start(
    config: &Config,
    parts: Dependencies,
    driver: &JobDriver,
    leadership: Leadership,
    orders: channel::Receiver<Option<VerificationAssignment>>,
) -> Option<VerificationHandle> {
    let JobInterval::Every(between) = config.verification else {
        return None;
    };
    let scratch_folder = ScratchFolder::beside_storage_dir(&config.qdrant.storage_path);
    let scratch_folder = scratch_folder.inspect_err(|why| {
        tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", error_chain(why));
    });
    let program = ScratchQdrantCommand::new(&config.qdrant_bin, std::env::vars_os());
    let program = program.inspect_err(|why| {
        tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", error_chain(why));
    });
    let (scratch_folder, program) = (scratch_folder.ok()?, program.ok()?);
    let pace = VerificationIntervals {
        tests_write_log: config.write_log_keep().is_some(),
        ..VerificationIntervals::from_pause(between)
    };
    let (client, store, shared_state) = (
        parts.client.clone(),
        parts.backup_store.clone(),
        parts.shared_state.clone(),
    );
    let scheduler = driver.spawn("verification", move || {
        VerificationScheduler::new(
            pace,
            client.clone(),
            store.clone(),
            shared_state.clone(),
            leadership.clone(),
        )
    });
    let store = parts.backup_store.clone();
    let shared_state = parts.shared_state.clone();
    let running_backup = parts.running_backup.clone();
    let log_objects = driver.spawn("write log verification", move || {
        LogObjectCheck::new(
            between,
            store.clone(),
            shared_state.clone(),
            running_backup.clone(),
        )
    });
    let verifier =
        VerificationWorker::new(parts, scratch_folder, program, pace.chunk_reread_interval());
    Some(VerificationHandle {
        _scheduler: scheduler,
        _log_objects: log_objects,
        _verifier: AbortOnDropHandle::new(tokio::spawn(verifier.run(orders))),
    })
}
