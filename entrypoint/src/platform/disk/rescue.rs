//! The files through which an operator's remedies reach a Qdrant that cannot start.
//!
//! A replica is set aside with the marker that Qdrant itself uses for one that it must not load. Its files and its
//! state in Raft stay as they are, so a task needs no agreement with the others, and can undo it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use planner::names::{CollectionName, ShardId, ShardRef};
use planner::records::{CrashCause, RaftEntryId};

use super::{
    Disk, DiskError, IoContext, LABEL_LIMIT, QUARANTINE, STATE_DIR, read_if_exists,
    remove_if_exists, replace_atomically, sync_dir,
};

/// The two files of patch `0026`.
const IN_PROGRESS: &str = "in_progress.json";
const SKIPPED: &str = "skipped_entries.json";
/// Tells our markers from Qdrant's, which are empty and mean that the replica's files are incomplete.
const OUR_MARKER: &[u8] = b"set aside by an operator\n";

/// A collection's directory, with its local replicas.
pub(crate) struct CollectionFiles {
    directory: PathBuf,
    loaded: Vec<ShardId>,
    set_aside: Vec<ShardId>,
}

fn marker(shard: ShardId) -> String {
    format!("shard_{shard}.initializing")
}

impl CollectionFiles {
    fn read(directory: PathBuf) -> Result<Self, DiskError> {
        let (mut loaded, mut set_aside) = (Vec::new(), Vec::new());
        for name in names_in(&directory)? {
            // Every peer has a directory for every shard, but only a holder has segments in it.
            let is_held = directory.join(&name).join("segments").exists();
            let (true, Ok(shard)) = (is_held, name.parse().map(ShardId)) else {
                continue;
            };
            match read_if_exists(&directory.join(marker(shard)), LABEL_LIMIT)? {
                None => loaded.push(shard),
                Some(text) if text == OUR_MARKER => set_aside.push(shard),
                Some(_) => {}
            }
        }
        Ok(Self {
            directory,
            loaded,
            set_aside,
        })
    }

    /// How many replicas Qdrant loads when it starts.
    pub(crate) fn loadable_replica_count(&self) -> usize {
        self.loaded.len()
    }

    pub(crate) fn set_aside(&self) -> Result<(), DiskError> {
        let mark =
            |shard: &ShardId| replace_atomically(&self.directory, &marker(*shard), OUR_MARKER);
        self.loaded.iter().try_for_each(mark)
    }

    pub(crate) fn undo_set_aside(&self) -> Result<(), DiskError> {
        for shard in &self.set_aside {
            remove_if_exists(&self.directory.join(marker(*shard)))?;
        }
        sync_dir(&self.directory)
    }
}

impl Disk {
    /// The work that Qdrant has begun and not finished.
    pub(crate) fn unfinished_qdrant_work(&self) -> Result<Option<CrashCause>, DiskError> {
        let bytes = read_if_exists(&self.storage.join(IN_PROGRESS), LABEL_LIMIT)?;
        // The file is incomplete while Qdrant writes it, and on a full disk.
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    pub(crate) fn clear_unfinished_work_marker(&self) -> Result<(), DiskError> {
        remove_if_exists(&self.storage.join(IN_PROGRESS))
    }

    /// Looks the name up among the directories, so that it is never interpreted as a path.
    pub(crate) fn find_collection(
        &self,
        name: &CollectionName,
    ) -> Result<Option<CollectionFiles>, DiskError> {
        let all = self.storage.join("collections");
        let found = names_in(&all)?.into_iter().find(|found| *found == name.0);
        let files = found.map(|found| CollectionFiles::read(all.join(found)));
        files.transpose()
    }

    /// The replicas that are set aside. `among` limits the search.
    ///
    /// An unreadable directory is logged, and keeps its replicas in `earlier`. It is no error, because Qdrant fails on
    /// it too, and the reconcile loop must go on to rebuild the node.
    pub(crate) fn list_set_aside_replicas(
        &self,
        among: Option<&BTreeSet<CollectionName>>,
        earlier: &BTreeSet<ShardRef>,
    ) -> BTreeSet<ShardRef> {
        let log = |error: &DiskError| {
            tracing::warn!(
                event = crate::events::ACTION_FAILED,
                "Cannot check for replicas that are set aside: {}",
                crate::log::error_chain(error)
            );
        };
        let all = self.storage.join("collections");
        let names = match among {
            Some(names) => names.clone(),
            None => match names_in(&all).inspect_err(log) {
                Ok(names) => names.into_iter().map(CollectionName).collect(),
                Err(_) => return earlier.clone(),
            },
        };
        let mut found = BTreeSet::new();
        for name in names {
            match CollectionFiles::read(all.join(&name.0)).inspect_err(log) {
                Ok(files) => found.extend(files.set_aside.into_iter().map(|shard| ShardRef {
                    collection: name.clone(),
                    shard,
                })),
                Err(_) => found.extend(earlier.iter().filter(|it| it.collection == name).cloned()),
            }
        }
        found
    }

    /// The caller must check [`planner::membership::rescue::may_quarantine_collection`] immediately before.
    pub(crate) fn quarantine_collection(&self, files: &CollectionFiles) -> Result<(), DiskError> {
        let name = self.unused_quarantine_name("collection");
        let target = self.state_dir().join(QUARANTINE).join(name);
        fs::create_dir_all(&target).at("create directory", &target)?;
        let moved = target.join(files.directory.file_name().unwrap_or_default());
        fs::rename(&files.directory, moved).at("quarantine", &files.directory)?;
        sync_dir(&target)?;
        sync_dir(&self.storage.join("collections"))
    }

    /// Makes Qdrant read this entry as an empty one, from its next start on.
    pub(crate) fn skip_raft_entry(&self, id: RaftEntryId) -> Result<(), DiskError> {
        let path = self.storage.join(SKIPPED);
        let invalid = |error: serde_json::Error| DiskError::InvalidStateFile {
            path: path.clone(),
            why: error.to_string(),
        };
        let mut skipped: Vec<RaftEntryId> = match read_if_exists(&path, LABEL_LIMIT)? {
            Some(bytes) => serde_json::from_slice(&bytes).map_err(invalid)?,
            None => Vec::new(),
        };
        skipped.push(id);
        let bytes = serde_json::to_vec(&skipped).map_err(invalid)?;
        replace_atomically(&self.storage, SKIPPED, &bytes)
    }
}

/// Writes all quarantined data as a tar archive, in which sparse files stay sparse.
pub(crate) fn archive_quarantine(storage: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    archive.follow_symlinks(false);
    archive.append_dir_all(QUARANTINE, storage.join(STATE_DIR).join(QUARANTINE))?;
    archive.into_inner()?.flush()
}

/// Empty if there is no such directory: Qdrant may delete a collection at any time.
fn names_in(directory: &Path) -> Result<Vec<String>, DiskError> {
    use io::ErrorKind::{NotADirectory, NotFound};
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    match fs::read_dir(directory).and_then(|all| all.map(|entry| entry.map(name)).collect()) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(Vec::new()),
        names => names.at("list", directory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Collection `c` with a loaded replica (0), an incomplete one (1) and a shard that is held elsewhere (2).
    fn disk(root: &Path) -> Disk {
        for directory in ["0/segments", "1/segments", "2"] {
            fs::create_dir_all(root.join("collections/c").join(directory)).unwrap();
        }
        fs::write(root.join("collections/c/shard_1.initializing"), "").unwrap();
        Disk::open(root.to_owned()).unwrap()
    }

    #[test]
    fn loading_again_removes_only_the_markers_that_setting_aside_made() {
        let root = tempfile::tempdir().unwrap();
        let disk = disk(root.path());
        let files = || disk.find_collection(&"c".into()).unwrap().unwrap();
        let marker = |shard| format!("collections/c/shard_{shard}.initializing");
        let marked = || [0, 1, 2].map(|shard| root.path().join(marker(shard)).exists());
        files().set_aside().unwrap();
        assert_eq!(marked(), [true, true, false]);
        assert_eq!(
            disk.list_set_aside_replicas(None, &[].into()),
            [ShardRef {
                collection: "c".into(),
                shard: ShardId(0)
            }]
            .into()
        );
        files().undo_set_aside().unwrap();
        assert_eq!(marked(), [false, true, false]);
        assert_eq!(disk.list_set_aside_replicas(None, &[].into()), [].into());
    }

    #[test]
    fn an_unreadable_collection_does_not_hide_the_others() {
        let root = tempfile::tempdir().unwrap();
        let disk = disk(root.path());
        let files = disk.find_collection(&"c".into()).unwrap().unwrap();
        files.set_aside().unwrap();
        std::os::unix::fs::symlink("a", root.path().join("collections/a")).unwrap();
        assert!(disk.find_collection(&"a".into()).is_err());
        assert_eq!(disk.list_set_aside_replicas(None, &[].into()).len(), 1);
    }

    #[test]
    fn a_read_error_does_not_forget_a_replica_that_is_set_aside() {
        for unreadable in ["collections/c", "collections"] {
            let root = tempfile::tempdir().unwrap();
            let disk = disk(root.path());
            let files = disk.find_collection(&"c".into()).unwrap().unwrap();
            files.set_aside().unwrap();
            let earlier = disk.list_set_aside_replicas(None, &[].into());
            assert_eq!(earlier.len(), 1);
            let path = root.path().join(unreadable);
            fs::remove_dir_all(&path).unwrap();
            std::os::unix::fs::symlink(&path, &path).unwrap();
            for among in [None, Some(&["c".into()].into())] {
                assert_eq!(disk.list_set_aside_replicas(among, &earlier), earlier);
            }
        }
    }

    #[test]
    fn a_name_is_not_a_path() {
        let root = tempfile::tempdir().unwrap();
        let disk = disk(root.path());
        for name in ["", ".", "..", "c/0", "../collections/c", "c\0"] {
            assert!(
                disk.find_collection(&name.into()).unwrap().is_none(),
                "{name}"
            );
        }
    }

    #[test]
    fn a_quarantined_collection_is_in_the_archive() {
        let (root, unpacked) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let disk = disk(root.path());
        fs::write(root.path().join("collections/c/0/segments/data"), "points").unwrap();
        let files = disk.find_collection(&"c".into()).unwrap().unwrap();
        disk.quarantine_collection(&files).unwrap();
        assert!(disk.find_collection(&"c".into()).unwrap().is_none());
        let mut bytes = Vec::new();
        archive_quarantine(root.path(), &mut bytes).unwrap();
        tar::Archive::new(&*bytes).unpack(&unpacked).unwrap();
        let data = unpacked.path().join("aside/collection/c/0/segments/data");
        assert_eq!(fs::read_to_string(data).unwrap(), "points");
    }

    #[test]
    fn an_entry_stays_skipped_when_another_is_added() {
        let root = tempfile::tempdir().unwrap();
        let disk = disk(root.path());
        for index in [7, 9] {
            disk.skip_raft_entry(RaftEntryId { index, term: 2 })
                .unwrap();
        }
        let text = fs::read_to_string(root.path().join(SKIPPED)).unwrap();
        assert_eq!(text, r#"[{"index":7,"term":2},{"index":9,"term":2}]"#);
    }
}
