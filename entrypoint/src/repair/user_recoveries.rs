//! Finds the collections that a user is recovering from a snapshot, so that the controller does not interfere.
//!
//! Qdrant creates the collection empty and replaces its shards later. A replica created in between stays empty, and the
//! recovery fails on a shard that is being transferred. Raft does not know about a recovery, so every node is queried
//! before the controller changes a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use planner::cluster::view::ClusterView;
use planner::ids::PeerId;
use planner::names::CollectionName;
use qdrant_api::Client;

use crate::platform::discovery::ip_of_peer_uri;
use crate::qdrant::other_qdrant;

/// The result of the last query for recoveries.
#[derive(Debug, Default)]
pub(super) struct UserSnapshotRecoveries {
    /// The number of running recoveries per collection, as each peer last reported it.
    running: BTreeMap<PeerId, BTreeMap<CollectionName, usize>>,
    /// When the query ended, and the collections that existed when it began.
    requested: Option<(Instant, BTreeSet<CollectionName>)>,
}

impl UserSnapshotRecoveries {
    /// Queries every live peer for running recoveries. If a query fails, the peer's previous result is kept, because
    /// repairs must not depend on telemetry. `client` connects to the local Qdrant.
    pub(super) async fn observe(&mut self, client: &Client, view: &ClusterView) {
        self.running.retain(|peer, _| view.is_alive(*peer));
        let serving = view.peers.iter().filter(|(peer, _)| view.is_alive(**peer));
        let answers = serving.map(|(peer, state)| async move {
            let qdrant = match ip_of_peer_uri(&state.uri) {
                _ if *peer == view.local_peer => Ok(client.clone()),
                Some(host) => other_qdrant::rest_client_at(client, host),
                None => Err(anyhow::anyhow!("the node's address is unknown")),
            };
            let running = async { anyhow::Ok(qdrant?.snapshot_recoveries().await?) };
            (*peer, running.await)
        });
        for (peer, answer) in join_all(answers).await {
            match answer {
                Ok(running) => {
                    let running = running.into_iter();
                    let running = running.map(|(name, count)| (CollectionName(name), count));
                    // A snapshot transfer counts as a recovery on its target. Its count must not outlive it.
                    let running =
                        running.filter(|(name, count)| *count > incoming(view, name, peer));
                    self.running.insert(peer, running.collect());
                }
                Err(why) => {
                    tracing::debug!(
                        "Cannot determine which snapshot recoveries are running on peer {peer}: {why:#}"
                    )
                }
            }
        }
        let names = view.readable_collections().map(|(name, _)| name.clone());
        self.requested = Some((Instant::now(), names.collect()));
    }

    /// Whether the last query is at most `max_age` old and covered this collection.
    pub(super) fn has_fresh_result_for(&self, name: &CollectionName, max_age: Duration) -> bool {
        let requested = self.requested.as_ref();
        requested.is_some_and(|(at, names)| at.elapsed() <= max_age && names.contains(name))
    }

    /// Marks the collections with running recoveries in `view`.
    pub(super) fn annotate_view(&self, view: &mut ClusterView) {
        for (peer, running) in &self.running {
            for (name, count) in running {
                view.flag_snapshot_recoveries(name, *peer, *count);
            }
        }
    }
}

fn incoming(view: &ClusterView, name: &CollectionName, peer: PeerId) -> usize {
    let transfers = view
        .collection(name)
        .into_iter()
        .flat_map(|it| &it.transfers);
    transfers.filter(|transfer| transfer.to == peer).count()
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use planner::observed::Observed;
    use serde_json::json;

    use super::*;
    use crate::qdrant::standins::{Standins, result};
    use crate::runtime::cluster::observe_cluster::tests::{surveyed, view};

    const MINUTE: Duration = Duration::from_secs(60);

    fn cluster(transfers: &str) -> ClusterView {
        let collection = surveyed(&format!(
            r#"{{"peer_id":1,"shard_count":1,"shard_transfers":[{transfers}],"local_shards":[],"remote_shards":[]}}"#
        ));
        view(Observed::Known(
            [("c".into(), Observed::Known(collection))].into(),
        ))
    }

    /// Queries a Qdrant that reports one running recovery of the collection.
    async fn observed(view: &ClusterView) -> UserSnapshotRecoveries {
        let snapshots = json!([{"id": "c", "running_snapshot_recovery": 1}]);
        let collections = json!({"number_of_collections": 1, "snapshots": snapshots});
        let telemetry = get(result(json!({"collections": collections})));
        let qdrant = Standins::start(1).await;
        qdrant.replace_routes(1, axum::Router::new().route("/telemetry", telemetry));
        let mut recoveries = UserSnapshotRecoveries::default();
        recoveries.observe(&qdrant.client, view).await;
        recoveries
    }

    #[tokio::test]
    async fn a_finished_transfer_is_not_taken_for_a_recovery_by_a_user() {
        let transfer = r#"{"shard_id":0,"from":2,"to":1,"sync":true}"#;
        for (transfers, by_user) in [("", true), (transfer, false)] {
            let mut later = cluster("");
            observed(&cluster(transfers))
                .await
                .annotate_view(&mut later);
            assert_eq!(
                later
                    .collection(&"c".into())
                    .unwrap()
                    .running_operation
                    .is_some(),
                by_user
            );
        }
    }

    #[tokio::test]
    async fn a_query_covers_no_new_collection_and_expires() {
        assert!(!UserSnapshotRecoveries::default().has_fresh_result_for(&"c".into(), MINUTE));
        let recoveries = observed(&cluster("")).await;
        assert!(recoveries.has_fresh_result_for(&"c".into(), MINUTE));
        assert!(!recoveries.has_fresh_result_for(&"new".into(), MINUTE));
        assert!(!recoveries.has_fresh_result_for(&"c".into(), Duration::ZERO));
    }
}
