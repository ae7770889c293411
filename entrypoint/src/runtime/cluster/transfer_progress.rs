//! Reads a transfer's progress from its source. Only the source counts the records, so the leader would otherwise
//! never notice that another peer's transfer has stalled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::ids::PeerId;
use qdrant_api::{Client, ClusterInfo, CollectionCluster};

use crate::qdrant::other_qdrant::rest_client_for_peer;
use crate::runtime::leader::LeaderContext;

/// How long a transfer's target must have been inactive before the source is queried. Most transfers end sooner.
pub(super) const QUERY_SOURCE_AFTER: Duration = Duration::from_secs(2);

/// The peers that can be queried for transfer progress.
pub(crate) struct QueryablePeers<'a> {
    client: &'a Client,
    info: &'a ClusterInfo,
    alive: BTreeSet<PeerId>,
}

impl<'a> QueryablePeers<'a> {
    /// Selects the peers that Raft lists and that responded in the last iteration.
    pub(crate) fn from_reachable_peers(
        client: &'a Client,
        info: &'a ClusterInfo,
        context: &LeaderContext,
    ) -> Self {
        let alive = context.other_peers.iter();
        let alive = alive.filter(|(_, peer)| peer.liveness == Liveness::Alive);
        Self {
            client,
            info,
            alive: alive.map(|(id, _)| *id).collect(),
        }
    }

    /// Fills in the progress of transfers from other peers. Progress stays unknown if the source does not respond.
    pub(crate) async fn query_progress(&self, name: &str, seen: &mut CollectionCluster) {
        let us = self.info.peer_id;
        let without_progress = seen
            .transfers
            .iter()
            .filter(|transfer| transfer.comment.is_none() && transfer.from != us);
        let from: BTreeSet<u64> = without_progress.map(|transfer| transfer.from).collect();
        let mut responses = BTreeMap::new();
        for peer in from {
            if self.alive.contains(&PeerId(peer))
                && let Ok(client) = rest_client_for_peer(self.client, self.info, PeerId(peer))
                && let Ok(answer) = client.collection_cluster(name).await
                && answer.peer_id == peer
            {
                responses.insert(peer, answer);
            }
        }
        fill(seen, &responses);
    }
}

fn fill(seen: &mut CollectionCluster, responses: &BTreeMap<u64, CollectionCluster>) {
    for transfer in &mut seen.transfers {
        let Some(source) = responses.get(&transfer.from) else {
            continue;
        };
        let same = source.transfers.iter().find(|other| {
            (other.shard_id, other.from, other.to)
                == (transfer.shard_id, transfer.from, transfer.to)
        });
        if let (None, Some(same)) = (&transfer.comment, same) {
            transfer.comment.clone_from(&same.comment);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(peer: u64, transfers: &str) -> CollectionCluster {
        let text = format!(
            r#"{{"peer_id":{peer},"local_shards":[],"remote_shards":[],"shard_transfers":[{transfers}]}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn progress_from_a_source_applies_only_to_the_matching_transfer() {
        let without_progress = r#"{"shard_id":0,"from":2,"to":3,"sync":true}"#;
        let another = r#"{"shard_id":1,"from":4,"to":3,"sync":true}"#;
        let mut seen = cluster(1, &format!("{without_progress},{another}"));
        let comment = r#","comment":"Transferring records (1/2)"}"#;
        let with_progress = without_progress.replace('}', comment);
        let other_way = another
            .replace('}', comment)
            .replace(r#""to":3"#, r#""to":5"#);
        let responses = [(2, cluster(2, &with_progress)), (4, cluster(4, &other_way))].into();
        fill(&mut seen, &responses);
        let comments: Vec<_> = seen
            .transfers
            .iter()
            .map(|t| t.comment.as_deref())
            .collect();
        assert_eq!(comments, [Some("Transferring records (1/2)"), None]);
    }
}
