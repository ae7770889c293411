//! How full the file systems are. One that hangs, as EFS may, is unknown until it answers, and is asked by
//! one thread at a time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use planner::capacity::Level;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;

/// How long an answer is waited for; a later one is taken at the next look.
const PATIENCE: Duration = Duration::from_millis(500);

/// What a directory is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Qdrant's data.
    Storage,
    /// Temporary files.
    Temporary,
    /// Where backups are kept, when that is a directory.
    Repository,
}

impl Place {
    /// In a label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::Temporary => "temporary",
            Self::Repository => "repository",
        }
    }
}

/// One file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// All of it, in bytes.
    pub size: u64,
    /// What Qdrant may still write.
    pub free: u64,
    /// All inodes; 0 where they are not counted.
    pub inodes: u64,
    /// Those that are free.
    pub inodes_free: u64,
}

impl Disk {
    /// As a level. What is kept for the superuser counts as used.
    pub fn level(&self) -> Level {
        Level {
            used: self.size.saturating_sub(self.free),
            size: self.size,
        }
    }
}

/// The directories that are looked at.
#[derive(Debug)]
pub(crate) struct Disks {
    all: Vec<(Place, PathBuf, Asked)>,
}

/// A question that is not answered yet.
type Asked = Option<JoinHandle<Option<Disk>>>;

impl Disks {
    /// These.
    pub(crate) fn new(all: impl IntoIterator<Item = (Place, PathBuf)>) -> Self {
        let all = all.into_iter().map(|(place, path)| (place, path, None));
        Self { all: all.collect() }
    }

    /// Those that answer now.
    pub(crate) async fn look(&mut self) -> BTreeMap<Place, Disk> {
        let mut found = BTreeMap::new();
        for (place, path, asked) in &mut self.all {
            let asking = asked.get_or_insert_with(|| {
                let path = path.clone();
                tokio::task::spawn_blocking(move || space(&path))
            });
            if let Ok(answer) = tokio::time::timeout(PATIENCE, asking).await {
                *asked = None;
                if let Ok(Some(disk)) = answer {
                    found.insert(*place, disk);
                }
            }
        }
        found
    }
}

/// The nearest directory above that exists is on the same file system as what will be made below it.
fn space(path: &Path) -> Option<Disk> {
    let there = path.ancestors().find(|path| path.exists())?;
    let stat = statvfs(there).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    Some(Disk {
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
    async fn a_directory_that_is_not_there_yet_is_on_the_disk_above_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut disks = Disks::new([
            (Place::Storage, folder.path().to_owned()),
            (Place::Temporary, folder.path().join("not/yet")),
        ]);
        // A look leaves out a disk that answers late; a later one has it.
        let both = async {
            loop {
                match disks.look().await {
                    found if found.len() >= 2 => break found,
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        let found = tokio::time::timeout(PATIENCE * 60, both).await.unwrap();
        let size = |place| found.get(&place).unwrap().size;
        assert!(size(Place::Storage) > 0);
        assert_eq!(size(Place::Storage), size(Place::Temporary));
        assert!(!found.contains_key(&Place::Repository));
    }
}
