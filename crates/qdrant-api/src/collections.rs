//! Types and calls for collections, their shards and their replicas.
//!
//! Upstream: lib/collection/src/operations/types.rs:215-433, lib/collection/src/config.rs:93-150,
//! lib/collection/src/shards/replica_set/replica_set_state.rs:100-133.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::describe::ShardKey;
use crate::lenient;
use crate::request::Request;
use crate::{Client, Error};

/// The placement of a collection's shards, according to the Raft entries that one node has applied so far.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct CollectionCluster {
    /// The responding node's peer id.
    pub peer_id: u64,
    /// The number of shards, including those without any replica, which Qdrant does not list.
    pub shard_count: Option<usize>,
    /// The replicas on the responding node. May be briefly empty while the node applies a Raft snapshot.
    pub local_shards: Vec<LocalShard>,
    /// Replicas on all other nodes, dead or alive.
    pub remote_shards: Vec<RemoteShard>,
    /// The shard transfers in progress.
    #[serde(rename = "shard_transfers")]
    pub transfers: Vec<ShardTransfer>,
    /// The resharding operations in progress. Qdrant omits the list if resharding is not available.
    #[serde(default, rename = "resharding_operations")]
    pub reshardings: Option<Vec<Value>>,
}

/// A replica on the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct LocalShard {
    /// The shard that this is a replica of.
    pub shard_id: u32,
    /// The shard key, with custom sharding.
    #[serde(default)]
    pub shard_key: Option<ShardKey>,
    /// The approximate number of points.
    pub points_count: u64,
    /// The replica's state in Raft.
    pub state: ReplicaState,
}

/// A replica on another node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RemoteShard {
    /// The shard that this is a replica of.
    pub shard_id: u32,
    /// The shard key, with custom sharding.
    #[serde(default)]
    pub shard_key: Option<ShardKey>,
    /// The peer that holds the replica.
    pub peer_id: u64,
    /// The replica's state in Raft.
    pub state: ReplicaState,
}

/// The location and state of one replica, whichever peer holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replica<'a> {
    /// The shard that this is a replica of.
    pub shard_id: u32,
    /// The peer that holds the replica.
    pub peer_id: u64,
    /// The replica's state in Raft.
    pub state: &'a ReplicaState,
}

/// A transfer of one shard between two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ShardTransfer {
    /// The source shard.
    pub shard_id: u32,
    /// The target shard, if it differs from the source (resharding and `replicate_points`).
    #[serde(default)]
    pub to_shard_id: Option<u32>,
    /// The source's peer id.
    pub from: u64,
    /// The target's peer id.
    pub to: u64,
    /// True when the source keeps its replica, false when the shard moves.
    pub sync: bool,
    /// The transfer method, such as `snapshot`.
    #[serde(default)]
    pub method: Option<String>,
    /// Qdrant's progress text, which only the source and the target report.
    #[serde(default)]
    pub comment: Option<String>,
}

/// A replica's state in Raft. A dead node's replicas stay `Active` until a write to them fails.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Value")]
pub enum ReplicaState {
    /// The replica is complete and serves requests.
    Active,
    /// A write to the replica failed.
    Dead,
    /// Receiving data from a transfer.
    Partial,
    /// The collection is being created.
    Initializing,
    /// Accepts writes but serves no reads.
    Listener,
    /// A snapshot transfer's target, in Qdrant 1.7 and 1.8 only.
    PartialSnapshot,
    /// Being recovered from another node.
    Recovery,
    /// Receiving points from a resharding that adds a shard.
    Resharding,
    /// Receiving points from a resharding that removes a shard; its own data is complete.
    ReshardingScaleDown,
    /// Serves reads like `Active`, but handles writes like `Partial`.
    ActiveRead,
    /// Being recovered from a snapshot at a user's request.
    ManualRecovery,
    /// A state that this client does not recognize; it does not count as active.
    Unknown(String),
}

/// The part of a collection's description that this project uses.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "RawInfo")]
pub struct CollectionInfo {
    /// The collection's health status.
    pub status: CollectionStatus,
    /// The approximate number of points, if Qdrant reports it.
    pub points_count: Option<u64>,
    /// The sharding and replication parameters.
    pub params: CollectionParams,
}

/// A collection's configured sharding and replication. The actual number of replicas may be lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct CollectionParams {
    /// The number of shards.
    pub shard_number: u32,
    /// The desired number of replicas of each shard.
    pub replication_factor: u32,
    /// The number of replicas that must acknowledge a write.
    pub write_consistency_factor: u32,
}

/// A collection's health status.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Value")]
pub enum CollectionStatus {
    /// The collection is ready.
    Green,
    /// The collection is ready, and is being optimized.
    Yellow,
    /// The collection is ready, and has pending optimizations.
    Grey,
    /// Some operations on the collection have failed.
    Red,
    /// A status that this client does not recognize.
    Unknown(String),
}

/// The parameters for a new collection. `None` uses the node's default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CreateCollection {
    /// The configuration of the collection's single unnamed vector.
    pub vectors: VectorParams,
    /// The number of shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard_number: Option<u32>,
    /// The number of replicas of each shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// The number of replicas that must acknowledge a write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_consistency_factor: Option<u32>,
}

/// The configuration of a dense vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct VectorParams {
    /// The number of dimensions.
    pub size: u64,
    /// The distance metric.
    pub distance: Distance,
}

/// A distance metric for vectors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Distance {
    /// Cosine similarity.
    Cosine,
    /// Euclidean distance.
    Euclid,
    /// Dot product.
    Dot,
    /// Manhattan distance.
    Manhattan,
}

impl ShardTransfer {
    /// Whether this is a `replicate_points` transfer, which copies a tenant from a shared shard key to a dedicated one.
    #[must_use]
    pub fn is_promotion(&self) -> bool {
        self.to_shard_id.is_some() && self.method.as_deref() == Some("stream_records")
    }
}

impl CollectionCluster {
    /// Removes the shards that `replicate_points` is still filling, and returns their keys. Until such a shard is
    /// Active, all of its data is also in the source shard.
    pub fn take_promoted(&mut self) -> Vec<ShardKey> {
        let promotions = self
            .transfers
            .iter()
            .filter(|transfer| transfer.is_promotion());
        let mut ids: BTreeSet<u32> = promotions
            .filter_map(|transfer| transfer.to_shard_id)
            .collect();
        ids.retain(|id| {
            !self
                .replicas()
                .any(|replica| replica.shard_id == *id && replica.state.is_active())
        });
        let keys = ids
            .iter()
            .filter_map(|id| self.shard_keys().remove(id))
            .collect();
        self.local_shards
            .retain(|shard| !ids.contains(&shard.shard_id));
        self.remote_shards
            .retain(|shard| !ids.contains(&shard.shard_id));
        self.shard_count = self.shard_count.map(|all| all.saturating_sub(ids.len()));
        keys
    }

    /// Whether a resharding operation is in progress.
    pub fn is_resharding(&self) -> bool {
        self.reshardings.iter().flatten().next().is_some()
            || self
                .transfers
                .iter()
                .any(|transfer| transfer.to_shard_id.is_some() && !transfer.is_promotion())
            || self.replicas().any(|replica| {
                matches!(
                    replica.state,
                    ReplicaState::Resharding | ReplicaState::ReshardingScaleDown
                )
            })
    }

    /// The key of each shard that has a replica, with custom sharding.
    #[must_use]
    pub fn shard_keys(&self) -> BTreeMap<u32, ShardKey> {
        let local = self
            .local_shards
            .iter()
            .map(|shard| (shard.shard_id, &shard.shard_key));
        let remote = self
            .remote_shards
            .iter()
            .map(|shard| (shard.shard_id, &shard.shard_key));
        let keyed = local
            .chain(remote)
            .filter_map(|(id, key)| Some((id, key.clone()?)));
        keyed.collect()
    }

    /// All replicas of all shards, local ones first.
    pub fn replicas(&self) -> impl Iterator<Item = Replica<'_>> {
        let local = self.local_shards.iter().map(|shard| Replica {
            shard_id: shard.shard_id,
            peer_id: self.peer_id,
            state: &shard.state,
        });
        let remote = self.remote_shards.iter().map(|shard| Replica {
            shard_id: shard.shard_id,
            peer_id: shard.peer_id,
            state: &shard.state,
        });
        local.chain(remote)
    }
}

impl ReplicaState {
    /// Whether the state is exactly `Active`.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self, Self::Active)
    }

    /// Whether Qdrant serves reads from a replica in this state.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        matches!(
            self,
            Self::Active | Self::ReshardingScaleDown | Self::ActiveRead
        )
    }
}

impl Client {
    /// The names of all collections, canaries included.
    pub(crate) async fn all_collections(&self) -> Result<Vec<String>, Error> {
        let listing: Listing = self
            .ask(Request::new(Method::GET, &["collections"]))
            .await?;
        Ok(listing
            .collections
            .into_iter()
            .map(|named| named.name)
            .collect())
    }

    /// Returns the placement of the shards of `collection`.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn collection_cluster(&self, collection: &str) -> Result<CollectionCluster, Error> {
        self.ask(Request::new(
            Method::GET,
            &["collections", collection, "cluster"],
        ))
        .await
    }

    /// Returns the status, point count and parameters of `collection`.
    ///
    /// # Errors
    /// [`Error`]; 404 when there is no such collection.
    pub async fn collection_info(&self, collection: &str) -> Result<CollectionInfo, Error> {
        self.ask(Request::new(Method::GET, &["collections", collection]))
            .await
    }

    /// Returns the parameters of all collections from the node's local state. Unlike [`Client::collection_info`], it
    /// queries no replicas, so dead peers do not delay it (telemetry only inspects shards from level 3 on,
    /// lib/collection/src/collection/telemetry.rs). Collections with unparsable parameters are omitted.
    ///
    /// # Errors
    /// [`Error`]. The request blocks while Qdrant serves another telemetry or metrics request.
    pub async fn collection_params(&self) -> Result<BTreeMap<String, CollectionParams>, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 2);
        let telemetry: Telemetry = self.ask(request).await?;
        let params = |described: Described| match RawConfig::deserialize(described.config?) {
            Ok(config) => Some((described.id, config.params)),
            Err(_) => None,
        };
        let collections = telemetry.collections.collections;
        Ok(collections.into_iter().filter_map(params).collect())
    }

    /// Creates `collection`. Qdrant waits up to 10 s for all replicas to become active, and reports success even if
    /// they have not (lib/storage/src/dispatcher.rs:161-247).
    ///
    /// # Errors
    /// [`Error`]; 409 when it exists already; 500 without a quorum, after 10 s.
    pub async fn create_collection(
        &self,
        collection: &str,
        with: &CreateCollection,
    ) -> Result<(), Error> {
        self.ask_done(Request::new(Method::PUT, &["collections", collection]).json(with))
            .await
    }

    /// Deletes `collection` with all its data. Returns whether it existed.
    ///
    /// # Errors
    /// [`Error`]; 500 without a quorum, after 10 s.
    pub async fn delete_collection(&self, collection: &str) -> Result<bool, Error> {
        self.ask(Request::new(Method::DELETE, &["collections", collection]))
            .await
    }
}

#[derive(Deserialize)]
pub(crate) struct Listing {
    collections: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Telemetry {
    collections: Descriptions,
}

#[derive(Deserialize)]
struct Descriptions {
    collections: Vec<Described>,
}

#[derive(Deserialize)]
struct Described {
    id: String,
    #[serde(default)]
    config: Option<Value>,
}

#[derive(Deserialize)]
struct RawInfo {
    status: CollectionStatus,
    #[serde(default)]
    points_count: Option<u64>,
    config: RawConfig,
}

#[derive(Deserialize)]
struct RawConfig {
    params: CollectionParams,
}

impl From<RawInfo> for CollectionInfo {
    fn from(raw: RawInfo) -> Self {
        Self {
            status: raw.status,
            points_count: raw.points_count,
            params: raw.config.params,
        }
    }
}

impl From<Value> for CollectionStatus {
    fn from(value: Value) -> Self {
        match value.as_str() {
            Some("green") => Self::Green,
            Some("yellow") => Self::Yellow,
            Some("grey") => Self::Grey,
            Some("red") => Self::Red,
            _ => Self::Unknown(lenient::unknown(&value)),
        }
    }
}

impl From<Value> for ReplicaState {
    fn from(value: Value) -> Self {
        match value.as_str() {
            Some("Active") => Self::Active,
            Some("Dead") => Self::Dead,
            Some("Partial") => Self::Partial,
            Some("Initializing") => Self::Initializing,
            Some("Listener") => Self::Listener,
            Some("PartialSnapshot") => Self::PartialSnapshot,
            Some("Recovery") => Self::Recovery,
            Some("Resharding") => Self::Resharding,
            Some("ReshardingScaleDown") => Self::ReshardingScaleDown,
            Some("ActiveRead") => Self::ActiveRead,
            Some("ManualRecovery") => Self::ManualRecovery,
            _ => Self::Unknown(lenient::unknown(&value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_good_state_is_active_or_readable() {
        let state = |text: &str| serde_json::from_str::<ReplicaState>(text).unwrap();
        assert!(state(r#""Active""#).is_active());
        assert!(state(r#""ActiveRead""#).is_readable() && !state(r#""ActiveRead""#).is_active());
        for other in [
            r#""Dead""#,
            r#""Partial""#,
            r#""active""#,
            r#""Sparkling""#,
            "7",
            "null",
        ] {
            assert!(
                !state(other).is_active() && !state(other).is_readable(),
                "{other}"
            );
        }
        assert_eq!(
            state(r#""Sparkling""#),
            ReplicaState::Unknown("Sparkling".into())
        );
    }

    #[test]
    fn a_tenant_promotion_is_not_resharding_and_its_target_is_excluded() {
        let filled = r#"{"peer_id":1,"shard_count":2,
            "local_shards":[{"shard_id":1,"shard_key":"all","points_count":9,"state":"Active"}],
            "remote_shards":[{"shard_id":2,"shard_key":7,"peer_id":2,"state":"Partial"}],
            "shard_transfers":[{"shard_id":1,"to_shard_id":2,"from":1,"to":2,"sync":true,"method":"stream_records"}]}"#;
        let read = |text: &str| serde_json::from_str::<CollectionCluster>(text).unwrap();
        let mut cluster = read(filled);
        assert!(!cluster.is_resharding());
        assert_eq!(cluster.take_promoted(), [ShardKey::Number(7)]);
        assert_eq!(
            (cluster.shard_count, cluster.replicas().count()),
            (Some(1), 1)
        );
        for (old, new) in [("Partial", "Active"), ("stream_", "resharding_stream_")] {
            assert_eq!(read(&filled.replace(old, new)).take_promoted(), []);
        }
    }

    #[test]
    fn a_missing_list_of_replicas_is_not_an_empty_one() {
        let whole = r#"{"peer_id":1,"local_shards":[],"remote_shards":[],"shard_transfers":[]}"#;
        assert!(serde_json::from_str::<CollectionCluster>(whole).is_ok());
        for list in ["local_shards", "remote_shards", "shard_transfers"] {
            let without = whole.replace(list, "something_else");
            assert!(
                serde_json::from_str::<CollectionCluster>(&without).is_err(),
                "{list}"
            );
        }
    }
}
