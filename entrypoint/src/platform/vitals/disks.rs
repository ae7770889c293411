//! Measures file system usage. A file system that hangs, as EFS can, is omitted until it responds, and blocks at most
//! one thread.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use planner::records::Usage;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

/// How long to wait for `statvfs`. A later result is picked up by the next sample.
const TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryRole {
    /// Qdrant's data.
    Storage,
    Temporary,
    /// The store that holds the backups, if it is a directory.
    #[serde(rename = "repository")]
    BackupStore,
}

impl DirectoryRole {
    /// The name of this directory's role, for use as a metric label value.
    pub fn name(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::Temporary => "temporary",
            Self::BackupStore => "repository",
        }
    }
}

/// The capacity and free space of one file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// Total size in bytes.
    pub size: u64,
    /// Bytes available to unprivileged processes such as Qdrant.
    pub free: u64,
    /// Total inodes, or 0 if the file system does not report them.
    pub inodes: u64,
    /// Inodes available to unprivileged processes.
    pub inodes_free: u64,
}

impl DiskSpace {
    /// Used and total bytes. Space reserved for root counts as used.
    pub fn used_and_total_bytes(&self) -> Usage {
        Usage {
            used_bytes: self.size.saturating_sub(self.free),
            total_bytes: self.size,
        }
    }
}

/// The directories whose file systems are monitored.
#[derive(Debug)]
pub(crate) struct MonitoredDirectories {
    all: Vec<(DirectoryRole, PathBuf, PendingStat)>,
}

/// A `statvfs` call that has not returned yet.
type PendingStat = Option<JoinHandle<Option<DiskSpace>>>;

impl MonitoredDirectories {
    pub(crate) fn new(all: impl IntoIterator<Item = (DirectoryRole, PathBuf)>) -> Self {
        let all = all.into_iter().map(|(place, path)| (place, path, None));
        Self { all: all.collect() }
    }

    /// Returns the usage of the file systems that respond in time.
    pub(crate) async fn observe(&mut self) -> BTreeMap<DirectoryRole, DiskSpace> {
        let mut found = BTreeMap::new();
        for (place, path, pending) in &mut self.all {
            let running = pending.get_or_insert_with(|| {
                let path = path.clone();
                tokio::task::spawn_blocking(move || disk_space(&path))
            });
            if let Ok(answer) = tokio::time::timeout(TIMEOUT, running).await {
                *pending = None;
                if let Ok(Some(disk)) = answer {
                    found.insert(*place, disk);
                }
            }
        }
        found
    }
}

/// Measures the file system that contains `path`. If `path` does not exist yet, uses its nearest existing ancestor.
pub(crate) fn disk_space(path: &Path) -> Option<DiskSpace> {
    let existing = path.ancestors().find(|path| path.exists())?;
    let stat = statvfs(existing).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(DiskSpace {
        size: bytes(stat.blocks()),
        free: bytes(stat.blocks_available()),
        inodes: stat.files(),
        inodes_free: stat.files_available(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_directory_uses_its_parents_file_system() {
        let folder = tempfile::tempdir().unwrap();
        let mut disks = MonitoredDirectories::new([
            (DirectoryRole::Storage, folder.path().to_owned()),
            (DirectoryRole::Temporary, folder.path().join("not/yet")),
        ]);
        // A sample omits a disk that responds late, so retry until both are present.
        let both = async {
            loop {
                match disks.observe().await {
                    found if found.len() >= 2 => break found,
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        let found = tokio::time::timeout(TIMEOUT * 60, both).await.unwrap();
        let size = |place| found.get(&place).unwrap().size;
        assert!(size(DirectoryRole::Storage) > 0);
        assert_eq!(size(DirectoryRole::Storage), size(DirectoryRole::Temporary));
        assert!(!found.contains_key(&DirectoryRole::BackupStore));
    }
}
