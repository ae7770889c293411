//! The copies of all collections in which nothing is under way, in one question.
//!
//! Upstream: lib/collection/src/collection/telemetry.rs, lib/collection/src/shards/replica_set/telemetry.rs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::Request;
use crate::{Client, CollectionParams, Error, ReplicaState};

/// One copy that is being loaded holds up the whole answer.
const WAIT_SECS: u64 = 2;

/// A collection without a transfer or a resharding, of which each shard has copies and all are Active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettledCollection {
    /// What it was created with.
    pub params: CollectionParams,
    /// The peers that hold each shard.
    pub holders: BTreeMap<u32, BTreeSet<u64>>,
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
    local: Option<IgnoredAny>,
    remote: Vec<IgnoredAny>,
    replicate_states: BTreeMap<u64, ReplicaState>,
}

impl Client {
    /// The settled collections by name, as this node has applied them. It asks no other node. All others are left
    /// out: [`Client::collection_cluster`] tells of them.
    ///
    /// # Errors
    /// [`Error`]. Also while a copy is being loaded here, or a slow question for metrics is answered.
    pub async fn settled_collections(&self) -> Result<BTreeMap<String, SettledCollection>, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 3);
        // Qdrant would go on for a minute after we have given up, and hold up all other telemetry meanwhile.
        let request = request.query("timeout", WAIT_SECS);
        let patient = self.with_timeout(Duration::from_secs(WAIT_SECS + 1));
        let telemetry: Telemetry = patient.ask(request).await?;
        let all = telemetry.collections.collections.into_iter();
        Ok(all.filter_map(Collection::settled).collect())
    }
}

impl Collection {
    fn settled(self) -> Option<(String, SettledCollection)> {
        if !self.transfers?.is_empty() || !self.resharding?.is_empty() {
            return None;
        }
        let holders = self.shards?.into_iter().map(Shard::holders);
        let settled = SettledCollection {
            params: self.config?.params,
            holders: holders.collect::<Option<_>>()?,
        };
        Some((self.id, settled))
    }
}

impl Shard {
    fn holders(self) -> Option<(u32, BTreeSet<u64>)> {
        let states = self.replicate_states;
        // Consensus can list a copy on this node that is not here.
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

    /// As v1.19.0 answers; what is not read is left out.
    fn answer() -> Value {
        json!({
            "id": "c",
            "config": {"params": {"shard_number": 1, "replication_factor": 2, "write_consistency_factor": 1}},
            "shards": [{"id": 0, "local": {}, "remote": [{}], "replicate_states": {"1": "Active", "2": "Active"}}],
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
        let (name, there) = settled(&answer()).unwrap();
        assert_eq!((name.as_str(), there.params.replication_factor), ("c", 2));
        assert_eq!(there.holders, BTreeMap::from([(0, BTreeSet::from([1, 2]))]));
    }

    #[test]
    fn whatever_moves_is_missing_or_is_not_said_is_left_out() {
        let no_copy = json!({"id": 0, "remote": [], "replicate_states": {}});
        for (at, value) in [
            ("/transfers", json!([{}])),
            ("/transfers", Value::Null),
            ("/resharding", json!([{}])),
            ("/resharding", Value::Null),
            ("/shards", Value::Null),
            ("/shards/0", no_copy),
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
