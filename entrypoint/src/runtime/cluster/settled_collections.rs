//! Reads all idle collections in one request, for clusters with many collections.

use std::time::Duration;

use planner::cluster::view::{Collection, Replica, ReplicaState, Shard};
use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use qdrant_api::{Client, SettledCollection};

use super::committed_state::Collections;
use super::timers::TimerUpdate;
use crate::log::error_chain;

/// In a cluster with at most this many collections, each collection is read individually.
pub(crate) const MAX_READ_INDIVIDUALLY: usize = 20;

/// Returns the idle collections among `names` and removes them from `names`.
pub(crate) async fn take_idle(
    client: &Client,
    names: &mut Vec<String>,
    timers: &mut TimerUpdate<'_>,
) -> Collections {
    if names.len() <= MAX_READ_INDIVIDUALLY {
        return Collections::new();
    }
    let settled = client.settled_collections().await;
    let mut settled = settled.unwrap_or_else(|error| {
        tracing::debug!(
            "Bulk read failed; reading each collection individually: {}",
            error_chain(&error)
        );
        Default::default()
    });
    let mut taken = Collections::new();
    names.retain(|name| {
        let Some(found) = settled.remove(name) else {
            return true;
        };
        let name = CollectionName(name.clone());
        timers.record_params(&name, found.params);
        taken.insert(name, Observed::Known(collection(found)));
        false
    });
    taken
}

fn collection(settled: SettledCollection) -> Collection {
    let active = Replica {
        state: ReplicaState::Active,
        disk_bytes: None,
        estimated_memory_bytes: None,
        inactive_for: Duration::ZERO,
        missing_data: None,
    };
    let shards = settled.holders.into_iter().map(|(id, holders)| {
        let replicas = holders
            .into_iter()
            .map(|peer| (PeerId(peer), active.clone()));
        let replicas = replicas.collect();
        (
            ShardId(id),
            Shard {
                key: settled.keys.get(&id).map(ToString::to_string),
                replicas,
            },
        )
    });
    Collection {
        replication_factor: settled.params.replication_factor,
        running_operation: None,
        transfers: Vec::new(),
        shards: shards.collect(),
    }
}

#[cfg(test)]
mod tests {
    use qdrant_api::CollectionParams;

    use super::super::observe_cluster::tests::surveyed;
    use super::*;

    #[test]
    fn the_bulk_read_matches_the_individual_read() {
        let settled = SettledCollection {
            keys: Default::default(),
            params: CollectionParams {
                shard_number: 1,
                replication_factor: 3,
                write_consistency_factor: 1,
            },
            holders: [(0, [1, 2].into())].into(),
        };
        let requested = surveyed(
            r#"{"peer_id":1,"shard_count":1,"shard_transfers":[],
            "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"}],
            "remote_shards":[{"shard_id":0,"peer_id":2,"state":"Active"}]}"#,
        );
        assert_eq!(collection(settled), requested);
    }
}
