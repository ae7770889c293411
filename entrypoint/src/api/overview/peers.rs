//! `/v1/peers`, and `peers.json` in the store: where each node of the cluster is reached from inside the
//! network, for clients that spread their requests themselves.

use std::net::IpAddr;
use std::time::Duration;

use planner::ids::{PeerId, StoreId, TaskId};
use planner::records::FORMAT;
use planner::repair::liveness::Liveness;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::platform::discovery::host_of;
use crate::runtime::leader::{LeaderJob, Next};
use crate::runtime::status::{Board, Status};
use crate::store::records::StoreRecords;
use crate::store::{Key, StoreHandle, Write};

/// All nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peers {
    /// Version of this record.
    pub format: u32,
    /// The service.
    pub service: String,
    /// Each node, in the order of zones and addresses.
    pub peers: Vec<Peer>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// Its zone, when it has said it.
    pub zone: Option<String>,
    /// Its private address.
    pub address: IpAddr,
    /// The port of the REST API.
    pub http_port: u16,
    /// The port of the gRPC API.
    pub grpc_port: u16,
    /// It answers, and may get traffic.
    pub ready: bool,
    /// Its task, when it has said it.
    pub task: Option<TaskId>,
    /// Its node in Raft. Text: it is longer than the numbers of many JSON readers.
    pub peer_id: String,
}

/// The ports of Qdrant, which are the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    /// REST.
    pub http: u16,
    /// gRPC.
    pub grpc: u16,
}

/// The nodes as this task sees them; `None` while it is no member, or its Qdrant does not answer.
pub(crate) fn of(status: &Status, ports: Ports) -> Option<Peers> {
    let seen = status.seen.peers.as_deref()?;
    let peer = |id: PeerId, address, zone, ready, task| Peer {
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
    let others = seen.iter().filter_map(|(id, there)| {
        let zone = there.zone.as_ref().map(|zone| zone.0.clone());
        let ready =
            there.liveness == Liveness::Alive && there.details.ready && !there.details.ending;
        Some(peer(
            *id,
            host_of(&there.uri)?,
            zone,
            ready,
            there.task.clone(),
        ))
    });
    let mut peers: Vec<_> = others.chain([ourselves]).collect();
    peers.sort();
    Some(Peers {
        format: FORMAT,
        service: status.service.clone(),
        peers,
    })
}

/// Where it is in the store.
const FILE: &str = "peers.json";
/// How often it is looked whether something has changed.
const PAUSE: Duration = Duration::from_secs(5);

/// Keeps `peers.json` in the store up to date while this task's Qdrant leads. Nothing depends on that file but
/// those who read it, so a store that does not take it is asked again, and is told of by others.
#[derive(Clone)]
pub(crate) struct PeersFile {
    store: StoreHandle,
    board: watch::Receiver<Board>,
    ports: Ports,
    written: Option<Peers>,
}

impl PeersFile {
    pub(crate) fn new(store: StoreHandle, board: watch::Receiver<Board>, ports: Ports) -> Self {
        Self {
            store,
            board,
            ports,
            written: None,
        }
    }
}

impl LeaderJob for PeersFile {
    async fn step(&mut self) -> Next {
        let (peers, ours, task) = {
            let status = &self.board.borrow().status;
            let peers = of(status, self.ports).filter(|_| status.controller.cluster.is_some());
            (peers, status.store_id.clone(), status.task.clone())
        };
        if let (Some(peers), Some(ours)) = (peers, ours)
            && self.written.as_ref() != Some(&peers)
        {
            self.written = write(&self.store, &task, &ours, &peers)
                .await
                .ok()
                .map(|()| peers);
        }
        Next::After(PAUSE)
    }
}

/// Writes them, unless the store is another cluster's: it may have been exchanged under us.
pub(super) async fn write(
    store: &StoreHandle,
    task: &TaskId,
    ours: &StoreId,
    peers: &Peers,
) -> anyhow::Result<()> {
    let found = StoreRecords::new(store.clone(), task.clone())
        .store_id()
        .await?;
    anyhow::ensure!(found.as_ref() == Some(ours), "the store is not ours");
    match store
        .put(&Key::new(FILE)?, serde_json::to_vec_pretty(peers)?)
        .await?
    {
        Write::Written(()) => Ok(()),
        Write::Pending(_) => anyhow::bail!("it is not known whether it was written"),
    }
}
