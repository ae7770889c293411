//! Tests the backup store on a real directory, through a store wrapper that injects faults.

mod ageing;
mod backups;
mod by_collection;
mod check;
mod increments;
mod looking;
mod pinning;
mod pruning;
mod records;
pub(crate) mod repository;
mod s3;
pub(crate) mod sample;
mod stalls;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::BackupStore;
use crate::store::testing::FaultyStore;
use crate::store::{DirectoryStore, Store};

/// The timeout for tests in which a call hangs. Long enough for all other calls, even on a busy disk.
pub(crate) const SHORT: Duration = Duration::from_secs(1);
/// The timeout for tests in which no call hangs.
pub(crate) const LONG: Duration = Duration::from_secs(20);

pub(crate) struct Bench {
    pub(crate) dir: TempDir,
    pub(crate) store: Arc<FaultyStore>,
    pub(crate) backup_store: BackupStore,
}

pub(crate) fn bench(timeout: Duration) -> Bench {
    let dir = TempDir::new().unwrap();
    let store = FaultyStore::new(Arc::new(DirectoryStore::new(dir.path())));
    let backup_store = BackupStore::new(
        Arc::clone(&store) as Arc<dyn Store>,
        timeout,
        crate::backup::OPEN,
    );
    Bench {
        dir,
        store,
        backup_store,
    }
}

impl Bench {
    /// A second backup store on the same directory, as another task would have.
    pub(crate) fn other(&self) -> BackupStore {
        BackupStore::new(
            Arc::new(DirectoryStore::new(self.dir.path())),
            LONG,
            crate::backup::OPEN,
        )
    }

    /// A path within the sample backup's directory.
    pub(crate) fn path(&self, of: &str) -> PathBuf {
        let backup = self.dir.path().join("sets").join(sample::SET);
        backup.join(of)
    }

    /// Writes a file into the sample backup's directory.
    pub(crate) fn lay(&self, at: &str, content: &[u8]) {
        let path = self.path(at);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// All files in the store, including hidden ones.
    pub(crate) fn files(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut ahead = vec![self.dir.path().to_path_buf()];
        while let Some(dir) = ahead.pop() {
            for entry in fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    ahead.push(path);
                } else {
                    let below = path.strip_prefix(self.dir.path()).unwrap();
                    found.push(below.to_str().unwrap().to_owned());
                }
            }
        }
        found.sort();
        found
    }

    /// Waits until no store operation is past its timeout.
    pub(crate) async fn until_free(&self) {
        let end = Instant::now() + LONG;
        while !self.backup_store.hung_calls().is_empty() {
            assert!(
                Instant::now() < end,
                "stuck: {:?}",
                self.backup_store.hung_calls()
            );
            tokio::task::yield_now().await;
        }
    }
}
