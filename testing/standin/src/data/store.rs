//! The points of the local replicas, held in memory and appended to one file per shard.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};

use super::clocks::{Clocks, FLUSHED, Tag, Ticks, WriterClocks};
use super::remote::{PointId, ReadReply, ReadRequest, Select};
use super::wal::{self, Wal};
use crate::disk::Disk;
use crate::error::ApiError;

#[derive(Debug)]
struct Shard {
    points: BTreeMap<PointId, Entry>,
    /// The number of write operations applied since the replica was opened.
    version: u64,
    file: File,
    clocks: Clocks,
    wal: Wal,
}

#[derive(Debug)]
struct Entry {
    text: Box<str>,
    /// The number of the write operation that last changed the point.
    version: u64,
    /// A tombstone, so that a running transfer cannot resurrect the point.
    deleted: bool,
}

/// The replicas that this peer holds.
#[derive(Debug)]
pub(crate) struct Shards {
    root: PathBuf,
    open: Mutex<HashMap<(String, u32), Shard>>,
    writer_clocks: WriterClocks,
}

/// The id of a point as the client sent it.
pub(crate) fn id_of(point: &Value) -> Result<PointId, ApiError> {
    let id = point.get("id").cloned().unwrap_or_default();
    serde_json::from_value(id)
        .map_err(|_| ApiError::bad_request("Format error in JSON body: a point needs an id"))
}

/// Builds the tombstone record that deletes a point.
pub(crate) fn deletion(id: &PointId) -> Value {
    json!({"id": id, "deleted": true})
}

pub(super) fn deletes(point: &Value) -> bool {
    point.get("deleted") == Some(&Value::Bool(true))
}

impl Shards {
    /// Creates an empty set of local replicas under `root`; nothing is loaded yet.
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            open: Mutex::default(),
            writer_clocks: WriterClocks::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, u32), Shard>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Loads a replica from its file, discarding the last line if the process was killed while writing it.
    pub(crate) fn open(&self, collection: &str, shard_id: u32) -> io::Result<()> {
        let path = Disk::shard_path(&self.root, collection, shard_id);
        fs::create_dir_all(path.join("segments"))?;
        let clocks = Clocks::open(&path)?;
        let wal = Wal::open(path.join("wal"))?;
        let path = path.join("segments/points.jsonl");
        let text = if path.exists() {
            fs::read_to_string(&path)?
        } else {
            String::new()
        };
        let mut points = BTreeMap::new();
        for line in text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            let value: Value = serde_json::from_str(line)?;
            let id = id_of(&value).map_err(io::Error::other)?;
            let entry = Entry {
                text: line.trim_end().into(),
                version: 0,
                deleted: deletes(&value),
            };
            points.insert(id, entry);
        }
        let mut file = OpenOptions::new().create(true).append(true).open(path)?;
        if !text.is_empty() && !text.ends_with('\n') {
            let whole = text.rfind('\n').map_or(0, |at| at + 1);
            file.set_len(whole as u64)?;
            file.flush()?;
        }
        self.lock().insert(
            (collection.to_owned(), shard_id),
            Shard {
                points,
                version: 0,
                file,
                clocks,
                wal,
            },
        );
        Ok(())
    }

    /// Resets a replica to empty. Its log begins at `index`, which is 0 unless it gets its points from elsewhere.
    pub(crate) fn clear(&self, collection: &str, shard_id: u32, index: u64) -> io::Result<()> {
        self.remove(collection, shard_id)?;
        if index > 0 {
            let directory = Disk::shard_path(&self.root, collection, shard_id).join("wal");
            fs::create_dir_all(&directory)?;
            fs::write(directory.join(format!("closed-{index}")), wal::EMPTY)?;
        }
        self.open(collection, shard_id)
    }

    /// Takes a clock for a write that `peer`, which is this one, coordinates.
    pub(crate) fn tag(
        &self,
        peer: u64,
        collection: &str,
        shard_id: u32,
    ) -> Result<Tag<'_>, ApiError> {
        let directory = Disk::shard_path(&self.root, collection, shard_id);
        (self.writer_clocks.take(peer, directory)).map_err(ApiError::service)
    }

    pub(crate) fn has_ticked(&self, collection: &str, shard_id: u32) -> bool {
        super::clocks::has_ticked(&Disk::shard_path(&self.root, collection, shard_id))
    }

    pub(crate) fn learn_ticks(
        &self,
        peer: u64,
        collection: &str,
        shard_id: u32,
        ticks: &Ticks,
    ) -> Result<(), ApiError> {
        let directory = Disk::shard_path(&self.root, collection, shard_id);
        self.writer_clocks
            .learn(peer, &directory, ticks)
            .map_err(ApiError::service)
    }

    /// The index of a local replica's next log entry.
    pub(crate) fn next_index(&self, collection: &str, shard_id: u32) -> u64 {
        let key = (collection.to_owned(), shard_id);
        self.lock().get(&key).map_or(0, |it| it.wal.next_index())
    }

    /// Stores the clocks, and deletes the log files, that Qdrant would have flushed by now.
    pub(crate) fn flush(&self) -> io::Result<()> {
        self.lock().values_mut().try_for_each(|it| {
            it.clocks.flush_if_due()?;
            it.wal.delete_flushed()
        })
    }

    /// Stores a replica's clocks at once, as loading a snapshot does.
    pub(crate) fn flush_clocks(&self, collection: &str, shard_id: u32) -> Result<(), ApiError> {
        let mut open = self.lock();
        let shard = open.get_mut(&(collection.to_owned(), shard_id));
        let shard = shard.ok_or_else(|| not_here(collection, shard_id))?;
        shard.clocks.flush().map_err(ApiError::service)
    }

    /// Creates the directory of a collection.
    pub(crate) fn make_folder(&self, collection: &str) -> io::Result<()> {
        fs::create_dir_all(Disk::collection_path(&self.root, collection))
    }

    /// Deletes the directory of a collection, if it exists.
    pub(crate) fn remove_folder(&self, collection: &str) -> io::Result<()> {
        match fs::remove_dir_all(Disk::collection_path(&self.root, collection)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
            _ => Ok(()),
        }
    }

    /// Closes a local replica and deletes its data. Its directory stays, as on every peer.
    pub(crate) fn remove(&self, collection: &str, shard_id: u32) -> io::Result<()> {
        self.lock().remove(&(collection.to_owned(), shard_id));
        let path = Disk::shard_path(&self.root, collection, shard_id);
        let removed = [
            fs::remove_dir_all(path.join("segments")),
            fs::remove_dir_all(path.join("wal")),
            fs::remove_file(path.join("clocks.jsonl")),
            fs::remove_file(path.join(FLUSHED)),
        ];
        let mut errors = removed.into_iter().filter_map(Result::err);
        (errors.find(|why| why.kind() != io::ErrorKind::NotFound)).map_or(Ok(()), Err)
    }

    /// The latest clock tick that a local replica has seen from each writing peer.
    pub(crate) fn clocks(&self, collection: &str, shard_id: u32) -> Result<Ticks, ApiError> {
        let open = self.lock();
        let shard = open.get(&(collection.to_owned(), shard_id));
        let shard = shard.ok_or_else(|| not_here(collection, shard_id))?;
        Ok(shard.clocks.newest().clone())
    }

    /// Advances a replica's clocks.
    pub(crate) fn advance(
        &self,
        collection: &str,
        shard_id: u32,
        clocks: &Ticks,
    ) -> Result<(), ApiError> {
        let mut open = self.lock();
        let shard = open.get_mut(&(collection.to_owned(), shard_id));
        let shard = shard.ok_or_else(|| not_here(collection, shard_id))?;
        shard.clocks.advance(clocks).map_err(ApiError::service)
    }

    /// Writes points. With `keep`, existing points are not overwritten. Only a write with a `tag`, which may be empty,
    /// is logged: the other points come from a snapshot.
    pub(crate) fn upsert(
        &self,
        collection: &str,
        shard_id: u32,
        points: &[Value],
        keep: bool,
        tag: Option<&Ticks>,
    ) -> Result<(), ApiError> {
        let mut open = self.lock();
        let shard = open.get_mut(&(collection.to_owned(), shard_id));
        let shard = shard.ok_or_else(|| not_here(collection, shard_id))?;
        if let Some(tag) = tag {
            let entry = wal::encode(points, tag);
            (entry.and_then(|it| shard.wal.append(&it))).map_err(ApiError::service)?;
        }
        let mut bytes = String::new();
        shard.version += 1;
        let version = shard.version;
        for point in points {
            let id = id_of(point)?;
            if keep && shard.points.contains_key(&id) {
                continue;
            }
            let text = point.to_string();
            bytes.push_str(&text);
            bytes.push('\n');
            let entry = Entry {
                text: text.into(),
                version,
                deleted: deletes(point),
            };
            shard.points.insert(id, entry);
        }
        shard
            .file
            .write_all(bytes.as_bytes())
            .map_err(ApiError::service)
    }

    /// Reads from a local replica.
    pub(crate) fn read(&self, what: &ReadRequest) -> Result<ReadReply, ApiError> {
        let open = self.lock();
        let shard = open.get(&(what.collection.clone(), what.shard_id));
        let points = &shard
            .ok_or_else(|| not_here(&what.collection, what.shard_id))?
            .points;
        let there = |entry: &&Entry| !entry.deleted;
        let found: Vec<&Entry> = match &what.select {
            Select::Count => Vec::new(),
            Select::Range(None, limit) => points.values().filter(there).take(*limit).collect(),
            Select::Range(Some(from), limit) => {
                let from = points.range(from..).map(|(_, entry)| entry);
                from.filter(there).take(*limit).collect()
            }
            Select::Ids(ids) => {
                let known = ids.iter().filter_map(|id| points.get(id));
                known.filter(there).collect()
            }
        };
        let parsed = found.iter().map(|entry| serde_json::from_str(&entry.text));
        let parsed: Result<Vec<Value>, _> = parsed.collect();
        Ok(ReadReply {
            count: points.values().filter(there).count(),
            points: parsed.map_err(ApiError::service)?,
            versions: found.iter().map(|entry| entry.version).collect(),
        })
    }

    /// The number of points in a replica; 0 if it is not local.
    pub(crate) fn count(&self, collection: &str, shard_id: u32) -> usize {
        self.lock()
            .get(&(collection.to_owned(), shard_id))
            .map_or(0, |s| s.points.values().filter(|e| !e.deleted).count())
    }
}

fn not_here(collection: &str, shard_id: u32) -> ApiError {
    ApiError::service(format!(
        "shard {shard_id} of {collection} is not on this peer"
    ))
}
