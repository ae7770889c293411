//! This task's own disk: its data label beside Qdrant's files, and the two ways to free it.
//!
//! `<storage>/.entrypoint/` is ours: `stamp.json` says which generation the data belongs to,
//! `aside/` holds data of earlier ones. Everything else under the storage directory is Qdrant's.
//! Whether a disk may be freed is not decided here (`planner::destruction`).

mod lock;
mod raft;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use planner::ids::PeerId;
use planner::observation::Disk as View;
use planner::records::{DataLabel, FORMAT, Stage};

pub(crate) use lock::Held;

const OURS: &str = ".entrypoint";
const LABEL: &str = "stamp.json";
/// The task that was ready with this disk.
const SERVED: &str = "served";
/// The peer id, for a process that starts on a damaged Raft state.
const PEER: &str = "peer";
const QUARANTINE: &str = "aside";
/// While this file exists, Qdrant's files are being removed or renamed; nothing else is done with
/// the disk before that is finished ([`Disk::finish`]).
const FREEING: &str = "freeing";
/// The largest data label that is read; one has some hundred bytes.
const LABEL_LIMIT: u64 = 64 << 10;

/// What went wrong with the local disk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// A system call failed.
    #[error("{doing} {path}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// With which file.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// A record cannot be understood; nothing is changed.
    #[error(
        "{path} cannot be read ({why}): the task does nothing with this disk until it is repaired or empty"
    )]
    Record {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// Another task runs on the same directory.
    #[error(
        "{path} is in use by task {by}, and each task needs a storage directory of its own: mount no shared volume there (on Fargate none at all); what all tasks share belongs into the store, see ENTRYPOINT_STORE"
    )]
    Shared {
        /// The storage directory.
        path: PathBuf,
        /// Who has it.
        by: String,
    },
    /// Its peers would not understand it, or it them.
    #[error(
        "the data in {path} belongs to a cluster whose peers are reached at {theirs}, and this one would be at {ours}: TLS between peers is switched only while the other peers run, in three rollouts with ENTRYPOINT_MIXED_TLS; set QDRANT__CLUSTER__P2P__ENABLE_TLS as it was"
    )]
    Mixed {
        /// The storage directory.
        path: PathBuf,
        /// Another peer.
        theirs: String,
        /// This one.
        ours: String,
    },
    /// Whether another task runs there is not known.
    #[error(
        "lock {path}: without that nobody knows whether another task uses this directory, so nothing is started; see to the file system, or mount another one"
    )]
    Lock {
        /// The lock.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// This user may not write there.
    #[error(
        "{path} belongs to another user, and this program runs as {user}:{group}: give the directory that is mounted there to it (chown -R {user}:{group}), or mount a named volume"
    )]
    Forbidden {
        /// The storage directory.
        path: PathBuf,
        /// Our user id.
        user: u32,
        /// Our group id.
        group: u32,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// Somebody's mount is among Qdrant's files: it may hold what all tasks share.
    #[error(
        "{0} is another file system below the storage directory, which would go with this disk: nothing was moved or removed; mount it elsewhere"
    )]
    Mounted(PathBuf),
    /// Collections are never removed, whatever an old mark asks for.
    #[error(
        "{0} holds collections, which are never removed: nothing was touched; move the file freeing away to keep them"
    )]
    Collections(PathBuf),
}

trait At<T> {
    fn at(self, doing: &'static str, path: &Path) -> Result<T, DiskError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, doing: &'static str, path: &Path) -> Result<T, DiskError> {
        self.map_err(|source| DiskError::Io {
            doing,
            path: path.to_owned(),
            source,
        })
    }
}

/// The storage directory of this task.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    storage: PathBuf,
    /// The last Raft state that could be read, for when it is damaged later.
    last_raft: Arc<Mutex<Option<raft::Raft>>>,
}

impl Disk {
    /// The disk with this storage directory, which is created when it is missing.
    pub(crate) fn open(storage: PathBuf) -> Result<Self, DiskError> {
        let disk = Self {
            storage,
            last_raft: Arc::default(),
        };
        let ours = disk.ours();
        fs::create_dir_all(&ours).map_err(|source| refused(&disk.storage, &ours, source))?;
        sync_dir(&disk.storage)?;
        Ok(disk)
    }

    /// Keeps every other task off this disk until the value is dropped; see [`lock`].
    ///
    /// # Errors
    /// [`DiskError::Shared`] when another one stays on it for longer than `patience`.
    pub(crate) async fn hold(&self, task: &str, patience: Duration) -> Result<Held, DiskError> {
        lock::hold(&self.ours(), &self.storage, task, patience).await
    }

    /// Where the peer on this disk is the only one of its cluster, it is found at `uri` from now on. Qdrant itself asks
    /// the other peers to take note of a new address, and does not start where there are none.
    pub(crate) fn follow_address(&self, uri: &str) -> Result<(), DiskError> {
        raft::follow_address(&self.storage, uri)
    }

    /// Finishes a freeing that was interrupted, by a crash or by an error; gives whether there was
    /// one. To be called before every look: a mark that is left must not meet the next data.
    pub(crate) fn finish(&self) -> Result<bool, DiskError> {
        let Some(target) = read_if_there(&self.ours().join(FREEING), 4096)? else {
            return Ok(false);
        };
        let target = String::from_utf8_lossy(&target);
        self.ours_alone(target.trim())?;
        self.free(target.trim())?;
        Ok(true)
    }

    fn ours(&self) -> PathBuf {
        self.storage.join(OURS)
    }

    /// What is on the disk now.
    pub(crate) fn look(&self) -> Result<View, DiskError> {
        let label = self.label()?;
        let member = (label.as_ref()).is_some_and(|label| label.stage == Stage::Member);
        let mut raft = self
            .last_raft
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let raft_damage = match raft::look(&self.storage) {
            Ok(None) if member => Some(format!("{} is missing", raft::FILE)),
            Err(DiskError::Record { why, .. }) if member => {
                Some(format!("{} is corrupt: {why}", raft::FILE))
            }
            read => {
                let read = read?;
                let peer = |raft: &Option<raft::Raft>| raft.as_ref().map(|raft| raft.peer_id);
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
            address: raft.as_ref().and_then(|raft| raft.address),
            joined: raft.as_ref().is_some_and(|raft| raft.term > 0),
            collections: has_entries(&self.storage.join("collections"))?,
            quarantined: has_entries(&self.ours().join(QUARANTINE))?,
            served: self.served()?,
            commit: raft.as_ref().map(|raft| raft.commit),
            term: raft.as_ref().map_or(0, |raft| raft.term),
            voters: raft
                .as_ref()
                .map(|raft| raft.voters.clone())
                .unwrap_or_default(),
        })
    }

    fn recorded_peer(&self) -> Result<Option<PeerId>, DiskError> {
        let bytes = read_if_there(&self.ours().join(PEER), LABEL_LIMIT)?;
        Ok(bytes.and_then(|bytes| str::from_utf8(&bytes).ok()?.parse().ok().map(PeerId)))
    }

    fn record_peer(&self, peer: PeerId) -> Result<(), DiskError> {
        match self.recorded_peer()? == Some(peer) {
            true => Ok(()),
            false => self.write(PEER, peer.0.to_string().as_bytes()),
        }
    }

    /// A mark of another task that once had this disk means nothing; to be called before the first look.
    pub(crate) fn belongs_to(&self, task: &str) -> Result<(), DiskError> {
        let path = self.ours().join(SERVED);
        match read_if_there(&path, LABEL_LIMIT)? {
            Some(mark) if mark != task.as_bytes() => self.unmark_served(),
            _ => Ok(()),
        }
    }

    /// What this task was ready with is here no more.
    pub(crate) fn unmark_served(&self) -> Result<(), DiskError> {
        let path = self.ours().join(SERVED);
        fs::remove_file(&path).at("remove", &path)?;
        sync_dir(&self.ours())
    }

    /// This task was ready: a process that starts later upon this disk is ready at once, or ECS would
    /// end the task, and with it the disk.
    pub(crate) fn mark_served(&self, task: &str) -> Result<(), DiskError> {
        self.write(SERVED, task.as_bytes())
    }

    fn served(&self) -> Result<bool, DiskError> {
        Ok(read_if_there(&self.ours().join(SERVED), LABEL_LIMIT)?.is_some())
    }

    fn label(&self) -> Result<Option<DataLabel>, DiskError> {
        let path = self.ours().join(LABEL);
        let Some(bytes) = read_if_there(&path, LABEL_LIMIT)? else {
            return Ok(None);
        };
        let record = |why: String| DiskError::Record {
            path: path.clone(),
            why,
        };
        let label: DataLabel =
            serde_json::from_slice(&bytes).map_err(|error| record(error.to_string()))?;
        if label.format > FORMAT {
            return Err(record(format!(
                "format {} is newer than {FORMAT}, the newest this version reads",
                label.format
            )));
        }
        Ok(Some(label))
    }

    /// Writes our data label so that it survives a crash: temporary file, fsync, rename, fsync of
    /// the directory.
    pub(crate) fn write_label(&self, label: &DataLabel) -> Result<(), DiskError> {
        let path = self.ours().join(LABEL);
        let bytes = serde_json::to_vec(label).map_err(|error| DiskError::Record {
            path: path.clone(),
            why: error.to_string(),
        })?;
        self.write(LABEL, &bytes)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        replace(&self.ours(), name, bytes)
    }

    /// Raises the term in Qdrant's Raft state to at least this one, so that no peer of the old
    /// generation is heard any more. The caller has asked
    /// [`planner::destruction::may_reinit`] just now.
    pub(crate) fn raise_term(&self, least: u64) -> Result<(), DiskError> {
        raft::raise_term(&self.storage, least)
    }

    /// Deletes Qdrant's files and our data label. The caller has asked `planner::destruction` just
    /// now.
    pub(crate) fn discard(&self) -> Result<(), DiskError> {
        self.finish()?;
        self.begin_freeing("")
    }

    /// Renames Qdrant's files to `.entrypoint/aside/<name>` and removes our data label. The caller
    /// has asked `planner::destruction` just now.
    pub(crate) fn quarantine(&self, name: &str) -> Result<(), DiskError> {
        if self.finish()? {
            return Ok(());
        }
        let mut free = name.to_owned();
        let mut n = 1;
        while self.ours().join(QUARANTINE).join(&free).exists() {
            n += 1;
            free = format!("{name}.{n}");
        }
        self.begin_freeing(&free)
    }

    fn begin_freeing(&self, target: &str) -> Result<(), DiskError> {
        self.ours_alone(target)?;
        self.write(FREEING, target.as_bytes())?;
        self.free(target)
    }

    /// Moves (or, without a target, removes) every file of Qdrant's, then our data label, then the
    /// mark that this is going on. Each step can be repeated after a crash. [`Disk::ours_alone`]
    /// was asked just before.
    fn free(&self, target: &str) -> Result<(), DiskError> {
        let quarantined = (!target.is_empty()).then(|| self.ours().join(QUARANTINE).join(target));
        if let Some(quarantined) = &quarantined {
            fs::create_dir_all(quarantined).at("create directory", quarantined)?;
        }
        for path in self.qdrants_files()? {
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
            if let Some(label) = read_if_there(&self.ours().join(LABEL), LABEL_LIMIT)? {
                let copy = quarantined.join(LABEL);
                let mut file = File::create(&copy).at("create", &copy)?;
                file.write_all(&label).at("write", &copy)?;
                file.sync_all().at("flush", &copy)?;
            }
            sync_dir(quarantined)?;
            sync_dir(&self.ours().join(QUARANTINE))?;
        }
        sync_dir(&self.storage)?;
        remove_if_there(&self.ours().join(LABEL))?;
        sync_dir(&self.ours())?;
        remove_if_there(&self.ours().join(FREEING))?;
        sync_dir(&self.ours())
    }

    /// Everything in the storage directory but what is ours or the file system's.
    fn qdrants_files(&self) -> Result<Vec<PathBuf>, DiskError> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.storage).at("list", &self.storage)? {
            let entry = entry.at("list", &self.storage)?;
            if entry.file_name() != OURS && entry.file_name() != "lost+found" {
                files.push(entry.path());
            }
        }
        Ok(files)
    }

    /// Looks, before anything is touched, whether it is this disk's alone to move or remove.
    fn ours_alone(&self, target: &str) -> Result<(), DiskError> {
        let device = |path: &Path| fs::symlink_metadata(path).at("look at", path);
        let own = device(&self.storage)?.dev();
        for path in self.qdrants_files()? {
            if device(&path)?.dev() != own {
                return Err(DiskError::Mounted(path));
            }
        }
        let collections = self.storage.join("collections");
        if target.is_empty() && has_entries(&collections)? {
            return Err(DiskError::Collections(collections));
        }
        Ok(())
    }
}

/// Why the storage directory cannot be used.
fn refused(storage: &Path, ours: &Path, source: io::Error) -> DiskError {
    match source.kind() {
        io::ErrorKind::PermissionDenied => DiskError::Forbidden {
            path: storage.to_owned(),
            user: nix::unistd::geteuid().as_raw(),
            group: nix::unistd::getegid().as_raw(),
            source,
        },
        _ => DiskError::Io {
            doing: "create directory",
            path: ours.to_owned(),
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

fn read_if_there(path: &Path, limit: u64) -> Result<Option<Vec<u8>>, DiskError> {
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
        return Err(DiskError::Record {
            path: path.to_owned(),
            why: format!("it is larger than {limit} bytes"),
        });
    }
    Ok(Some(bytes))
}

fn remove_if_there(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).at("remove", path),
    }
}

/// A folder among ours that no other user can look into.
pub(crate) fn private(storage: &Path, name: &str) -> Result<PathBuf, DiskError> {
    let path = storage.join(OURS).join(name);
    let mut folder = fs::DirBuilder::new();
    let made = folder.recursive(true).mode(0o700).create(&path);
    made.at("create directory", &path)?;
    Ok(path)
}

/// Replaces a file so that a crash leaves the old one or the new one.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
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
