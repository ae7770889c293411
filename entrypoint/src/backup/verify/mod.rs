//! Verifies backups: whether their files are still there and complete, and can be restored.
//!
//! Which verification is due, who does it and what a comparison says is decided by
//! `planner::backup::verify::plan` and `planner::backup::verify::samples`. What could not be looked
//! at is no finding, and makes no record.
//!
//! | module | owns |
//! |---|---|
//! | [`scheduler`] | beside the controller: orders one verification after the other, and follows it |
//! | [`before_restore`] | which backup the restore of everything waits for |
//! | [`doubted_packs`] | which packs of the repository are missing or corrupt |
//! | [`worker`] | a task's own part: does what it is told, and says how far it is |
//! | [`read`] | levels 0 and 1: all files of a backup are read |
//! | [`restore`] | level 2: one file is restored and compared |
//! | [`scratch`] | the scratch Qdrant: how it is started, told from others, and ended |
//! | [`scratch_folder`] | its folder on the local disk |
//! | [`room`] | how much disk and memory there is for it |
//! | [`throttle`] | how fast files are read |

mod before_restore;
mod doubted_packs;
pub(super) mod read;
pub(super) mod restore;
mod room;
pub(crate) mod scheduler;
mod scratch;
pub(crate) mod scratch_folder;
pub(crate) mod throttle;
pub(crate) mod worker;

use planner::backup::verify::plan::{VerificationOrder, VerificationPace};
use planner::ids::TaskId;
use qdrant_api::Client;
use tokio::sync::watch as channel;
use tokio_util::task::AbortOnDropHandle;

use self::scheduler::VerificationScheduler;
use self::scratch::Program;
use self::scratch_folder::ScratchFolder;
use self::worker::Verifier;
use super::BackupStore;
use super::worker::BackupCall;
use crate::config::{Config, Period};
use crate::events;
use crate::log::chain;
use crate::runtime::leader::{self, Leadership};
use crate::runtime::status::Board;

/// What verifies backups in a running task.
pub(crate) struct Verification {
    _scheduler: AbortOnDropHandle<()>,
    _verifier: AbortOnDropHandle<()>,
}

/// What it needs of the task.
pub(crate) struct Parts {
    /// The backups.
    pub backup_store: BackupStore,
    /// Asks our own Qdrant.
    pub client: Client,
    /// Our task.
    pub task: TaskId,
    /// What we say.
    pub board: channel::Sender<Board>,
    /// Whether a backup is being made.
    pub calls: channel::Receiver<Option<BackupCall>>,
}

/// Starts both sides; `None` where nothing is to be verified, or no scratch Qdrant could ever be.
pub(crate) fn start(
    config: &Config,
    parts: Parts,
    posts: Leadership,
    orders: channel::Receiver<Option<VerificationOrder>>,
) -> Option<Verification> {
    let Period::Every(between) = config.verification else {
        return None;
    };
    let site = ScratchFolder::beside(&config.qdrant.storage_path);
    let site = site.inspect_err(|why| {
        tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", chain(why));
    });
    let program = Program::new(&config.qdrant_bin, std::env::vars_os());
    let program = program.inspect_err(|why| {
        tracing::warn!(event = events::VERIFICATION_SCRATCH, "{}", chain(why));
    });
    let (site, program) = (site.ok()?, program.ok()?);
    let pace = VerificationPace::of(between);
    let (mode, client, store, board) = (
        config.heal,
        parts.client.clone(),
        parts.backup_store.clone(),
        parts.board.clone(),
    );
    let scheduler = leader::spawn(&posts.clone(), move || {
        VerificationScheduler::new(
            pace,
            mode,
            client.clone(),
            store.clone(),
            board.clone(),
            posts.clone(),
        )
    });
    let verifier = Verifier::new(parts, site, program, pace.chunk_again());
    Some(Verification {
        _scheduler: scheduler,
        _verifier: AbortOnDropHandle::new(tokio::spawn(verifier.run(orders))),
    })
}
