//! Counts the requests that a node has served, from its telemetry.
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

#[derive(Clone, Copy, Debug, Deserialize)]
struct Statistics {
    count: u64,
    /// Of the latest 128 requests. Totals need a level of detail at which Qdrant visits every shard.
    avg_duration_micros: Option<f64>,
}

/// A node's counters of requests for points, by endpoint and status code.
#[derive(Clone, Debug)]
pub struct TrafficCounters(BTreeMap<(String, String), Statistics>);

impl TrafficCounters {
    /// Returns the traffic between two readings, or `None` if a counter fell, as it does when Qdrant restarts.
    pub fn since(&self, before: &Self) -> Option<Traffic> {
        let count = |of: &Self, key| of.0.get(key).map_or(0, |it| it.count);
        if (before.0.keys()).any(|key| count(self, key) < count(before, key)) {
            return None;
        }
        let mut traffic = Traffic::default();
        for (key @ (_, status), now) in &self.0 {
            let added = now.count - count(before, key);
            traffic.requests += added;
            traffic.failures += added * u64::from(is_failure(status));
            traffic.microseconds += added as f64 * now.avg_duration_micros.unwrap_or(0.0);
        }
        Some(traffic)
    }
}

/// The requests for points that clients have sent to one node in a period.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    /// All requests, by REST and gRPC.
    pub requests: u64,
    /// Those that failed by no fault of the client: server errors, timeouts and rate limits.
    pub failures: u64,
    /// The time that all of them took, estimated from the latest of each kind.
    pub microseconds: f64,
}

/// The gRPC codes Unknown, DeadlineExceeded, ResourceExhausted, Internal, Unavailable and DataLoss, and HTTP's.
fn is_failure(status: &str) -> bool {
    matches!(
        status.parse::<u16>(),
        Ok(2 | 4 | 8 | 13..=15 | 408 | 429 | 500..)
    )
}

impl Client {
    /// Returns the number of searches and upserts since the node started, including those that peers forwarded.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn client_requests(&self) -> Result<u64, Error> {
        Ok(self.requests().await?.of_clients())
    }

    /// Returns the requests for points, without those of peers and those for one replica.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn client_traffic(&self) -> Result<TrafficCounters, Error> {
        Ok(self.requests().await?.traffic())
    }

    async fn requests(&self) -> Result<Requests, Error> {
        let request = Request::new(Method::GET, &["telemetry"]).query("details_level", 0);
        Ok(self.ask::<Telemetry>(request).await?.requests)
    }
}

impl Requests {
    fn traffic(&self) -> TrafficCounters {
        let all = self.rest.responses.iter().chain(&self.grpc.responses);
        let for_points = all.filter(|(endpoint, _)| {
            endpoint.starts_with("/qdrant.Points/")
                || (endpoint.contains("}/points") && !endpoint.contains("/shards/"))
        });
        let counters = for_points.flat_map(|(endpoint, by_status)| {
            let all = by_status.iter();
            all.map(|(status, it)| ((endpoint.clone(), status.clone()), *it))
        });
        TrafficCounters(counters.collect())
    }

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
    fn traffic_is_what_clients_ask_of_points() {
        let requests = r#"{
            "rest": {"responses": {
                "PUT /collections/{collection_name}/points": {
                    "200": {"count": 1, "avg_duration_micros": 30.0}, "404": {"count": 2}, "500": {"count": 4}},
                "POST /collections/{collection_name}/shards/{shard}/points/scroll": {"200": {"count": 100}},
                "GET /cluster": {"200": {"count": 100}}}},
            "grpc": {"responses": {
                "/qdrant.Points/Query": {"0": {"count": 8, "avg_duration_micros": 1.5}, "14": {"count": 16}},
                "/qdrant.PointsInternal/CoreSearchBatch": {"0": {"count": 100}}}}}"#;
        let read = |text: &str| serde_json::from_str::<Requests>(text).unwrap().traffic();
        let since = |now: &TrafficCounters, before| {
            let traffic = now.since(before)?;
            Some((traffic.requests, traffic.failures, traffic.microseconds))
        };
        let (start, now) = (TrafficCounters(BTreeMap::new()), read(requests));
        let later = read(&requests.replace(r#""count": 8"#, r#""count": 10"#));
        assert_eq!(since(&now, &start), Some((31, 20, 42.0)));
        assert_eq!(since(&later, &now), Some((2, 0, 3.0)));
        assert_eq!((since(&now, &later), since(&start, &now)), (None, None));
    }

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
