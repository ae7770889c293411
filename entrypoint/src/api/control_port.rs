//! The control port's HTTP server: health checks, the management API and the routes between tasks. `routes` lists every
//! route with its access policy, and `guard` enforces it.

mod access;
mod catalog_routes;
mod changes;
mod collection_routes;
mod diagnosis_routes;
mod guard;
mod health_routes;
mod internal_routes;
mod jwt;
mod limits;
mod manual_backup_routes;
mod membership;
mod node_routes;
mod openapi;
mod origin;
mod other_tasks;
mod overview_routes;
mod pause_routes;
mod quarantine_routes;
mod refusal;
mod rescue_routes;
mod restore_routes;
mod routes;
mod saved_points_routes;
mod to_leader;
mod upload_routes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::ListenerExt as _;
use qdrant_api::Client;
use qdrant_api::wire::{Connections, Wire};
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::changes::{Caller, OperatorNameQuery};
pub(crate) use self::collection_routes::{CollectionList, ListedCollection};
use self::limits::RateLimiters;
pub(crate) use self::node_routes::{NodeOutcome, NodeRequest};
pub(crate) use self::overview_routes::MonitoringState;
pub(crate) use self::rescue_routes::{RescueOutcome, RescueRequest};
use crate::backup::inventory::Inventory;
use crate::backup::request::BackupRequests;
use crate::config::Secret;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::platform::tls::{Tls, TlsDetectingListener};
use crate::restore::loader::ReplicaLoader;
use crate::restore::request::RestoreRequests;
use crate::restore::serve_file::FileServer;
use crate::restore::sources::RestoreSources;
use crate::runtime::status::SharedState;

/// State shared by all handlers. The router clones it several times for each request, health checks included.
type Shared = Arc<Handles>;

struct Handles {
    shared_state: watch::Receiver<SharedState>,
    keys: Vec<Secret>,
    liveness_timeout: Duration,
    /// The client for the local Qdrant.
    qdrant: Client,
    waiting_tasks: WaitingTasks,
    backups: SubsystemHandles,
    /// Forwards requests to the leader's control port.
    wire: Wire,
    rates: RateLimiters,
    /// Held by the leader while it checks and gives an order to a node.
    node_orders: tokio::sync::Mutex<()>,
}

/// Handles to the subsystems behind the backup, restore and monitoring routes.
#[derive(Clone)]
pub(crate) struct SubsystemHandles {
    /// Serves backup files.
    pub file_server: FileServer,
    /// Loads this task's replicas during a restore.
    pub replica_loader: ReplicaLoader,
    /// Accepts requests for manual backups.
    pub backup_requests: BackupRequests,
    /// Lists, pins and verifies backups.
    pub inventory: Inventory,
    pub restore_requests: RestoreRequests,
    /// Opens another cluster's store for a restore.
    pub restore_sources: RestoreSources,
    pub monitoring: MonitoringState,
}

/// Serves the control port until the process exits. `keys` are Qdrant's API keys; if there are none, `/v1` requires
/// no authentication, just like Qdrant.
pub(crate) async fn serve(
    listener: TcpListener,
    shared_state: watch::Receiver<SharedState>,
    keys: Vec<Secret>,
    liveness_timeout: Duration,
    qdrant: Client,
    waiting_tasks: WaitingTasks,
    backups: SubsystemHandles,
) -> std::io::Result<()> {
    let tls = backups.monitoring.tls.clone();
    let connections = Connections {
        connect: overview_routes::FORWARD_TIMEOUT,
        idle: liveness_timeout,
        spare: 1,
        http2: false,
    };
    let wire = Wire::new(
        connections,
        tls.as_ref().and_then(Tls::control_port_client_config),
    );
    let shared = Handles {
        shared_state,
        keys,
        liveness_timeout,
        qdrant,
        waiting_tasks,
        backups,
        wire: wire.map_err(std::io::Error::other)?,
        rates: RateLimiters::default(),
        node_orders: tokio::sync::Mutex::default(),
    };
    let service = routes::router(shared.into()).into_make_service_with_connect_info::<SocketAddr>();
    match tls.as_ref().and_then(Tls::control_port_server_config) {
        // axum provides the peer address of a custom listener only through `tap_io`.
        Some(tls) => {
            axum::serve(
                TlsDetectingListener::new(listener, tls)?.tap_io(|_| ()),
                service,
            )
            .await
        }
        None => axum::serve(listener, service).await,
    }
}

pub(crate) async fn bind(at: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::bind(at).await
}

#[cfg(test)]
mod guard_tests;
#[cfg(test)]
pub(crate) mod tests;
