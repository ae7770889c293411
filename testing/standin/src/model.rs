//! The replicated state (peer addresses, metadata, collections) and how committed operations change it. It is
//! deterministic: no I/O, clock or randomness. Local work that an operation requires is returned as effects.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::aliases::AliasChange;
use crate::error::ApiError;
use crate::keys::ShardKey;
use crate::raft::message::ConfChange;

/// The state of a replica, using Qdrant's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplicaState {
    /// The replica is complete and readable.
    Active,
    /// The replica missed a write and receives no reads or writes.
    Dead,
    /// The replica accepts writes while a transfer fills it.
    Partial,
    /// The replica was just created, and its peer has not reported it as Active yet.
    Initializing,
    /// A transfer is replacing the replica, which receives no writes.
    Recovery,
}

impl ReplicaState {
    /// Whether a replica in this state receives writes.
    pub(crate) fn updatable(self) -> bool {
        matches!(self, Self::Active | Self::Partial | Self::Initializing)
    }
}

/// A shard transfer from one peer to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub shard_id: u32,
    /// Source peer.
    pub from: u64,
    /// Target peer.
    pub to: u64,
    /// True to replicate, false to move (the source replica is dropped at the end).
    pub sync: bool,
    /// Qdrant's transfer method: `snapshot`, `stream_records` or `wal_delta`.
    pub method: String,
    /// Distinguishes this transfer from an earlier one between the same peers (patch `write-fence`).
    pub id: u64,
}

/// A replicated operation other than a membership change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)] // The fields repeat the names of the REST API.
pub(crate) enum Op {
    /// Set a cluster metadata key, or remove it if the value is null.
    SetMetadata {
        key: String,
        value: Value,
    },
    /// Create a collection whose replica placement the proposer has already chosen.
    CreateCollection {
        name: String,
        params: Value,
        #[serde(default)]
        settings: Value,
        shards: BTreeMap<u32, Vec<u64>>,
        uuid: u64,
        /// The proposer's limit. Qdrant checks its limit when it applies the entry, so concurrent requests cannot
        /// exceed it (upstream toc/create_collection.rs:91).
        max_collections: Option<u64>,
    },
    /// Change some of a collection's parameters, metadata or strict mode settings.
    UpdateCollection {
        name: String,
        params: Value,
        #[serde(default)]
        metadata: Value,
        #[serde(default)]
        limits: Value,
    },
    DeleteCollection {
        name: String,
    },
    /// Apply alias changes in order.
    ChangeAliases {
        changes: Vec<AliasChange>,
    },
    /// Create or replace a payload index.
    CreateIndex {
        collection: String,
        field: String,
        schema: Value,
    },
    /// Delete a payload index.
    DropIndex {
        collection: String,
        field: String,
    },
    /// Create a shard key's shards on these peers. Without a `state`, their replicas start as Initializing.
    CreateShardKey {
        collection: String,
        key: ShardKey,
        placement: Vec<Vec<u64>>,
        state: Option<ReplicaState>,
    },
    /// Delete a shard key with all of its shards.
    DropShardKey {
        collection: String,
        key: ShardKey,
    },
    /// Set the state of a replica. If `from` is given, the replica must currently be in that state.
    SetReplica {
        collection: String,
        shard_id: u32,
        peer: u64,
        state: ReplicaState,
        from: Option<ReplicaState>,
    },
    /// Remove one replica.
    DropReplica {
        collection: String,
        shard_id: u32,
        peer: u64,
    },
    StartTransfer {
        collection: String,
        transfer: Transfer,
    },
    /// Complete a shard transfer, which makes the target replica Active.
    FinishTransfer {
        collection: String,
        transfer: Transfer,
    },
    AbortTransfer {
        collection: String,
        shard_id: u32,
        from: u64,
        to: u64,
    },
    /// Restart a transfer with another method.
    RestartTransfer {
        collection: String,
        shard_id: u32,
        from: u64,
        to: u64,
        method: String,
    },
    /// Replace the whole replicated state after a `--reinit`; stands in for Qdrant's Raft snapshot.
    Restore(Box<Model>),
}

/// Local work that a peer must do after applying an operation.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // The fields repeat the names of the operations.
pub(crate) enum Effect {
    /// Create the collection's directory. Every peer has one, even without a replica, and a removed peer keeps it
    /// (upstream toc/collection_meta_ops.rs; replica_set `remove_local` clears only the points).
    MakeFolder { collection: String },
    /// Remove the directory of a deleted collection.
    RemoveFolder { collection: String },
    /// Create an empty local replica.
    ClearShard { collection: String, shard_id: u32 },
    /// Delete the local replica.
    DropShard { collection: String, shard_id: u32 },
    /// Run an outgoing shard transfer from this peer.
    DriveTransfer {
        collection: String,
        transfer: Transfer,
    },
    /// Open the files of all local replicas.
    OpenShards,
    /// Report the local replica as Dead, because its data does not match its recorded state.
    ReportDead { collection: String, shard_id: u32 },
}

/// The replicated state of one collection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Collection {
    /// `config.params` as shown by the API.
    pub params: Value,
    /// The collection's `config` except for `params`.
    #[serde(default)]
    pub settings: Value,
    /// Payload indexes by field.
    #[serde(default)]
    pub indexes: BTreeMap<String, Value>,
    /// Replicas by shard and peer.
    pub shards: BTreeMap<u32, BTreeMap<u64, ReplicaState>>,
    /// The shard key of each shard, with custom sharding.
    #[serde(default)]
    pub keys: BTreeMap<u32, ShardKey>,
    /// Transfers in progress.
    pub transfers: Vec<Transfer>,
    /// Distinguishes this collection from an earlier one with the same name.
    pub uuid: u64,
}

/// The cluster state that Raft replicates to every peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Model {
    /// Peer addresses; URIs end with a slash.
    pub peers: BTreeMap<u64, String>,
    /// Cluster metadata.
    pub metadata: BTreeMap<String, Value>,
    /// Collections by name.
    pub collections: BTreeMap<String, Collection>,
    /// Collection names by alias.
    #[serde(default)]
    pub aliases: BTreeMap<String, String>,
}

impl Model {
    /// A collection, or Qdrant's not-found error.
    pub(crate) fn collection(&self, name: &str) -> Result<&Collection, ApiError> {
        self.collections
            .get(name)
            .ok_or_else(|| no_collection(name))
    }

    fn collection_mut(&mut self, name: &str) -> Result<&mut Collection, ApiError> {
        self.collections
            .get_mut(name)
            .ok_or_else(|| no_collection(name))
    }

    /// Each peer's version metadata. Unlike Qdrant, the stand-in knows it as soon as the peer has joined.
    pub(crate) fn known_versions(&self) -> BTreeMap<u64, Value> {
        let known = self.peers.keys();
        known
            .map(|id| (*id, serde_json::json!({"version": super::version()})))
            .collect()
    }

    /// Whether the peer has a replica of any shard.
    pub(crate) fn peer_has_shards(&self, peer: u64) -> bool {
        self.collections
            .values()
            .any(|c| c.shards.values().any(|r| r.contains_key(&peer)))
    }

    /// Applies a Raft membership change to the peer addresses.
    pub(crate) fn apply_conf(&mut self, change: &ConfChange, me: u64) -> Vec<Effect> {
        match change {
            ConfChange::AddLearner { id, uri } | ConfChange::AddVoter { id, uri: Some(uri) } => {
                self.peers.insert(*id, uri.clone());
                Vec::new()
            }
            ConfChange::AddVoter { uri: None, .. } => Vec::new(),
            ConfChange::Remove { id } => self.remove_peer(*id, me),
        }
    }

    /// Removes a peer's replicas, transfers and address. If the peer is `me`, also forgets all other addresses.
    pub(crate) fn remove_peer(&mut self, peer: u64, me: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (name, collection) in &mut self.collections {
            let related = collection
                .transfers
                .iter()
                .filter(|t| t.from == peer || t.to == peer)
                .cloned();
            for transfer in related.collect::<Vec<_>>() {
                effects.extend(collection.abort(name, &transfer, me));
            }
            for (shard_id, replicas) in &mut collection.shards {
                if replicas.remove(&peer).is_some() && peer == me {
                    let (collection, shard_id) = (name.clone(), *shard_id);
                    effects.push(Effect::DropShard {
                        collection,
                        shard_id,
                    });
                }
            }
        }
        if peer == me {
            self.peers.retain(|id, _| *id == me);
        } else {
            self.peers.remove(&peer);
        }
        effects
    }

    /// Applies a committed operation on peer `me`, and returns the local work that it requires.
    pub(crate) fn apply(&mut self, op: &Op, me: u64) -> Result<Vec<Effect>, ApiError> {
        match op {
            Op::SetMetadata { key, value } => {
                if value.is_null() {
                    self.metadata.remove(key);
                } else {
                    self.metadata.insert(key.clone(), value.clone());
                }
                Ok(Vec::new())
            }
            Op::CreateCollection {
                name,
                params,
                settings,
                shards,
                uuid,
                max_collections,
            } => {
                if self.collections.contains_key(name) {
                    let why = format!("Collection `{name}` already exists!");
                    return Err(ApiError::conflict(why));
                }
                if let Some(most) = max_collections
                    && self.collections.len() as u64 >= *most
                {
                    return Err(ApiError::bad_request(format!(
                        "Can't create collection with name {name}. Max collections limit reached: {most}"
                    )));
                }
                if self.aliases.contains_key(name) {
                    return Err(ApiError::bad_input(format!(
                        "Can't create collection with name {name}. Alias with the same name \
                         already exists"
                    )));
                }
                let initial = |peers: &Vec<u64>| {
                    peers
                        .iter()
                        .map(|id| (*id, ReplicaState::Initializing))
                        .collect()
                };
                let shards: BTreeMap<u32, BTreeMap<u64, ReplicaState>> = shards
                    .iter()
                    .map(|(id, peers)| (*id, initial(peers)))
                    .collect();
                let own = shards.iter().filter(|(_, r)| r.contains_key(&me));
                let clear = |(id, _): (&u32, _)| Effect::ClearShard {
                    collection: name.clone(),
                    shard_id: *id,
                };
                let folder = Effect::MakeFolder {
                    collection: name.clone(),
                };
                let effects = [folder].into_iter().chain(own.map(clear)).collect();
                let transfers = Vec::new();
                let collection = Collection {
                    params: params.clone(),
                    settings: settings.clone(),
                    indexes: BTreeMap::new(),
                    shards,
                    keys: BTreeMap::new(),
                    transfers,
                    uuid: *uuid,
                };
                self.collections.insert(name.clone(), collection);
                Ok(effects)
            }
            Op::UpdateCollection {
                name,
                params,
                metadata,
                limits,
            } => {
                let collection = self.collection_mut(name)?;
                collection.set_params(params);
                collection.merge_metadata(metadata);
                collection.set_limits(limits);
                Ok(Vec::new())
            }
            Op::ChangeAliases { changes } => {
                self.change_aliases(changes)?;
                Ok(Vec::new())
            }
            Op::CreateIndex {
                collection,
                field,
                schema,
            } => {
                let indexes = &mut self.collection_mut(collection)?.indexes;
                indexes.insert(field.clone(), schema.clone());
                Ok(Vec::new())
            }
            Op::DropIndex { collection, field } => {
                self.collection_mut(collection)?.indexes.remove(field);
                Ok(Vec::new())
            }
            Op::DeleteCollection { name } => {
                self.aliases.retain(|_, collection| collection != name);
                let gone = self
                    .collections
                    .remove(name)
                    .ok_or_else(|| no_collection(name))?;
                let own = gone.shards.iter().filter(|(_, r)| r.contains_key(&me));
                let drop = |(id, _): (&u32, _)| Effect::DropShard {
                    collection: name.clone(),
                    shard_id: *id,
                };
                let folder = Effect::RemoveFolder {
                    collection: name.clone(),
                };
                Ok(own.map(drop).chain([folder]).collect())
            }
            Op::CreateShardKey {
                collection: name,
                key,
                placement,
                state,
            } => {
                let unknown = |id: &&u64| !self.peers.contains_key(*id);
                let unknown: Vec<u64> = placement
                    .iter()
                    .flatten()
                    .filter(unknown)
                    .copied()
                    .collect();
                let begin = (key, state.unwrap_or(ReplicaState::Initializing));
                let collection = self.collection_mut(name)?;
                if !unknown.is_empty() {
                    return Err(ApiError::bad_request(format!(
                        "Shard Key {key} placement contains unknown peers: {unknown:?}"
                    )));
                }
                collection.create_key(name, begin, placement, me)
            }
            Op::DropShardKey { collection, key } => self
                .collection_mut(collection)?
                .drop_key(collection, key, me),
            Op::SetReplica {
                collection,
                shard_id,
                peer,
                state,
                from,
            } => {
                let listed = self.peers.contains_key(peer);
                let name = collection;
                let collection = self.collection_mut(name)?;
                if collection.replica(*shard_id, *peer).is_none() && !listed {
                    return Err(ApiError::bad_input(format!(
                        "Can't set replica {peer}:{shard_id} state to {state:?}, because replica \
                         {peer}:{shard_id} does not exist and peer {peer} is not part of the cluster"
                    )));
                }
                collection.set_replica(name, *shard_id, (*peer, me), *state, *from)
            }
            Op::DropReplica {
                collection,
                shard_id,
                peer,
            } => self
                .collection_mut(collection)?
                .drop_replica(collection, *shard_id, *peer, me),
            Op::StartTransfer {
                collection,
                transfer,
            } => self
                .collection_mut(collection)?
                .start(collection, transfer, me),
            Op::FinishTransfer {
                collection,
                transfer,
            } => self
                .collection_mut(collection)?
                .finish(collection, transfer, me),
            Op::AbortTransfer {
                collection,
                shard_id,
                from,
                to,
            } => {
                let name = collection;
                let collection = self.collection_mut(name)?;
                let transfer = collection.transfer(*shard_id, *from, *to).cloned();
                let transfer = transfer.ok_or_else(|| no_transfer(name, *shard_id, *from, *to))?;
                Ok(collection.abort(name, &transfer, me))
            }
            Op::RestartTransfer {
                collection,
                shard_id,
                from,
                to,
                method,
            } => {
                let name = collection;
                let key = (*shard_id, *from, *to);
                self.collection_mut(name)?.restart(name, key, method, me)
            }
            Op::Restore(model) => Ok(self.restore(model, me)),
        }
    }
}

fn no_collection(name: &str) -> ApiError {
    ApiError::not_found(format!("Collection `{name}` doesn't exist!"))
}

/// The error for a transfer that does not exist.
pub(crate) fn no_transfer(name: &str, shard_id: u32, from: u64, to: u64) -> ApiError {
    let what = format!("Shard transfer {from} -> {to} for collection {name}:{shard_id}");
    ApiError::not_found(format!("{what} does not exist"))
}
