//! The backup store on a real directory, through a store that misbehaves on demand: records in
//! [`records`], complete backups in [`backups`], their pins in [`pinning`], their end in
//! [`pruning`], files of shards in [`files`], how they are lent in [`lend`] and read again in
//! [`check`] and [`proving`], what a look that missed something is worth in [`looking`], shards in
//! the backup repository in [`repository`], and all of it on S3 in [`s3`].

mod backups;
mod check;
mod files;
mod increments;
mod lend;
mod looking;
mod other_store;
mod pinning;
mod pruning;
mod records;
mod repository;
mod s3;
pub(crate) mod sample;
mod verifying;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::BackupStore;
use crate::store::testing::FaultyStore;
use crate::store::{DirectoryStore, Store};

/// For calls that hang; long enough for every other one, also where the disk is busy.
const SHORT: Duration = Duration::from_secs(1);
/// For calls that do not.
pub(super) const LONG: Duration = Duration::from_secs(20);

pub(super) struct Bench {
    pub(super) dir: TempDir,
    store: Arc<FaultyStore>,
    pub(super) backup_store: BackupStore,
}

pub(super) fn bench(patience: Duration) -> Bench {
    let dir = TempDir::new().unwrap();
    let store = FaultyStore::new(Arc::new(DirectoryStore::new(dir.path())));
    let backup_store = BackupStore::new(
        Arc::clone(&store) as Arc<dyn Store>,
        patience,
        crate::backup::OPEN,
    );
    Bench {
        dir,
        store,
        backup_store,
    }
}

impl Bench {
    /// Another task's.
    fn other(&self) -> BackupStore {
        BackupStore::new(
            Arc::new(DirectoryStore::new(self.dir.path())),
            LONG,
            crate::backup::OPEN,
        )
    }

    /// A path in the sample's backup.
    fn path(&self, of: &str) -> PathBuf {
        let backup = self.dir.path().join("sets").join(sample::SET);
        backup.join(of)
    }

    /// Lays something into the sample's backup.
    fn lay(&self, at: &str, content: &[u8]) {
        let path = self.path(at);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// Every file below, hidden ones included.
    fn files(&self) -> Vec<String> {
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

    /// Waits until nothing is past its patience any more.
    async fn until_free(&self) {
        let end = Instant::now() + LONG;
        while !self.backup_store.stuck().is_empty() {
            assert!(
                Instant::now() < end,
                "stuck: {:?}",
                self.backup_store.stuck()
            );
            tokio::task::yield_now().await;
        }
    }
}
