//! An operator's view of the backups. A command inside a task and a route of the control port both use it. It reads
//! only the store, so it works on any task, and without a running task.

mod collections;
mod details;
mod labels;
mod list;
mod request_progress;
mod verification;

use std::sync::Arc;

use planner::backup::prune::retention::RetentionSettings;
use tokio::sync::Mutex;

pub(crate) use self::collections::{CollectionBackup, mark_drops};
pub(crate) use self::details::BackupDetails;
pub(crate) use self::list::{CatalogResponse, ListedBackup};
pub(crate) use self::request_progress::{RequestProgress, RequestState, state_of_backup};
pub(crate) use self::verification::{Verdict, VerificationStreamLine, Verified};
use super::{BackupStore, retention_settings};
use crate::config::Config;

/// Lists, describes and verifies backups. Each kind of long read runs one at a time, so that clients cannot queue up
/// store calls ahead of a running backup. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Inventory {
    store: BackupStore,
    retention: Option<Arc<RetentionSettings>>,
    listing: Arc<Mutex<()>>,
    verifying: Arc<Mutex<()>>,
    searching: Arc<Mutex<()>>,
    has_write_log: bool,
}

impl Inventory {
    pub(crate) fn new(config: &Config, store: BackupStore) -> Self {
        Self {
            store,
            retention: retention_settings(config).map(Arc::new),
            listing: Arc::default(),
            verifying: Arc::default(),
            searching: Arc::default(),
            has_write_log: config.write_log_keep().is_some(),
        }
    }

    pub(crate) fn store(&self) -> &BackupStore {
        &self.store
    }
}
