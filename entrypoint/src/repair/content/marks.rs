//! Looks up which replicas of a shard are marked as missing writes.

use planner::names::ShardRef;
use planner::repair::cluster_view::ClusterView;
use planner::repair::missing_writes::IncompleteReplicas;

use crate::runtime::status::SharedStatus;

/// Returns the shard's replicas that were marked as missing data in the controller's last iteration.
pub(super) fn shown_marks(
    shared_status: &SharedStatus,
    shard: &ShardRef,
) -> Option<IncompleteReplicas> {
    Some(marks_of(
        &shared_status.status.controller.cluster.as_ref()?.view,
        shard,
    ))
}

pub(super) fn marks_of(view: &ClusterView, shard: &ShardRef) -> IncompleteReplicas {
    let replicas = view
        .shard(shard)
        .into_iter()
        .flat_map(|shard| &shard.replicas);
    replicas
        .filter_map(|(peer, replica)| Some((*peer, replica.missing_data?)))
        .collect()
}
