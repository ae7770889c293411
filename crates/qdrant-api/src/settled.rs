//! Reads the replicas of all idle collections in one request.
//!
//! Upstream: lib/collection/src/collection/telemetry.rs, lib/collection/src/shards/replica_set/telemetry.rs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::Request;
use crate::{Client, CollectionParams, Error, ReplicaState, ShardKey};

/// The timeout of the telemetry request. It is short, because one loading replica blocks the whole response.
const WAIT_SECS: u64 = 2;

/// An idle collection: it has no transfer or resharding, every shard has replicas, and all of them are Active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledCollection {
    /// The sharding and replication parameters.
    pub params: CollectionParams,
    /// The peers that hold each shard.
    pub holders: BTreeMap<u32, BTreeSet<u64>>,
    /// The key of each shard, with custom sharding.
    pub keys: BTreeMap<u32, ShardKey>,
}

#[derive(Deserialize)]
struct Telemetry {
    collections: Collections,
}

#[derive(Deserialize)]
struct Collections {
    collections: Vec<Collection>,
}

#[derive(Deserialize)]
struct Collection {
    id: String,
    config: Option<Config>,
    shards: Option<Vec<Shard>>,
    transfers: Option<Vec<IgnoredAny>>,
    resharding: Option<Vec<IgnoredAny>>,
}

#[derive(Deserialize)]
struct Config {
    params: CollectionParams,
}

#[derive(Deserialize)]
struct Shard {
    id: u32,
    key: Option<ShardKey>,
    local: Option<IgnoredAny>,
    remote: Vec<IgnoredAny>,
    replicate_states: BTreeMap<u64, ReplicaState>,
}

impl Client {
    /// Returns the idle collections by name, from the node's local state. Use [`Client::collection_cluster`] for the
    /// others, which are omitted.
    ///
    /// # Errors
    /// [`Error`]; also while a local replica is being loaded, or a slow metrics request is being served.
    pub async fn settled_collections(&self) -> Result<BTreeMap<String, SettledCollection>, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 3);
        // Without `timeout`, Qdrant keeps working for a minute after the client times out, blocking other telemetry.
        let request = request.query("timeout", WAIT_SECS);
        let client = self.with_timeout(Duration::from_secs(WAIT_SECS + 1));
        let telemetry: Telemetry = client.ask(request).await?;
        let all = telemetry.collections.collections.into_iter();
        Ok(all.filter_map(Collection::settled).collect())
    }
}

impl Collection {
    fn settled(self) -> Option<(String, SettledCollection)> {
        if !self.transfers?.is_empty() || !self.resharding?.is_empty() {
            return None;
        }
        let shards = self.shards?;
        let key = |shard: &Shard| Some((shard.id, shard.key.clone()?));
        let keys = shards.iter().filter_map(key).collect();
        let holders = shards.into_iter().map(Shard::holders);
        let settled = SettledCollection {
            params: self.config?.params,
            holders: holders.collect::<Option<_>>()?,
            keys,
        };
        Some((self.id, settled))
    }
}

impl Shard {
    fn holders(self) -> Option<(u32, BTreeSet<u64>)> {
        let states = self.replicate_states;
        // Raft can list a replica for this node even though the replica does not exist locally.
        let present = self.remote.len() + usize::from(self.local.is_some());
        let active = states.values().all(|state| *state == ReplicaState::Active);
        (active && present > 0 && present == states.len())
            .then(|| (self.id, states.into_keys().collect()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A v1.19.0 response, reduced to the fields that are parsed.
    fn answer() -> Value {
        json!({
            "id": "c",
            "config": {"params": {"shard_number": 1, "replication_factor": 2, "write_consistency_factor": 1}},
            "shards": [{"id": 0, "key": 7, "local": {}, "remote": [{}], "replicate_states": {"1": "Active", "2": "Active"}}],
            "transfers": [],
            "resharding": [],
        })
    }

    fn settled(answer: &Value) -> Option<(String, SettledCollection)> {
        let collection: Collection = serde_json::from_str(&answer.to_string()).unwrap();
        collection.settled()
    }

    #[test]
    fn a_settled_collection_names_its_holders() {
        let (name, collection) = settled(&answer()).unwrap();
        assert_eq!(collection.keys, [(0, ShardKey::Number(7))].into());
        assert_eq!(
            (name.as_str(), collection.params.replication_factor),
            ("c", 2)
        );
        assert_eq!(
            collection.holders,
            BTreeMap::from([(0, BTreeSet::from([1, 2]))])
        );
    }

    #[test]
    fn a_changing_or_incompletely_reported_collection_is_omitted() {
        let no_replica = json!({"id": 0, "remote": [], "replicate_states": {}});
        for (at, value) in [
            ("/transfers", json!([{}])),
            ("/transfers", Value::Null),
            ("/resharding", json!([{}])),
            ("/resharding", Value::Null),
            ("/shards", Value::Null),
            ("/shards/0", no_replica),
            ("/shards/0/local", Value::Null),
            ("/shards/0/replicate_states/2", json!("Dead")),
            ("/shards/0/replicate_states/2", json!("OfALaterRelease")),
        ] {
            let mut answer = answer();
            *answer.pointer_mut(at).unwrap() = value;
            assert_eq!(settled(&answer), None, "{answer}");
        }
    }
}
