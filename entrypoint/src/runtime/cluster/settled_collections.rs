//! One question instead of one for each collection, where there are many and most are at rest.

use std::time::Duration;

use planner::ids::PeerId;
use planner::names::{CollectionName, ShardId};
use planner::observed::Observed;
use planner::repair::cluster_view::{Collection, Copy, CopyState, Shard};
use qdrant_api::{Client, SettledCollection};

use super::agreed::Collections;
use super::clocks::Running;
use crate::log::chain;

/// Up to so many collections each is asked for, always.
pub(crate) const FEW: usize = 20;

/// Reads the settled ones among these collections, and leaves the names of the others.
pub(crate) async fn take(
    client: &Client,
    names: &mut Vec<String>,
    clocks: &mut Running<'_>,
) -> Collections {
    if names.len() <= FEW {
        return Collections::new();
    }
    let settled = client.settled_collections().await;
    let mut settled = settled.unwrap_or_else(|error| {
        tracing::debug!("each collection is asked for: {}", chain(&error));
        Default::default()
    });
    let mut taken = Collections::new();
    names.retain(|name| {
        let Some(there) = settled.remove(name) else {
            return true;
        };
        let name = CollectionName(name.clone());
        clocks.told(&name, there.params);
        taken.insert(name, Observed::Known(collection(there)));
        false
    });
    taken
}

fn collection(there: SettledCollection) -> Collection {
    let active = Copy {
        state: CopyState::Active,
        bytes: None,
        unwell: Duration::ZERO,
        lacks: None,
    };
    let shards = there.holders.into_iter().map(|(id, holders)| {
        let copies = holders
            .into_iter()
            .map(|peer| (PeerId(peer), active.clone()));
        let copies = copies.collect();
        (ShardId(id), Shard { key: None, copies })
    });
    Collection {
        factor: there.params.replication_factor,
        resharding: false,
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
    fn it_is_what_the_question_for_that_collection_gives() {
        let settled = SettledCollection {
            params: CollectionParams {
                shard_number: 1,
                replication_factor: 3,
                write_consistency_factor: 1,
            },
            holders: [(0, [1, 2].into())].into(),
        };
        let asked = surveyed(
            r#"{"peer_id":1,"shard_count":1,"shard_transfers":[],
            "local_shards":[{"shard_id":0,"points_count":1,"state":"Active"}],
            "remote_shards":[{"shard_id":0,"peer_id":2,"state":"Active"}]}"#,
        );
        assert_eq!(collection(settled), asked);
    }
}
