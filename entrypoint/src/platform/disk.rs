//! The task's local disk: the data label, which records the cluster generation of Qdrant's files, and the two ways to
//! clear the disk for reuse (deleting or quarantining those files).
//!
//! The entrypoint owns `<storage>/.entrypoint/`, where `stamp.json` records which generation the data belongs to and
//! `aside/` holds quarantined data. Everything else in the storage directory is Qdrant's. `planner::destruction`
//! decides whether a disk may be cleared.

mod lock;
mod raft;
pub(crate) mod rescue;
pub(crate) mod reserve;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use planner::ids::PeerId;
use planner::observation::Disk as View;
use planner::records::{DataLabel, FORMAT, Stage};

pub(crate) use lock::DiskLock;

const STATE_DIR: &str = ".entrypoint";
const LABEL: &str = "stamp.json";
/// A marker file with the ID of the task that became ready on this disk.
const SERVED: &str = "served";
/// A file that holds a copy of the peer ID, so that the ID is still known if Qdrant's Raft state is corrupt.
const PEER: &str = "peer";
const QUARANTINE: &str = "aside";
/// A marker file that exists while Qdrant's files are being deleted or quarantined. An interrupted operation must be
/// completed ([`Disk::finish_interrupted_cleanup`]) before the disk is used for anything else.
const FREEING: &str = "freeing";
/// The size limit for reading `stamp.json`, which is normally a few hundred bytes long.
const LABEL_LIMIT: u64 = 64 << 10;

/// An error on the task's local disk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// A system call failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The failed operation, as a verb phrase for the message.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A state file is corrupt or has an unsupported format. Nothing was changed.
    #[error(
        "{path} cannot be read ({why}); the task will not use this disk until the file is repaired or the disk is emptied"
    )]
    InvalidStateFile { path: PathBuf, why: String },
    /// Another task holds the lock on the storage directory.
    #[error(
        "{path} is in use by task {by}, but each task needs its own storage directory; do not mount a shared volume there (on Fargate, mount no volume there at all), and use ENTRYPOINT_STORE for shared storage"
    )]
    LockedByOtherTask {
        /// The storage directory.
        path: PathBuf,
        /// The ID of the task that holds the lock.
        by: String,
    },
    /// This peer's TLS setting differs from that of the other peers, so they could not communicate.
    #[error(
        "the data in {path} belongs to a cluster with a peer at {theirs}, but this peer would use {ours}; restore the previous value of QDRANT__CLUSTER__P2P__ENABLE_TLS, because TLS between peers can only be changed in a running cluster, in three rolling updates with ENTRYPOINT_MIXED_TLS"
    )]
    TlsMismatch {
        /// The storage directory.
        path: PathBuf,
        /// The URI of another peer.
        theirs: String,
        /// The URI that this peer would use.
        ours: String,
    },
    /// Locking failed, so it is unknown whether another task uses the directory.
    #[error(
        "cannot lock {path}: another task may be using this directory, so Qdrant is not started; check the file system or mount a different one"
    )]
    LockingFailed {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The process's user cannot write to the storage directory.
    #[error(
        "{path} belongs to another user, but this program runs as {user}:{group}; change the owner of the mounted directory (chown -R {user}:{group}) or mount a named volume"
    )]
    NotWritable {
        /// The storage directory.
        path: PathBuf,
        user: u32,
        group: u32,
        #[source]
        source: io::Error,
    },
    /// A file system is mounted among Qdrant's files. It is left alone because it may hold the shared store.
    #[error(
        "{0} is another file system mounted inside the storage directory, so the disk cannot be cleared safely; nothing was moved or removed; mount it elsewhere"
    )]
    ContainsMountPoint(PathBuf),
    /// A deletion was requested, possibly by a stale marker file, but the disk holds collections.
    #[error(
        "{0} holds collections, which are never removed, so the disk was not cleared; to keep using them, remove the marker file .entrypoint/freeing from the storage directory"
    )]
    WouldDeleteCollections(PathBuf),
}

/// Adds the action and the path to an I/O error.
trait IoContext<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|source| DiskError::Io {
            action,
            path: path.to_owned(),
            source,
        })
    }
}

/// The storage directory of this task.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    storage: PathBuf,
    /// The last Raft state that was read successfully, kept in case the file becomes corrupt later.
    last_raft: Arc<Mutex<Option<raft::StoredRaftState>>>,
}

impl Disk {
    /// Opens the storage directory, creating it if necessary.
    pub(crate) fn open(storage: PathBuf) -> Result<Self, DiskError> {
        let disk = Self {
            storage,
            last_raft: Arc::default(),
        };
        let state_dir = disk.state_dir();
        fs::create_dir_all(&state_dir)
            .map_err(|source| open_error(&disk.storage, &state_dir, source))?;
        sync_dir(&disk.storage)?;
        Ok(disk)
    }

    /// Locks the disk against other tasks until the returned guard is dropped; see [`lock`].
    ///
    /// # Errors
    /// [`DiskError::LockedByOtherTask`] if another task still holds the lock after `timeout`.
    pub(crate) async fn lock(&self, task: &str, timeout: Duration) -> Result<DiskLock, DiskError> {
        lock::acquire(&self.state_dir(), &self.storage, task, timeout).await
    }

    /// Updates this peer's address in the Raft state to `uri` if it is the cluster's only peer. Qdrant announces a
    /// changed address through the other peers, and fails to start if there are none.
    pub(crate) fn update_sole_peer_address(&self, uri: &str) -> Result<(), DiskError> {
        raft::update_sole_peer_address(&self.storage, uri)
    }

    /// Completes a deletion or quarantine that a crash or error interrupted, and returns whether there was one. Call it
    /// before every observation of the disk, so that a stale marker is never applied to newer data.
    pub(crate) fn finish_interrupted_cleanup(&self) -> Result<bool, DiskError> {
        let Some(target) = read_if_exists(&self.state_dir().join(FREEING), 4096)? else {
            return Ok(false);
        };
        let target = String::from_utf8_lossy(&target);
        self.check_safe_to_free(target.trim())?;
        self.free(target.trim())?;
        Ok(true)
    }

    fn state_dir(&self) -> PathBuf {
        self.storage.join(STATE_DIR)
    }

    /// Reads the current state of the disk.
    pub(crate) fn observe(&self) -> Result<View, DiskError> {
        let label = self.label()?;
        let member = (label.as_ref()).is_some_and(|label| label.membership_stage == Stage::Member);
        let mut raft = self
            .last_raft
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let raft_damage = match raft::observe(&self.storage) {
            Ok(None) if member => Some(format!("{} is missing", raft::RAFT_STATE_FILE)),
            Err(DiskError::InvalidStateFile { why, .. }) if member => {
                Some(format!("{} is corrupt: {why}", raft::RAFT_STATE_FILE))
            }
            read => {
                let read = read?;
                let peer =
                    |raft: &Option<raft::StoredRaftState>| raft.as_ref().map(|raft| raft.peer_id);
                if let Some(new) = peer(&read).filter(|new| peer(&raft) != Some(*new)) {
                    self.record_peer(new)?;
                }
                *raft = read;
                None
            }
        };
        let peer_id = match (&*raft, &raft_damage) {
            (None, Some(_)) => self.recorded_peer()?,
            (raft, _) => raft.as_ref().map(|raft| raft.peer_id),
        };
        Ok(View {
            label,
            peer_id,
            raft_damage,
            own_address_in_raft: raft.as_ref().and_then(|raft| raft.address),
            has_joined_raft: raft.as_ref().is_some_and(|raft| raft.term > 0),
            has_collections: has_entries(&self.storage.join("collections"))?,
            has_quarantined_data: has_entries(&self.state_dir().join(QUARANTINE))?,
            was_ready: self.served()?,
            commit_index: raft.as_ref().map(|raft| raft.commit_index),
            applied_index: raft.as_ref().map(|raft| raft.applied_index),
            term: raft.as_ref().map_or(0, |raft| raft.term),
            voters: raft
                .as_ref()
                .map(|raft| raft.voters.clone())
                .unwrap_or_default(),
        })
    }

    fn recorded_peer(&self) -> Result<Option<PeerId>, DiskError> {
        let bytes = read_if_exists(&self.state_dir().join(PEER), LABEL_LIMIT)?;
        Ok(bytes.and_then(|bytes| str::from_utf8(&bytes).ok()?.parse().ok().map(PeerId)))
    }

    fn record_peer(&self, peer: PeerId) -> Result<(), DiskError> {
        match self.recorded_peer()? == Some(peer) {
            true => Ok(()),
            false => self.write(PEER, peer.0.to_string().as_bytes()),
        }
    }

    /// Removes the readiness marker if a different task wrote it. Call it before first observing the disk.
    pub(crate) fn clear_foreign_ready_marker(&self, task: &str) -> Result<(), DiskError> {
        let path = self.state_dir().join(SERVED);
        match read_if_exists(&path, LABEL_LIMIT)? {
            Some(mark) if mark != task.as_bytes() => self.unmark_ready(),
            _ => Ok(()),
        }
    }

    /// Removes the marker file that records that this task became ready.
    pub(crate) fn unmark_ready(&self) -> Result<(), DiskError> {
        let path = self.state_dir().join(SERVED);
        fs::remove_file(&path).at("remove", &path)?;
        sync_dir(&self.state_dir())
    }

    /// Records that this task became ready, so that a restarted process reports ready immediately. Otherwise ECS would
    /// stop the task and its disk would be lost.
    pub(crate) fn mark_ready(&self, task: &str) -> Result<(), DiskError> {
        self.write(SERVED, task.as_bytes())
    }

    fn served(&self) -> Result<bool, DiskError> {
        Ok(read_if_exists(&self.state_dir().join(SERVED), LABEL_LIMIT)?.is_some())
    }

    fn label(&self) -> Result<Option<DataLabel>, DiskError> {
        let path = self.state_dir().join(LABEL);
        let Some(bytes) = read_if_exists(&path, LABEL_LIMIT)? else {
            return Ok(None);
        };
        let record = |why: String| DiskError::InvalidStateFile {
            path: path.clone(),
            why,
        };
        let label: DataLabel =
            serde_json::from_slice(&bytes).map_err(|error| record(error.to_string()))?;
        if label.format > FORMAT {
            return Err(record(format!(
                "its format {} is newer than format {FORMAT}, the latest that this version supports",
                label.format
            )));
        }
        Ok(Some(label))
    }

    /// Atomically and durably writes the data label, which records the cluster generation of the data on this disk.
    pub(crate) fn write_label(&self, label: &DataLabel) -> Result<(), DiskError> {
        let path = self.state_dir().join(LABEL);
        let bytes = serde_json::to_vec(label).map_err(|error| DiskError::InvalidStateFile {
            path: path.clone(),
            why: error.to_string(),
        })?;
        self.write(LABEL, &bytes)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        replace_atomically(&self.state_dir(), name, bytes)
    }

    /// Raises the term in Qdrant's Raft state to at least `least`, so that messages from peers of the old generation
    /// are ignored. The caller must check [`planner::destruction::may_reinit_as_sole_voter`] immediately before.
    pub(crate) fn raise_raft_term(&self, least: u64) -> Result<(), DiskError> {
        raft::raise_term(&self.storage, least)
    }

    /// Deletes Qdrant's files and `stamp.json`. The caller must check `planner::destruction` immediately before.
    pub(crate) fn discard_qdrant_data(&self) -> Result<(), DiskError> {
        self.finish_interrupted_cleanup()?;
        self.begin_freeing("")
    }

    /// Moves Qdrant's files to `.entrypoint/aside/<name>` and removes `stamp.json`. The caller must check
    /// `planner::destruction` immediately before.
    pub(crate) fn quarantine(&self, name: &str) -> Result<(), DiskError> {
        if self.finish_interrupted_cleanup()? {
            return Ok(());
        }
        self.begin_freeing(&self.unused_quarantine_name(name))
    }

    fn unused_quarantine_name(&self, name: &str) -> String {
        let mut unique = name.to_owned();
        let mut n = 1;
        while self.state_dir().join(QUARANTINE).join(&unique).exists() {
            n += 1;
            unique = format!("{name}.{n}");
        }
        unique
    }

    fn begin_freeing(&self, target: &str) -> Result<(), DiskError> {
        self.check_safe_to_free(target)?;
        self.write(FREEING, target.as_bytes())?;
        self.free(target)
    }

    /// Moves Qdrant's files to the quarantine directory `target`, or deletes them if `target` is empty. Then removes
    /// `stamp.json` and finally the marker file. Every step is safe to repeat after a crash. Call
    /// [`Disk::check_safe_to_free`] first.
    fn free(&self, target: &str) -> Result<(), DiskError> {
        let quarantined =
            (!target.is_empty()).then(|| self.state_dir().join(QUARANTINE).join(target));
        if let Some(quarantined) = &quarantined {
            fs::create_dir_all(quarantined).at("create directory", quarantined)?;
        }
        for path in self.qdrant_files()? {
            match (&quarantined, path.file_name()) {
                (Some(quarantined), Some(name)) => {
                    fs::rename(&path, quarantined.join(name)).at("quarantine", &path)?;
                }
                _ if path.is_dir() && !path.is_symlink() => {
                    fs::remove_dir_all(&path).at("remove", &path)?;
                }
                _ => fs::remove_file(&path).at("remove", &path)?,
            }
        }
        if let Some(quarantined) = &quarantined {
            if let Some(label) = read_if_exists(&self.state_dir().join(LABEL), LABEL_LIMIT)? {
                let copy = quarantined.join(LABEL);
                let mut file = File::create(&copy).at("create", &copy)?;
                file.write_all(&label).at("write", &copy)?;
                file.sync_all().at("flush", &copy)?;
            }
            sync_dir(quarantined)?;
            sync_dir(&self.state_dir().join(QUARANTINE))?;
        }
        sync_dir(&self.storage)?;
        remove_if_exists(&self.state_dir().join(LABEL))?;
        sync_dir(&self.state_dir())?;
        remove_if_exists(&self.state_dir().join(FREEING))?;
        sync_dir(&self.state_dir())
    }

    /// Everything in the storage directory except `.entrypoint` and `lost+found`.
    fn qdrant_files(&self) -> Result<Vec<PathBuf>, DiskError> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.storage).at("list", &self.storage)? {
            let entry = entry.at("list", &self.storage)?;
            if entry.file_name() != STATE_DIR && entry.file_name() != "lost+found" {
                files.push(entry.path());
            }
        }
        Ok(files)
    }

    /// Fails if clearing the disk would touch another mounted file system or delete collections.
    fn check_safe_to_free(&self, target: &str) -> Result<(), DiskError> {
        let device = |path: &Path| fs::symlink_metadata(path).at("stat", path);
        let own = device(&self.storage)?.dev();
        for path in self.qdrant_files()? {
            if device(&path)?.dev() != own {
                return Err(DiskError::ContainsMountPoint(path));
            }
        }
        let collections = self.storage.join("collections");
        if target.is_empty() && has_entries(&collections)? {
            return Err(DiskError::WouldDeleteCollections(collections));
        }
        Ok(())
    }
}

/// Maps a failure to create the state directory to an actionable error.
fn open_error(storage: &Path, state_dir: &Path, source: io::Error) -> DiskError {
    match source.kind() {
        io::ErrorKind::PermissionDenied => DiskError::NotWritable {
            path: storage.to_owned(),
            user: nix::unistd::geteuid().as_raw(),
            group: nix::unistd::getegid().as_raw(),
            source,
        },
        _ => DiskError::Io {
            action: "create directory",
            path: state_dir.to_owned(),
            source,
        },
    }
}

fn has_entries(path: &Path) -> Result<bool, DiskError> {
    match fs::read_dir(path) {
        Ok(mut entries) => Ok(entries.next().transpose().at("list", path)?.is_some()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).at("list", path),
    }
}

fn read_if_exists(path: &Path, limit: u64) -> Result<Option<Vec<u8>>, DiskError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).at("open", path),
    };
    let mut bytes = Vec::new();
    file.take(limit + 1)
        .read_to_end(&mut bytes)
        .at("read", path)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length > limit) {
        return Err(DiskError::InvalidStateFile {
            path: path.to_owned(),
            why: format!("it is larger than {limit} bytes"),
        });
    }
    Ok(Some(bytes))
}

fn remove_if_exists(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).at("remove", path),
    }
}

/// Creates a subdirectory of `.entrypoint` that only this user can access.
pub(crate) fn create_private_dir(storage: &Path, name: &str) -> Result<PathBuf, DiskError> {
    let path = storage.join(STATE_DIR).join(name);
    let mut folder = fs::DirBuilder::new();
    let made = folder.recursive(true).mode(0o700).create(&path);
    made.at("create directory", &path)?;
    Ok(path)
}

/// Replaces a file atomically, so that a crash leaves either the old or the new contents.
pub(crate) fn replace_atomically(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let path = dir.join(name);
    let partial = dir.join(format!("{name}.partial"));
    let mut file = File::create(&partial).at("create", &partial)?;
    file.write_all(bytes).at("write", &partial)?;
    file.sync_all().at("flush", &partial)?;
    fs::rename(&partial, &path).at("rename to", &path)?;
    sync_dir(dir)
}

fn sync_dir(path: &Path) -> Result<(), DiskError> {
    File::open(path)
        .and_then(|dir| dir.sync_all())
        .at("flush directory", path)
}

#[cfg(test)]
mod tests;
