//! The leader's view of the cluster, from which the controller, backups and restores all plan.

pub(crate) mod committed_state;
pub(crate) mod count_replicas;
pub(crate) mod incomplete_replicas;
pub(crate) mod observe_cluster;
pub(crate) mod settled_collections;
pub(crate) mod timers;
mod transfer_progress;
mod unchanged_cluster;

use std::time::Duration;

use jiff::Timestamp;
use planner::cluster::liveness::Liveness;
use planner::cluster::view::ClusterView;
use planner::cluster::view::Peer;
use planner::ids::TaskId;
use planner::names::Zone;
use planner::records::NodeDetails;
use planner::repair::report::ClusterReport;

/// Describes the local node as a [`Peer`].
pub(crate) fn local_peer(
    task: &TaskId,
    zone: Option<&str>,
    uri: &str,
    details: NodeDetails,
) -> Peer {
    Peer {
        task: Some(task.clone()),
        details,
        liveness: Liveness::Alive,
        zone: zone.map(Zone::from),
        voter: true,
        uri: uri.to_owned(),
        draining: false,
    }
}

/// The view from which the controller made a repair plan.
#[derive(Clone, Debug)]
pub struct ClusterAtPlanning {
    /// All collections, shards and replicas.
    pub view: ClusterView,
    /// Summary counts derived from `view`.
    pub report: ClusterReport,
    /// The numbers of active and desired replicas.
    pub replica_counts: count_replicas::ReplicaCounts,
    /// When the shards whose last replicas were on dead peers are given up, if there are any.
    pub shards_count_as_lost_in: Option<Duration>,
    pub read_at: Timestamp,
}
