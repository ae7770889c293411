//! Finds the collections that a user is recovering from a snapshot, so that the controller does not interfere.
//!
//! Qdrant creates the collection empty and replaces its shards later. A replica created in between stays empty, and the
//! recovery fails on a shard that is being transferred. Raft does not know about a recovery, so every node is queried
//! before the controller changes a replica.

use std::collections::BTreeMap;

use futures::future::join_all;
use planner::ids::PeerId;
use planner::names::CollectionName;
use planner::repair::cluster_view::ClusterView;
use qdrant_api::Client;

use crate::platform::discovery::host_of;
use crate::qdrant::other_qdrant;

/// The number of running recoveries per collection, as each peer last reported it.
#[derive(Debug, Default)]
pub(super) struct UserRecoveries(BTreeMap<PeerId, BTreeMap<CollectionName, usize>>);

impl UserRecoveries {
    /// Queries every live peer for running recoveries. If a query fails, the peer's previous result is kept, because
    /// repairs must not depend on telemetry. `client` connects to the local Qdrant.
    pub(super) async fn observe(&mut self, client: &Client, view: &ClusterView) {
        self.0.retain(|peer, _| view.alive(*peer));
        let serving = view.peers.iter().filter(|(peer, _)| view.alive(**peer));
        let answers = serving.map(|(peer, state)| async move {
            let qdrant = match host_of(&state.uri) {
                _ if *peer == view.local_peer => Ok(client.clone()),
                Some(host) => other_qdrant::at(client, host),
                None => Err(anyhow::anyhow!("the peer's address is unknown")),
            };
            let running = async { anyhow::Ok(qdrant?.snapshot_recoveries().await?) };
            (*peer, running.await)
        });
        for (peer, answer) in join_all(answers).await {
            match answer {
                Ok(running) => {
                    let running = running.into_iter();
                    let running = running.map(|(name, count)| (CollectionName(name), count));
                    self.0.insert(peer, running.collect());
                }
                Err(why) => {
                    tracing::debug!(
                        "Cannot determine which snapshot recoveries are running on peer {peer}: {why:#}"
                    )
                }
            }
        }
    }

    /// Marks the collections with running recoveries in `view`.
    pub(super) fn mark(&self, view: &mut ClusterView) {
        for (peer, running) in &self.0 {
            for (name, count) in running {
                view.mark_recoveries(name, *peer, *count);
            }
        }
    }
}
