//! Reads the estimated shard sizes from the cluster's telemetry.
//!
//! Upstream: src/actix/api/cluster_api.rs (`get_cluster_telemetry`, since Qdrant 1.17),
//! src/common/telemetry_ops/distributed_telemetry.rs.

use std::collections::BTreeMap;

use http::Method;
use serde::Deserialize;

use crate::request::Request;
use crate::{Client, Error};

#[derive(Deserialize)]
struct Telemetry {
    collections: BTreeMap<String, Described>,
}

#[derive(Deserialize)]
struct Described {
    #[serde(default)]
    shards: Vec<Shard>,
}

#[derive(Deserialize)]
struct Shard {
    id: u32,
    replicas: Vec<Sized>,
}

#[derive(Deserialize)]
struct Sized {
    vectors_size_bytes: Option<u64>,
    payloads_size_bytes: Option<u64>,
}

impl Client {
    /// Returns the approximate size in bytes of each shard's vectors and payloads, by collection and shard id. The size
    /// is the largest that any replica reports; shards without a reported size are omitted.
    ///
    /// # Errors
    /// [`Error`]. Qdrant queries every peer, and waits several seconds for an unreachable one.
    pub async fn shard_sizes(&self) -> Result<BTreeMap<String, BTreeMap<u32, u64>>, Error> {
        let request = Request::new(Method::GET, &["cluster", "telemetry"]);
        let telemetry: Telemetry = self.ask(request.query("details_level", 3)).await?;
        Ok(telemetry.sizes())
    }
}

impl Telemetry {
    fn sizes(self) -> BTreeMap<String, BTreeMap<u32, u64>> {
        let bytes = |replica: &Sized| {
            let payloads = replica.payloads_size_bytes?;
            Some(replica.vectors_size_bytes?.saturating_add(payloads))
        };
        let shard = |shard: Shard| Some((shard.id, shard.replicas.iter().filter_map(bytes).max()?));
        let collections = self.collections.into_iter();
        let sized = collections.map(|(name, collection)| {
            let shards = collection.shards.into_iter().filter_map(shard);
            (name, shards.collect())
        });
        sized.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A v1.19.0 response, reduced to the fields that matter here.
    const ANSWER: &str = r#"{"collections": {"two": {"id": "two", "shards": [
        {"id": 0, "replicas": [
            {"peer_id": 1, "state": "Active", "vectors_size_bytes": 496, "payloads_size_bytes": 4992},
            {"peer_id": 2, "state": "Active", "vectors_size_bytes": 480, "payloads_size_bytes": 4864}]},
        {"id": 1, "replicas": [{"peer_id": 3, "state": "Dead"}]}]}}}"#;

    #[test]
    fn a_shard_has_the_size_of_its_largest_replica_and_is_omitted_without_one() {
        let telemetry: Telemetry = serde_json::from_str(ANSWER).unwrap();
        let expected = BTreeMap::from([("two".to_owned(), BTreeMap::from([(0, 5488)]))]);
        assert_eq!(telemetry.sizes(), expected);
    }
}
