//! What a restore request needs to know from the task's status.

use std::collections::{BTreeMap, BTreeSet};

use planner::cluster::liveness::Liveness;
use planner::ids::{PeerId, StoreId, TaskId};
use planner::observed::Observed;
use planner::records::write_log::Millis;
use planner::records::{NodeState, Usage};
use tokio_util::sync::CancellationToken;

use crate::runtime::operations::Turn;
use crate::runtime::status::SharedState;

/// This task's view of the cluster.
#[derive(Clone, Debug)]
pub struct LocalView {
    /// The store's identity, once it has been read.
    pub store_id: Option<StoreId>,
    /// The oldest Qdrant version among the members.
    pub oldest_qdrant_version: Observed<String>,
    /// This task or a reachable member, if its Qdrant lacks the patches.
    pub unpatched_member: Option<TaskId>,
    /// The disk of each task that can hold a replica; `None` for one that is not measured.
    pub disks: Vec<Option<Usage>>,
    /// The peers whose Qdrant does not respond.
    pub unreachable_peers: BTreeSet<PeerId>,
    /// For each peer that responds, the time that the write log must reach to have its writes.
    pub log_due: BTreeMap<PeerId, Millis>,
    /// Cancelled once the client, or its load balancer, no longer waits for the answer.
    pub client_gone: CancellationToken,
    pub turn: Turn,
}

impl LocalView {
    /// For a request whose client does not leave.
    pub(crate) fn of(state: &SharedState) -> Self {
        let status = &state.status;
        let peers = status
            .observations
            .peers
            .iter()
            .flat_map(|peers| peers.iter());
        let unreachable = peers
            .clone()
            .filter(|(_, peer)| peer.liveness != Liveness::Alive);
        let peers = peers.map(|(_, peer)| peer);
        let others = peers.filter(|peer| peer.is_eligible_for_replicas());
        let tasks = others.map(|peer| &peer.details).chain([&status.details]);
        let reports = status.observations.other_node_reports.values();
        let members = reports.clone().filter(|it| it.state == NodeState::Member);
        let mut images = members
            .map(|it| (&it.task, it.details.image))
            .chain([(&status.task, status.details.image)]);
        let unpatched = images.find(|(_, image)| !image.is_qdrant_patched);
        let reports = reports.map(|it| (it.peer_id, it.details.log_due));
        let log_due = reports.chain([(status.peer_id, status.details.log_due)]);
        Self {
            log_due: log_due.filter_map(|(peer, due)| peer.zip(due)).collect(),
            disks: tasks.map(|task| task.resources.disk()).collect(),
            unreachable_peers: unreachable.map(|(id, _)| *id).collect(),
            store_id: status.store_id.clone(),
            oldest_qdrant_version: status.oldest_qdrant_version.clone(),
            unpatched_member: unpatched.map(|(task, _)| task.clone()),
            client_gone: CancellationToken::new(),
            turn: state.signals.turn.clone(),
        }
    }
}
