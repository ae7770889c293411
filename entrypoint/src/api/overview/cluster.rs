//! Encodes the controller's view of all shards compactly enough for thousands of them. A replica is its node's index
//! in the node list, plus its state if that is not Active.

use std::collections::BTreeMap;

use planner::capacity::scale_out;
use planner::ids::PeerId;
use planner::observed::Observed;
use planner::repair::cluster_view::CollectionOperation::{Resharding, Restore, SnapshotRecovery};
use planner::repair::cluster_view::{Collection, ReplicaState, Shard};
use serde_json::{Value, json};

use crate::runtime::cluster::ClusterAtPlanning;

type Index = BTreeMap<PeerId, usize>;

/// Encodes the cluster as JSON. `nodes` maps each peer to its index in the node list.
pub(crate) fn cluster_json(seen: &ClusterAtPlanning, nodes: &Index) -> Value {
    let (view, report) = (&seen.view, &seen.report);
    let collections = match &view.collections {
        Observed::Unknown(why) => json!({ "unknown": why }),
        Observed::Known(all) => all
            .iter()
            .map(|(name, observed)| match observed {
                Observed::Known(observed) => collection(seen, &name.0, observed, nodes),
                Observed::Unknown(why) => json!({ "name": name, "unknown": why }),
            })
            .collect(),
    };
    json!({
        "at": seen.read_at,
        "wanted_tasks": view.desired_tasks,
        "scale_out_limit": scale_out::why_more_tasks_cannot_help(view),
        "paused": view.paused.as_ref().map(|pause| {
            json!({ "owner": pause.requested_by, "reason": pause.reason })
        }),
        "copies": { "wanted": seen.replica_counts.desired, "active": seen.replica_counts.active },
        "shards": {
            "all": report.shards,
            "incomplete": seen.replica_counts.under_replicated,
            "one_copy": report.single_replica_shards,
            "zone_short": report.zone_imbalanced_shards,
            "unavailable": report.unavailable_shards.len(),
            "lost": report.lost_shards.len(),
        },
        "collections": collections,
    })
}

fn collection(
    seen: &ClusterAtPlanning,
    name: &str,
    collection: &Collection,
    nodes: &Index,
) -> Value {
    let place = |peer: &PeerId| nodes.get(peer);
    let lost = |id| {
        let mut losses = seen.view.lost_shards.iter();
        losses.any(|loss| loss.collection.0 == name && loss.shard == id)
    };
    let shards = collection.shards.iter();
    json!({
        "name": name,
        "factor": collection.replication_factor,
        "resharding": collection.running_operation == Some(Resharding),
        "restoring": matches!(collection.running_operation, Some(Restore | SnapshotRecovery)),
        "shards": shards.map(|(id, shard)| json!({
            "id": id,
            "key": shard.key,
            "lost": lost(*id),
            "copies": replicas(shard, nodes),
        })).collect::<Vec<_>>(),
        "transfers": collection.transfers.iter().map(|transfer| json!({
            "shard": transfer.shard,
            "from": place(&transfer.from),
            "to": place(&transfer.to),
            "moves": !transfer.keeps_source,
            "stalled_seconds": transfer.stalled_for.as_secs(),
        })).collect::<Vec<_>>(),
    })
}

/// Encodes each replica as `[node]`, or `[node, state]` if it is not Active. `node` is null for a removed peer.
fn replicas(shard: &Shard, nodes: &Index) -> Vec<Value> {
    let replica = |(peer, replica): (&PeerId, &planner::repair::cluster_view::Replica)| {
        let node = nodes.get(peer);
        match (&replica.state, &replica.missing_data) {
            (ReplicaState::Active, None) => json!([node]),
            (ReplicaState::Active, Some(_)) => json!([node, "lacks writes"]),
            (ReplicaState::Other(state), _) => json!([node, state]),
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
        let shown = &cluster_json(&cluster, &Index::new())["collections"][0];
        assert_eq!(shown["restoring"], true);
        assert_eq!(shown["resharding"], false);
    }
}
