//! The node list of the overview: this task, the peers that its Qdrant lists, and tasks that have not joined yet.

use planner::alarms::{AlarmName, Severity};
use planner::cluster::liveness::Liveness;
use planner::cluster::view::Peer;
use planner::ids::{PeerId, TaskId};
use planner::records::{NodeDetails, NodeResources, NodeState};
use serde::{Deserialize, Serialize};

use super::alarm_named;
use crate::log::node_names::with_node_names;
use crate::runtime::status::Status;

/// A task as shown on the status page.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct Node {
    /// The task ID, or `None` if the task has never responded.
    #[schema(value_type = Option<String>)]
    pub task: Option<TaskId>,
    /// The Raft peer ID, serialized as a string because JavaScript numbers cannot represent it exactly.
    #[serde(serialize_with = "as_text", skip_deserializing)]
    #[schema(value_type = Option<String>)]
    pub peer: Option<PeerId>,
    /// Qdrant's peer-to-peer URI.
    #[serde(rename = "uri")]
    pub peer_uri: Option<String>,
    pub zone: Option<String>,
    /// `alive`, `hung`, `unsure`, `dead`, or `outside` for a task that has not joined the cluster.
    pub state: String,
    /// A human-readable explanation of the state.
    #[serde(rename = "says")]
    pub state_text: String,
    /// Whether the task is ready for traffic.
    pub ready: bool,
    /// Whether the task's Qdrant is the Raft leader.
    #[serde(rename = "leads")]
    pub is_leader: bool,
    /// Whether the task is being stopped or drained.
    #[serde(rename = "leaving")]
    pub draining: bool,
    /// Whether an operator has ordered the task to be replaced.
    #[serde(default)]
    pub wants_replacement: bool,
    /// The number of its replicas, if the controller has read all collections.
    pub replicas: Option<usize>,
    #[serde(rename = "revision")]
    pub task_definition_revision: Option<String>,
    #[serde(rename = "qdrant")]
    pub qdrant_version: Option<String>,
    /// Disk and memory usage, and the names of the task's alarms.
    #[serde(rename = "room")]
    #[schema(value_type = Object)]
    pub resources: NodeResources,
    #[serde(rename = "critical")]
    pub has_critical_alarm: bool,
    /// Those of its alarms that are about the node itself, and not about the cluster.
    #[serde(default)]
    pub own_alarms: Vec<OwnAlarm>,
}

#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct OwnAlarm {
    name: String,
    critical: bool,
}

fn as_text<S: serde::Serializer>(peer: &Option<PeerId>, out: S) -> Result<S::Ok, S::Error> {
    match peer {
        Some(peer) => out.collect_str(peer),
        None => out.serialize_none(),
    }
}

/// Lists all known tasks, the local task first.
pub(crate) fn all(status: &Status) -> Vec<Node> {
    let leader = status
        .observations
        .raft
        .as_ref()
        .and_then(|raft| raft.leader);
    let ourselves = Node {
        task: Some(status.task.clone()),
        peer: status.peer_id,
        peer_uri: Some(status.uri.clone()),
        zone: status.zone.clone(),
        state: match status.observations.raft {
            Some(_) => "alive",
            None if status.peer_id.is_some() => "hung",
            None => "outside",
        }
        .to_owned(),
        state_text: with_node_names(&status.phase_reason),
        ready: status.ready,
        is_leader: status.peer_id.is_some() && status.peer_id == leader,
        draining: status.details.is_stopping,
        ..details(&status.details)
    };
    let peers = status
        .observations
        .peers
        .iter()
        .flat_map(|peers| peers.iter());
    let peers = peers.map(|(id, peer)| {
        // Only the controller knows which task is being drained.
        let view = status
            .controller
            .cluster
            .as_ref()
            .and_then(|seen| seen.view.peers.get(id));
        listed(*id, peer, leader, view.is_some_and(|other| other.draining))
    });
    let mut nodes: Vec<_> = [ourselves].into_iter().chain(peers).collect();
    let cluster = status.controller.cluster.iter();
    let waiting = cluster.flat_map(|seen| &seen.view.service.non_member_tasks);
    let waiting = waiting.map(|(task, it)| {
        (
            task,
            it.zone.as_ref().map(|zone| &zone.0),
            it.state,
            &it.details,
        )
    });
    // During an outage there is no controller.
    let reports = status.observations.other_node_reports.values();
    let reports = reports.map(|it| (&it.task, it.zone.as_ref(), it.state, &it.details));
    for (task, zone, state, of_task) in waiting.chain(reports) {
        if !nodes
            .iter()
            .any(|it| it.task.as_ref() == Some(task) && it.state != "dead")
        {
            nodes.push(Node {
                task: Some(task.clone()),
                zone: zone.cloned(),
                state: if state == NodeState::Member {
                    "alive"
                } else {
                    "outside"
                }
                .to_owned(),
                state_text: state.to_string(),
                ready: of_task.is_admitted_to_serve,
                ..details(of_task)
            });
        }
    }
    for node in &mut nodes {
        node.replicas = node.peer.and_then(|peer| replica_count(status, peer));
    }
    nodes
}

fn replica_count(status: &Status, peer: PeerId) -> Option<usize> {
    let view = &status.controller.cluster.as_ref()?.view;
    let shards = view
        .readable_collections()
        .flat_map(|(_, it)| it.shards.values());
    let count = shards.filter(|it| it.replicas.contains_key(&peer)).count();
    view.first_read_error().is_none().then_some(count)
}

fn listed(id: PeerId, peer: &Peer, leader: Option<PeerId>, leaving: bool) -> Node {
    Node {
        task: peer.task.clone(),
        peer: Some(id),
        peer_uri: Some(peer.uri.clone()),
        zone: peer.zone.as_ref().map(|zone| zone.0.clone()),
        state: match peer.liveness {
            Liveness::Alive => "alive",
            Liveness::Hung { .. } => "hung",
            Liveness::SuspectedDead { .. } => "unsure",
            Liveness::Dead { .. } => "dead",
        }
        .to_owned(),
        state_text: with_node_names(&peer.liveness),
        ready: peer.details.is_admitted_to_serve && peer.liveness == Liveness::Alive,
        is_leader: leader == Some(id),
        draining: leaving || peer.details.is_stopping,
        ..details(&peer.details)
    }
}

/// Builds a node from the details in a node report. The caller fills in the remaining fields.
fn details(details: &NodeDetails) -> Node {
    let alarms = details
        .resources
        .alarms
        .iter()
        .filter_map(|it| alarm_named(it));
    let is_critical = |alarm: AlarmName| alarm.entry().severity == Severity::Critical;
    let own = alarms.clone().filter(|it| it.is_about_its_own_node());
    Node {
        task: None,
        peer: None,
        peer_uri: None,
        zone: None,
        state: "outside".to_owned(),
        state_text: String::new(),
        ready: details.is_admitted_to_serve,
        is_leader: false,
        draining: details.is_stopping,
        wants_replacement: details.wants_replacement,
        replicas: None,
        task_definition_revision: details.revision.clone(),
        qdrant_version: details.qdrant_version.clone(),
        resources: details.resources.clone(),
        has_critical_alarm: alarms.clone().any(is_critical),
        own_alarms: Vec::from_iter(own.map(|it| OwnAlarm {
            name: it.to_string(),
            critical: is_critical(it),
        })),
    }
}
