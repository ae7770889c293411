//! Encodes the controller's view of all shards compactly enough for thousands of them. A replica is its node's index
//! in the node list, plus its state if that is not Active.

use std::collections::BTreeMap;

use jiff::Timestamp;
use planner::capacity::scale_out;
use planner::cluster::view::CollectionOperation::{Resharding, Restore, SnapshotRecovery};
use planner::cluster::view::{Collection, ReplicaState, Shard};
use planner::ids::PeerId;
use planner::observed::Observed;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::runtime::cluster::{ClusterAtPlanning, count_replicas};

type Index = BTreeMap<PeerId, usize>;

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShownCluster {
    /// When the controller read it.
    #[schema(value_type = String, format = DateTime)]
    at: Timestamp,
    wanted_tasks: Option<usize>,
    /// Why more tasks would add no capacity.
    scale_out_limit: Option<String>,
    paused: Option<ShownPause>,
    pub copies: ReplicaTotals,
    pub shards: ShardTotals,
    collections: Collections,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct ShownPause {
    owner: String,
    reason: String,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ReplicaTotals {
    pub wanted: usize,
    pub active: usize,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ShardTotals {
    pub all: usize,
    /// Under-replicated.
    incomplete: usize,
    one_copy: usize,
    /// Spread unevenly over the zones.
    zone_short: usize,
    unavailable: usize,
    lost: usize,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
enum Collections {
    Known(Vec<ShownCollection>),
    Unknown { unknown: String },
}

/// One that could not be read has only `name` and `unknown`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct ShownCollection {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    unknown: Option<String>,
    factor: u32,
    resharding: bool,
    restoring: bool,
    /// The disk space of one replica of each shard, once they are measured.
    pub bytes: Option<u64>,
    pub active_replicas: Option<usize>,
    pub wanted_replicas: Option<usize>,
    shards: Vec<ShownShard>,
    transfers: Vec<ShownTransfer>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct ShownShard {
    id: u32,
    key: Option<String>,
    lost: bool,
    /// Each replica as `[node]`, or `[node, state]` if it is not Active. `node` is an index in `nodes`, or null.
    copies: Vec<Value>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct ShownTransfer {
    shard: u32,
    from: Option<usize>,
    to: Option<usize>,
    moves: bool,
    stalled_seconds: u64,
}

impl ShownCluster {
    /// `nodes` maps each peer to its index in the node list.
    pub(super) fn new(seen: &ClusterAtPlanning, nodes: &Index) -> Self {
        let (view, report) = (&seen.view, &seen.report);
        let shown = |name: String, observed: &Observed<Collection>| match observed {
            Observed::Known(observed) => collection(seen, name, observed, nodes),
            Observed::Unknown(why) => ShownCollection {
                name,
                unknown: Some(why.clone()),
                ..ShownCollection::default()
            },
        };
        Self {
            at: seen.read_at,
            wanted_tasks: view.desired_tasks,
            scale_out_limit: scale_out::why_more_tasks_cannot_help(view),
            paused: view.paused.clone().map(|pause| ShownPause {
                owner: pause.requested_by,
                reason: pause.reason,
            }),
            copies: ReplicaTotals {
                wanted: seen.replica_counts.desired,
                active: seen.replica_counts.active,
            },
            shards: ShardTotals {
                all: report.shards,
                incomplete: seen.replica_counts.under_replicated,
                one_copy: report.single_replica_shards,
                zone_short: report.zone_imbalanced_shards,
                unavailable: report.unavailable_shards.len(),
                lost: report.lost_shards.len(),
            },
            collections: match &view.collections {
                Observed::Known(all) => Collections::Known(
                    all.iter()
                        .map(|(name, it)| shown(name.0.clone(), it))
                        .collect(),
                ),
                Observed::Unknown(why) => Collections::Unknown {
                    unknown: why.clone(),
                },
            },
        }
    }

    pub(crate) fn known_collections(&self) -> &[ShownCollection] {
        match &self.collections {
            Collections::Known(all) => all,
            Collections::Unknown { .. } => &[],
        }
    }

    pub(crate) fn transfer_count(&self) -> usize {
        let all = self.known_collections().iter();
        all.map(|it| it.transfers.len()).sum()
    }
}

fn collection(
    seen: &ClusterAtPlanning,
    name: String,
    collection: &Collection,
    nodes: &Index,
) -> ShownCollection {
    let lost = |id| {
        let mut losses = seen.view.lost_shards.iter();
        losses.any(|loss| loss.collection.0 == name && loss.shard == id)
    };
    let shards = collection.shards.iter().map(|(id, shard)| ShownShard {
        id: id.0,
        key: shard.key.clone(),
        lost: lost(*id),
        copies: replicas(shard, nodes),
    });
    let transfers = collection.transfers.iter().map(|transfer| ShownTransfer {
        shard: transfer.shard.0,
        from: nodes.get(&transfer.from).copied(),
        to: nodes.get(&transfer.to).copied(),
        moves: !transfer.keeps_source,
        stalled_seconds: transfer.stalled_for.as_secs(),
    });
    let largest = |shard: &Shard| shard.replicas.values().filter_map(|it| it.disk_bytes).max();
    let counts = count_replicas::of_collections(&seen.view, [collection]);
    ShownCollection {
        unknown: None,
        factor: collection.replication_factor,
        resharding: collection.running_operation == Some(Resharding),
        restoring: matches!(
            collection.running_operation,
            Some(Restore | SnapshotRecovery)
        ),
        bytes: collection.shards.values().map(largest).sum(),
        active_replicas: Some(counts.active),
        wanted_replicas: Some(counts.desired),
        shards: shards.collect(),
        transfers: transfers.collect(),
        name,
    }
}

/// Encodes each replica as `[node]`, or `[node, state]` if it is not Active. `node` is null for a removed peer.
fn replicas(shard: &Shard, nodes: &Index) -> Vec<Value> {
    let replica = |(peer, replica): (&PeerId, &planner::cluster::view::Replica)| {
        let node = nodes.get(peer);
        match (&replica.state, &replica.missing_data) {
            (ReplicaState::Active, None) => json!([node]),
            (ReplicaState::Active, Some(_)) => json!([node, "lacks writes"]),
            (state, _) => json!([node, state.to_string()]),
        }
    };
    shard.replicas.iter().map(replica).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_not_shown_as_resharding() {
        let status = crate::api::metrics::tests::controller(1);
        let mut cluster = ClusterAtPlanning::clone(&status.controller.cluster.unwrap());
        let name = cluster
            .view
            .readable_collections()
            .next()
            .unwrap()
            .0
            .clone();
        cluster.view.flag_collection_restoring(&name);
        let shown = &json!(ShownCluster::new(&cluster, &Index::new()))["collections"][0];
        assert_eq!(shown["restoring"], true);
        assert_eq!(shown["resharding"], false);
    }
}
