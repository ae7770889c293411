//! `/v1/peers`, and `peers.json` in the store: the private addresses of all nodes, for client-side load balancing.

use std::net::IpAddr;
use std::time::Duration;

use planner::cluster::liveness::Liveness;
use planner::ids::{PeerId, StoreId, TaskId};
use planner::records::FORMAT;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::platform::discovery::ip_of_peer_uri;
use crate::runtime::leader::{LeaderJob, NextStep};
use crate::runtime::status::{SharedState, Status};
use crate::store::records::StoreRecords;
use crate::store::{Key, StoreHandle, WriteState};

/// The body of `/v1/peers` and the contents of `peers.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct PeerEndpoints {
    /// The format version of this record.
    pub format: u32,
    pub service: String,
    /// The cluster's nodes, sorted by zone and then by address.
    pub peers: Vec<PeerEndpoint>,
}

/// The client endpoint of one node.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema,
)]
pub(crate) struct PeerEndpoint {
    /// The Availability Zone, if the task has reported it.
    pub zone: Option<String>,
    /// The private IP address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The port of the REST API.
    pub http_port: u16,
    pub grpc_port: u16,
    /// Whether the node is reachable and ready for traffic.
    pub ready: bool,
    /// The task ID, if the task has reported it.
    #[schema(value_type = Option<String>)]
    pub task: Option<TaskId>,
    /// The Raft peer ID, as a string because many JSON parsers cannot represent it exactly as a number.
    pub peer_id: String,
}

/// The ports of Qdrant, which are the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QdrantPorts {
    pub http: u16,
    pub grpc: u16,
}

/// Lists the nodes that this task knows. Returns `None` if it is not a member or its Qdrant is not responding.
pub(crate) fn known_endpoints(status: &Status, ports: QdrantPorts) -> Option<PeerEndpoints> {
    let seen = status.observations.peers.as_deref()?;
    let peer = |id: PeerId, address, zone, ready, task| PeerEndpoint {
        zone,
        address,
        http_port: ports.http,
        grpc_port: ports.grpc,
        ready,
        task,
        peer_id: id.to_string(),
    };
    let ourselves = peer(
        status.peer_id?,
        status.address,
        status.zone.clone(),
        status.ready,
        Some(status.task.clone()),
    );
    let others = seen.iter().filter_map(|(id, other)| {
        let zone = other.zone.as_ref().map(|zone| zone.0.clone());
        let ready = other.liveness == Liveness::Alive
            && other.details.is_admitted_to_serve
            && !other.details.is_stopping;
        Some(peer(
            *id,
            ip_of_peer_uri(&other.uri)?,
            zone,
            ready,
            other.task.clone(),
        ))
    });
    let mut peers: Vec<_> = others.chain([ourselves]).collect();
    peers.sort();
    Some(PeerEndpoints {
        format: FORMAT,
        service: status.service.clone(),
        peers,
    })
}

const FILE: &str = "peers.json";
/// How often to check the peer list for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps `peers.json` in the store up to date while this task is the leader. Only clients read that file, so a failed
/// write is simply retried; store outages are reported elsewhere.
#[derive(Clone)]
pub(crate) struct PeersFileUpdater {
    store: StoreHandle,
    shared_state: watch::Receiver<SharedState>,
    ports: QdrantPorts,
    written: Option<PeerEndpoints>,
}

impl PeersFileUpdater {
    pub(crate) fn new(
        store: StoreHandle,
        shared_state: watch::Receiver<SharedState>,
        ports: QdrantPorts,
    ) -> Self {
        Self {
            store,
            shared_state,
            ports,
            written: None,
        }
    }
}

impl LeaderJob for PeersFileUpdater {
    async fn step(&mut self) -> NextStep {
        let (peers, store_id, task) = {
            let status = &self.shared_state.borrow().status;
            let peers =
                known_endpoints(status, self.ports).filter(|_| status.controller.cluster.is_some());
            (peers, status.store_id.clone(), status.task.clone())
        };
        if let (Some(peers), Some(store_id)) = (peers, store_id)
            && self.written.as_ref() != Some(&peers)
        {
            self.written = write_peers_file(&self.store, &task, &store_id, &peers)
                .await
                .ok()
                .map(|()| peers);
        }
        NextStep::AfterDelay(POLL_INTERVAL)
    }
}

/// Writes `peers.json`, unless the store has been replaced with another cluster's store since this task started.
pub(super) async fn write_peers_file(
    store: &StoreHandle,
    task: &TaskId,
    store_id: &StoreId,
    peers: &PeerEndpoints,
) -> anyhow::Result<()> {
    let found = StoreRecords::new(store.clone(), task.clone())
        .store_id()
        .await?;
    anyhow::ensure!(
        found.as_ref() == Some(store_id),
        "the store does not belong to this cluster"
    );
    match store
        .put(&Key::new(FILE)?, serde_json::to_vec_pretty(peers)?)
        .await?
    {
        WriteState::Written(()) => Ok(()),
        WriteState::Pending(_) => anyhow::bail!("the result of writing {FILE} is unknown"),
    }
}
