//! Reads a node's health, limits and running snapshot recoveries from its telemetry.
//!
//! Upstream: src/common/telemetry_ops, lib/collection/src/shards/replica_set/telemetry.rs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::request::Request;
use crate::{Client, Error};

/// The timeout of a telemetry request. It is short, because one loading replica blocks the whole response.
const WAIT_SECS: u64 = 2;
/// The variant name that Qdrant reports for a replica that it could not load.
const PLACEHOLDER: &str = "dummy shard";

/// Qdrant's name for the state of each replica, by collection, shard and peer.
pub type ReplicaStates = BTreeMap<String, BTreeMap<u32, BTreeMap<u64, String>>>;

/// One node's view of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInspection {
    /// The node runs in recovery mode.
    pub recovery_mode: bool,
    /// The states of all replicas in the cluster, according to the Raft entries that this node has applied.
    pub replicas: ReplicaStates,
    /// The local replicas that are not loaded, whatever their state, as (collection, shard).
    pub unloaded: BTreeSet<(String, u32)>,
}

#[derive(Deserialize)]
struct Telemetry {
    app: Option<App>,
    collections: Collections,
}

#[derive(Deserialize)]
struct App {
    features: Option<Features>,
}

#[derive(Deserialize)]
struct Features {
    recovery_mode: bool,
}

#[derive(Deserialize)]
struct Collections {
    number_of_collections: usize,
    max_collections: Option<usize>,
    #[serde(default)]
    collections: Vec<Collection>,
    #[serde(default)]
    snapshots: Vec<Snapshots>,
}

#[derive(Deserialize)]
struct Collection {
    id: String,
    shards: Option<Vec<Shard>>,
}

#[derive(Deserialize)]
struct Shard {
    id: u32,
    local: Option<Local>,
    replicate_states: BTreeMap<u64, String>,
}

#[derive(Deserialize)]
struct Local {
    variant_name: Option<String>,
}

#[derive(Deserialize)]
struct Snapshots {
    id: String,
    running_snapshot_recovery: Option<usize>,
}

impl Client {
    /// Returns this node's view of itself, without querying other nodes.
    ///
    /// # Errors
    /// [`Error`], also while a replica is being loaded.
    pub async fn inspect(&self) -> Result<NodeInspection, Error> {
        Ok(self.own_telemetry::<Telemetry>(3).await?.into())
    }

    /// The number of snapshot recoveries running on this node, by collection; collections without any are omitted. An
    /// incoming shard transfer can count as one.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn snapshot_recoveries(&self) -> Result<BTreeMap<String, usize>, Error> {
        let all = self
            .own_telemetry::<Telemetry>(2)
            .await?
            .collections
            .snapshots
            .into_iter();
        let running = all.filter_map(|of| Some((of.id, of.running_snapshot_recovery?)));
        Ok(running.filter(|(_, count)| *count > 0).collect())
    }

    /// How many more collections `storage.max_collections` allows; `None` without that limit.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn free_collections(&self) -> Result<Option<usize>, Error> {
        let all = self.own_telemetry::<Telemetry>(0).await?.collections;
        let free = |limit: usize| limit.saturating_sub(all.number_of_collections);
        Ok(all.max_collections.map(free))
    }

    pub(crate) async fn own_telemetry<T: DeserializeOwned>(&self, level: u8) -> Result<T, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", level);
        // Without `timeout`, Qdrant keeps working for a minute after the client times out, blocking other telemetry.
        let request = request.query("timeout", WAIT_SECS);
        let client = self.with_timeout(Duration::from_secs(WAIT_SECS + 1));
        client.ask(request).await
    }
}

impl From<Telemetry> for NodeInspection {
    fn from(telemetry: Telemetry) -> Self {
        let features = telemetry.app.and_then(|app| app.features);
        let mut node = Self {
            recovery_mode: features.is_some_and(|features| features.recovery_mode),
            ..Self::default()
        };
        for collection in telemetry.collections.collections {
            let shards = node.replicas.entry(collection.id.clone()).or_default();
            for shard in collection.shards.into_iter().flatten() {
                let variant = shard.local.and_then(|local| local.variant_name);
                if variant.as_deref() == Some(PLACEHOLDER) {
                    node.unloaded.insert((collection.id.clone(), shard.id));
                }
                shards.insert(shard.id, shard.replicate_states);
            }
        }
        node
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_is_an_unloaded_replica() {
        let answer = r#"{"app":{"features":{"recovery_mode":true}},
            "collections":{"number_of_collections":2,"collections":[{"id":"keys","shards":[]},
            {"id":"c","shards":[
              {"id":0,"local":{"variant_name":"dummy shard"},"replicate_states":{"1":"Active"}},
              {"id":1,"local":{"variant_name":null},"replicate_states":{"1":"Dead"}},
              {"id":2,"local":null,"replicate_states":{"2":"Active"}}]}]}}"#;
        let node = NodeInspection::from(serde_json::from_str::<Telemetry>(answer).unwrap());
        assert!(node.recovery_mode);
        assert_eq!(node.unloaded, [("c".to_owned(), 0)].into());
        assert_eq!(node.replicas["c"][&1][&1], "Dead");
        assert_eq!(node.replicas["keys"], BTreeMap::new());
    }
}
