//! Reads what Qdrant's files say about Raft, the collections and their replicas. Unlike its API, they answer while
//! peers are dead, and after Qdrant has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::records::backup::{CollectionDescription, ShardKey, Sharding};
use planner::records::write_log::Ticks;
use planner::records::{JOB_TOKEN_FIELD, RESTORE_JOB_METADATA_KEY, RestoreJob};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Tells a file from a later one of the same name. Inodes are reused.
pub(super) type FileId = (u64, Option<SystemTime>);
/// Changes whenever a file does.
pub(super) type FileVersion = (FileId, Option<SystemTime>, u64);

pub(super) fn file_id(file: &Metadata) -> FileId {
    (file.ino(), file.created().ok())
}

pub(super) fn stamp(file: &Metadata) -> FileVersion {
    (file_id(file), file.modified().ok(), file.len())
}

fn stamp_of(path: &Path) -> Option<FileVersion> {
    fs::metadata(path).ok().as_ref().map(stamp)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let context = || format!("cannot read {}", path.display());
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => serde_json::from_slice(&bytes.with_context(context)?).with_context(context),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RaftProgress {
    pub peer: PeerId,
    pub applied: u64,
    pub committed: u64,
    pub is_restoring: bool,
    stamp: Option<FileVersion>,
}

impl RaftProgress {
    /// Reads `raft_state.json`, unless it is still as `known`.
    pub(super) fn read(storage: &Path, known: Option<Self>) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct File {
            this_peer_id: PeerId,
            state: Value,
            apply_progress_queue: Option<(u64, u64)>,
            #[serde(default)]
            cluster_metadata: BTreeMap<String, Value>,
        }
        let path = storage.join("raft_state.json");
        let stamp = stamp_of(&path);
        if known.is_some_and(|it| it.stamp == stamp) {
            return Ok(known);
        }
        let has_ended = |job: &Value| RestoreJob::deserialize(job).is_ok_and(|job| job.has_ended());
        let commit = |it: &Value| it.pointer("/hard_state/commit")?.as_u64();
        Ok(read_json::<File>(&path)?.map(|file| Self {
            peer: file.this_peer_id,
            applied: (file.apply_progress_queue).map_or(0, |(next, _)| next.saturating_sub(1)),
            committed: commit(&file.state).unwrap_or(0),
            is_restoring: !(file.cluster_metadata.get(RESTORE_JOB_METADATA_KEY))
                .is_none_or(has_ended),
            stamp,
        }))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Shard {
    is_local: bool,
    peers: BTreeMap<PeerId, String>,
    #[serde(skip)]
    pub key: Option<ShardKey>,
    #[serde(skip)]
    directory: Option<FileId>,
    /// Its key is new, and no replica has been Active yet.
    #[serde(skip)]
    is_being_filled: bool,
}

impl Shard {
    pub(super) fn local_state(&self, peer: PeerId) -> Option<&str> {
        (self.peers.get(&peer).map(String::as_str)).filter(|_| self.is_local)
    }

    pub(super) fn active_peers(&self) -> BTreeSet<PeerId> {
        let active = self.peers.iter().filter(|(_, state)| *state == "Active");
        active.map(|(peer, _)| *peer).collect()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Collection {
    pub name: CollectionName,
    pub aliases: BTreeSet<String>,
    /// A [`CollectionDescription`] without aliases, as JSON.
    pub description: Vec<u8>,
    pub shards: BTreeMap<ShardId, Shard>,
    /// The stamps of [`FILES`], and of each shard's replica state.
    stamps: Vec<Option<FileVersion>>,
}

const FILES: [&str; 3] = [KEYS, "config.json", "payload_index.json"];
const KEYS: &str = "shard_key_mapping.json";

pub(super) fn wal_directory(storage: &Path, name: &CollectionName, shard: ShardId) -> PathBuf {
    let collection = storage.join("collections").join(&name.0);
    collection.join(shard.0.to_string()).join("wal")
}

/// The clocks of the replica with this log as of its last flush, or else those that its snapshot brought.
pub(super) fn flushed_clocks(wal: &Path) -> Result<Ticks> {
    #[derive(Deserialize)]
    struct Clock {
        peer_id: u64,
        clock_id: u32,
        current_tick: u64,
    }
    #[derive(Default, Deserialize)]
    struct File {
        clocks: Vec<Clock>,
    }
    let file: File = read_json(&wal.with_file_name("newest_clocks.json"))?.unwrap_or_default();
    let tick = |it: Clock| ((it.peer_id, it.clock_id), it.current_tick);
    Ok(Ticks(file.clocks.into_iter().map(tick).collect()))
}

fn stamps<'a>(
    directory: &Path,
    shards: impl Iterator<Item = &'a ShardId>,
) -> Vec<Option<FileVersion>> {
    let states = shards.map(|shard| format!("{}/replica_state.json", shard.0));
    let files = FILES.map(str::to_owned).into_iter().chain(states);
    files.map(|file| stamp_of(&directory.join(file))).collect()
}

impl Collection {
    /// The shards with their keys, except the keys that serve no points yet.
    pub(super) fn served_shards(&self) -> Vec<(ShardId, Option<ShardKey>)> {
        let unserved = self.shards.values().filter(|shard| shard.is_being_filled);
        let unserved: BTreeSet<_> = unserved.map(|shard| &shard.key).collect();
        let served = self
            .shards
            .iter()
            .filter(|(_, shard)| !unserved.contains(&shard.key));
        served.map(|(id, shard)| (*id, shard.key.clone())).collect()
    }

    /// Whether the shard's key was deleted between this and `later`. Qdrant gives the shard's id to the next key.
    pub(super) fn has_lost_key(&self, shard: ShardId, later: &Self) -> bool {
        let directory = |it: &Self| it.shards.get(&shard).map(|shard| shard.directory);
        self.stamps.first() != later.stamps.first() && directory(self) != directory(later)
    }

    /// Returns the collection with its uuid, or `None` while it is being created, deleted or restored.
    fn read(
        directory: &Path,
        name: CollectionName,
        before: Option<&Self>,
    ) -> Result<Option<(String, Self)>> {
        #[derive(Deserialize)]
        struct Key {
            key: ShardKey,
            shard_ids: Vec<ShardId>,
        }
        let mut stamps = stamps(directory, [].iter());
        let Some(mut config) = read_json::<Value>(&directory.join("config.json"))? else {
            return Ok(None);
        };
        let metadata = config.get("metadata");
        if metadata.is_some_and(|it| it.get(JOB_TOKEN_FIELD).is_some_and(Value::is_string)) {
            return Ok(None);
        }
        let uuid = config.as_object_mut().and_then(|it| it.remove("uuid"));
        let uuid = (uuid.as_ref().and_then(Value::as_str)).unwrap_or(&name.0);
        let number = |name: &str| {
            let number = config.pointer(&format!("/params/{name}"));
            let number = number.and_then(|it| u32::try_from(it.as_u64()?).ok());
            number.with_context(|| format!("the settings in {} lack {name}", directory.display()))
        };
        let keys: Vec<Key> = read_json(&directory.join(KEYS))?.unwrap_or_default();
        let keys = (keys.iter()).flat_map(|it| it.shard_ids.iter().map(|id| (*id, it.key.clone())));
        let shard_keys: BTreeMap<_, _> = keys.collect();
        let (sharding, ids): (_, Vec<_>) = match config.pointer("/params/sharding_method") {
            Some(method) if method == "custom" => {
                (Sharding::Custom, shard_keys.keys().copied().collect())
            }
            _ => (
                Sharding::Auto,
                (0..number("shard_number")?).map(ShardId).collect(),
            ),
        };
        let mut shards = BTreeMap::new();
        for id in ids {
            let own = directory.join(id.0.to_string());
            stamps.push(stamp_of(&own.join("replica_state.json")));
            let mut shard: Shard = read_json(&own.join("replica_state.json"))?.unwrap_or_default();
            shard.key = shard_keys.get(&id).cloned();
            shard.directory = stamp_of(&own).map(|(id, ..)| id);
            let known = before.and_then(|it| it.shards.get(&id));
            shard.is_being_filled = match known.filter(|it| it.directory == shard.directory) {
                Some(known) => known.is_being_filled && shard.active_peers().is_empty(),
                None => {
                    let is_new =
                        |state: &String| ["Partial", "Initializing"].contains(&state.as_str());
                    shard.key.is_some()
                        && !shard.peers.is_empty()
                        && shard.peers.values().all(is_new)
                }
            };
            shards.insert(id, shard);
        }
        let description = CollectionDescription {
            payload_indexes: payload_indexes(directory)?,
            aliases: BTreeSet::new(),
            sharding,
            shard_keys,
            shard_count: shards.len().try_into()?,
            replication_factor: number("replication_factor")?,
            config,
        };
        let collection = Self {
            name: name.clone(),
            aliases: BTreeSet::new(),
            description: serde_json::to_vec(&description)?,
            shards,
            stamps,
        };
        Ok(Some((uuid.to_owned(), collection)))
    }
}

/// The indexes in the form of Qdrant's API. Its file has either the type, or the parameters with the type.
fn payload_indexes(directory: &Path) -> Result<BTreeMap<String, Value>> {
    #[derive(Default, Deserialize)]
    struct File {
        schema: BTreeMap<String, Value>,
    }
    let file: File = read_json(&directory.join("payload_index.json"))?.unwrap_or_default();
    let index = |(field, schema): (String, Value)| match schema.get("type") {
        Some(kind) => (field, json!({"data_type": kind, "params": schema})),
        None => (field, json!({"data_type": schema})),
    };
    Ok(file.schema.into_iter().map(index).collect())
}

/// The collections by uuid, except the canary's and those that a manual restore is loading. Only the files that differ
/// from those of `known` are read. A collection that cannot be read stays as it is known, and its error is returned.
pub(super) fn read_collections(
    storage: &Path,
    known: &BTreeMap<String, Collection>,
) -> Result<(BTreeMap<String, Collection>, Option<anyhow::Error>)> {
    let aliases: BTreeMap<String, String> =
        read_json(&storage.join("aliases/data.json"))?.unwrap_or_default();
    let mut aliases_of: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (alias, collection) in aliases {
        aliases_of.entry(collection).or_default().insert(alias);
    }
    let known: BTreeMap<_, _> = known.iter().map(|it| (&it.1.name, it)).collect();
    let (mut all, mut problem) = (BTreeMap::new(), None);
    let entries = match fs::read_dir(storage.join("collections")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok((all, None)),
        entries => entries.context("cannot list Qdrant's collections")?,
    };
    for entry in entries {
        let directory = entry.context("cannot list Qdrant's collections")?.path();
        let name = directory.file_name().and_then(|name| name.to_str());
        let Some(name) = name.filter(|it| !qdrant_api::is_canary(it) && directory.is_dir()) else {
            continue;
        };
        let name = CollectionName(name.to_owned());
        let before = (known.get(&name)).map(|(uuid, it)| ((*uuid).clone(), (*it).clone()));
        let found = match before {
            Some((_, ref it)) if it.stamps == stamps(&directory, it.shards.keys()) => before,
            _ => Collection::read(&directory, name, before.as_ref().map(|it| &it.1))
                .unwrap_or_else(|error| {
                    problem = Some(error);
                    before
                }),
        };
        if let Some((uuid, mut collection)) = found {
            collection.aliases = aliases_of.remove(&collection.name.0).unwrap_or_default();
            all.insert(uuid, collection);
        }
    }
    Ok((all, problem))
}

/// `None` if the collection has no uuid, or has just been deleted.
pub(crate) fn collection_uuid(storage: &Path, name: &CollectionName) -> Result<Option<String>> {
    let path = storage
        .join("collections")
        .join(&name.0)
        .join("config.json");
    let config: Option<serde_json::Value> = read_json(&path)?;
    Ok(config.and_then(|it| Some(it.get("uuid")?.as_str()?.to_owned())))
}
