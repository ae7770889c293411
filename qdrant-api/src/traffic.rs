//! Counts the searches and upserts that a node has served, from its telemetry.
//!
//! Upstream: src/common/telemetry_ops/requests_telemetry.rs.

use std::collections::BTreeMap;

use http::Method;
use serde::Deserialize;

use crate::request::Request;
use crate::{Client, Error};

/// Words in the names of the endpoints that search or upsert, in REST, public gRPC and gRPC between peers.
const OPERATIONS: [&str; 5] = ["search", "query", "recommend", "discover", "upsert"];

#[derive(Deserialize)]
struct Telemetry {
    requests: Requests,
}

#[derive(Deserialize)]
struct Requests {
    rest: Api,
    grpc: Api,
}

#[derive(Deserialize)]
struct Api {
    /// Statistics by endpoint and status code.
    responses: BTreeMap<String, BTreeMap<String, Statistics>>,
}

#[derive(Deserialize)]
struct Statistics {
    count: u64,
}

impl Client {
    /// Returns the number of searches and upserts since the node started, including those that peers forwarded.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn client_requests(&self) -> Result<u64, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 0);
        let telemetry: Telemetry = self.ask(request).await?;
        Ok(telemetry.requests.of_clients())
    }
}

impl Requests {
    fn of_clients(&self) -> u64 {
        let all = self.rest.responses.iter().chain(&self.grpc.responses);
        let of_clients = all.filter(|(endpoint, _)| {
            let endpoint = endpoint.to_ascii_lowercase();
            (endpoint.starts_with("put ") && endpoint.ends_with("/points"))
                || OPERATIONS.iter().any(|word| endpoint.contains(word))
        });
        let statistics = of_clients.flat_map(|(_, by_status)| by_status.values());
        statistics.map(|statistics| statistics.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_and_upserts_count_and_maintenance_requests_do_not() {
        let requests = r#"{
            "rest": {"responses": {
                "PUT /collections/{collection_name}/points": {"200": {"count": 1}, "500": {"count": 2}},
                "POST /collections/{collection_name}/points/query": {"200": {"count": 4}},
                "POST /collections/{collection_name}/points/scroll": {"200": {"count": 100}},
                "GET /cluster": {"200": {"count": 100}}}},
            "grpc": {"responses": {
                "/qdrant.PointsInternal/CoreSearchBatch": {"0": {"count": 8}},
                "/qdrant.Raft/Send": {"0": {"count": 100}}}}}"#;
        let requests: Requests = serde_json::from_str(requests).unwrap();
        assert_eq!(requests.of_clients(), 15);
    }
}
