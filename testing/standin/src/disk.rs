//! Persistent state: `raft_state.json` in Qdrant's format, and the Raft log. Nothing is fsynced, because the stand-in
//! only has to survive `kill -9`, not a power failure.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::collection_files::CollectionFiles;
use super::model::{Collection, Model};
use super::raft::message::Entry;

/// The `state` field of `raft_state.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RaftState {
    pub hard_state: HardState,
    /// The Raft voters and learners as of the last applied entry.
    pub conf_state: ConfState,
}

/// Raft's hard state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)] // Raft's own names.
pub(crate) struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// The Raft membership configuration. The joint consensus fields are always empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs)] // Raft's own names.
pub(crate) struct ConfState {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    #[serde(default)]
    pub voters_outgoing: Vec<u64>,
    #[serde(default)]
    pub learners_next: Vec<u64>,
    #[serde(default)]
    pub auto_leave: bool,
}

/// The contents of `raft_state.json` (upstream consensus/persistent.rs:30-57).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Persistent {
    pub state: RaftState,
    /// Always term 0 and index 0, because the stand-in never compacts its Raft log.
    #[serde(default)]
    pub latest_snapshot_meta: Value,
    /// The first and last index of the Raft entries that are committed but not yet applied.
    #[serde(default)]
    pub apply_progress_queue: Value,
    /// The id of the peer that bootstrapped the cluster.
    pub first_voter: Option<u64>,
    pub peer_address_by_id: BTreeMap<u64, String>,
    /// Each peer's Qdrant version. The stand-in writes this field but never reads it.
    #[serde(default)]
    pub peer_metadata_by_id: BTreeMap<u64, Value>,
    #[serde(default)]
    pub cluster_metadata: BTreeMap<String, Value>,
    pub this_peer_id: u64,
}

/// Reads and writes the consensus files in the stand-in's storage directory.
#[derive(Debug)]
pub(crate) struct Disk {
    root: PathBuf,
    log: Option<File>,
    pub collections: CollectionFiles,
}

impl Persistent {
    /// The index of the last applied Raft entry.
    pub(crate) fn applied(&self) -> u64 {
        let first = self.apply_progress_queue.get(0).and_then(Value::as_u64);
        first.map_or(0, |first| first.saturating_sub(1))
    }
}

impl Disk {
    /// Opens a storage directory. If it is empty, initializes it with `peer_id` or a random id.
    pub(crate) fn open(root: &Path, peer_id: Option<u64>) -> io::Result<(Self, Persistent)> {
        fs::create_dir_all(root.join("collections_meta_wal"))?;
        let disk = Self {
            root: root.to_owned(),
            log: None,
            collections: CollectionFiles::default(),
        };
        let path = disk.state_path();
        if path.exists() {
            let state = serde_json::from_slice(&fs::read(path)?)?;
            return Ok((disk, state));
        }
        let fresh = Persistent {
            latest_snapshot_meta: json!({"term": 0, "index": 0}),
            this_peer_id: peer_id.unwrap_or_else(|| rand::random::<u64>() % (1 << 53) + 1),
            ..Persistent::default()
        };
        disk.save(&fresh)?;
        Ok((disk, fresh))
    }

    fn state_path(&self) -> PathBuf {
        self.root.join("raft_state.json")
    }

    fn log_path(&self) -> PathBuf {
        self.root.join("collections_meta_wal").join("log.jsonl")
    }

    pub(crate) fn save_collections(&mut self, model: &Model, me: u64) -> io::Result<()> {
        self.collections.save(&self.root, model, me)
    }

    /// Replaces `raft_state.json`.
    pub(crate) fn save(&self, state: &Persistent) -> io::Result<()> {
        replace(&self.state_path(), &serde_json::to_vec(state)?)
    }

    /// Reads the Raft log. If the process was killed while writing the last line, that entry was never acknowledged and
    /// is discarded.
    pub(crate) fn load_log(&self) -> io::Result<Vec<Entry>> {
        let Ok(text) = fs::read_to_string(self.log_path()) else {
            return Ok(Vec::new());
        };
        let mut log = Vec::new();
        for line in text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            log.push(serde_json::from_str(line)?);
        }
        if !text.is_empty() && !text.ends_with('\n') {
            self.rewrite(&log)?;
        }
        Ok(log)
    }

    /// Saves the Raft log from index `first` on, overwriting old entries. `held` is the file's entry count.
    pub(crate) fn save_log(&mut self, log: &[Entry], first: u64, held: u64) -> io::Result<()> {
        if first <= held {
            self.log = None;
            return self.rewrite(log);
        }
        if self.log.is_none() {
            let file = OpenOptions::new()
                .create(true)
                .append(true)
                .open(self.log_path())?;
            self.log = Some(file);
        }
        if let Some(file) = &mut self.log {
            file.write_all(&lines(log.iter().skip(first.saturating_sub(1) as usize))?)?;
        }
        Ok(())
    }

    fn rewrite(&self, log: &[Entry]) -> io::Result<()> {
        replace(&self.log_path(), &lines(log.iter())?)
    }

    /// Loads the collections that this peer held before it was reinitialized to join another cluster. Qdrant stores
    /// this information with each collection's data.
    pub(crate) fn load_held(&self) -> io::Result<BTreeMap<String, Collection>> {
        match fs::read(self.held_path()) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(why) => Err(why),
        }
    }

    /// Saves the collections that this peer held before it was reinitialized.
    pub(crate) fn save_held(&self, held: &BTreeMap<String, Collection>) -> io::Result<()> {
        replace(&self.held_path(), &serde_json::to_vec(held)?)
    }

    fn held_path(&self) -> PathBuf {
        self.root.join("held.json")
    }

    /// Directory of one collection.
    pub(crate) fn collection_path(root: &Path, collection: &str) -> PathBuf {
        root.join("collections").join(collection)
    }

    /// Directory of the points of one shard.
    pub(crate) fn shard_path(root: &Path, collection: &str, shard_id: u32) -> PathBuf {
        Self::collection_path(root, collection).join(shard_id.to_string())
    }
}

fn lines<'a>(entries: impl Iterator<Item = &'a Entry>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut bytes, entry)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(temporary, path)
}
