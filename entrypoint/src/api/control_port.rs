//! The control port's HTTP server. Only the routes for pausing, the canary, backups and restores change any state.

mod overview_routes;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use planner::ids::PeerId;
use qdrant_api::Client;
use qdrant_api::wire::{Connections, Wire};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub(crate) use self::overview_routes::Monitoring;
use crate::api::grpc_health;
use crate::backup::request::{self, BackupRequests, RequestError};
use crate::backup::restore::loader::{self, LoadRequest, ReplicaLoader};
use crate::backup::restore_request::{self, RestoreRequests};
use crate::backup::serve_file::{self, FileServer};
use crate::backup::{RestoreSources, serve_other_store};
use crate::config::Secret;
use crate::events;
use crate::platform::discovery::waiting_tasks::WaitingTasks;
use crate::platform::tls::{Port, Tls};
use crate::repair::content::digest;
use crate::repair::shown_plan;
use crate::runtime::pause;
use crate::runtime::pause::PauseError;
use crate::runtime::status::SharedStatus;

/// State shared by all handlers.
#[derive(Clone)]
struct Shared {
    shared_status: watch::Receiver<SharedStatus>,
    keys: Arc<[Secret]>,
    liveness_timeout: Duration,
    /// The client for the local Qdrant.
    qdrant: Client,
    waiting_tasks: WaitingTasks,
    backups: BackupHandles,
    /// Forwards requests to the leader's control port.
    wire: Wire,
}

/// Handles to the subsystems behind the backup, restore and monitoring routes.
#[derive(Clone)]
pub(crate) struct BackupHandles {
    /// Serves backup files.
    pub file_server: FileServer,
    /// Loads this task's replicas during a restore.
    pub loader: ReplicaLoader,
    /// Accepts requests for manual backups.
    pub backup_requests: BackupRequests,
    /// Accepts restore requests.
    pub restore_requests: RestoreRequests,
    /// Opens another cluster's store for a restore.
    pub sources: RestoreSources,
    /// State for the monitoring routes.
    pub monitoring: Monitoring,
}

/// Serves the control port until the process exits. `keys` are Qdrant's API keys; if there are none, `/v1` requires
/// no authentication, just like Qdrant.
pub(crate) async fn serve(
    listener: TcpListener,
    shared_status: watch::Receiver<SharedStatus>,
    keys: Vec<Secret>,
    liveness_timeout: Duration,
    qdrant: Client,
    waiting_tasks: WaitingTasks,
    backups: BackupHandles,
) -> std::io::Result<()> {
    let tls = backups.monitoring.tls.clone();
    let connections = Connections {
        connect: overview_routes::FORWARD_TIMEOUT,
        idle: liveness_timeout,
        spare: 1,
        http2: false,
    };
    let wire = Wire::new(connections, tls.as_ref().and_then(Tls::between_tasks));
    let shared = Shared {
        shared_status,
        keys: keys.into(),
        liveness_timeout,
        qdrant,
        waiting_tasks,
        backups,
        wire: wire.map_err(std::io::Error::other)?,
    };
    match tls.as_ref().and_then(Tls::server) {
        Some(tls) => axum::serve(Port::new(listener, tls)?, router(shared)).await,
        None => axum::serve(listener, router(shared)).await,
    }
}

pub(crate) async fn bind(at: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::bind(at).await
}

fn router(shared: Shared) -> Router {
    let private = Router::new()
        .route("/v1/hello", get(report))
        .route(digest::ROUTE, post(digests))
        .route(loader::ROUTE, post(replica_loads))
        .route("/v1/pause", post(set_pause).delete(end_pause))
        .route("/v1/canary", post(overview_routes::canary))
        .route("/v1/backups", get(requested_backup).post(request_backup))
        .route("/v1/backups/{*file}", get(backup_file))
        // The first release's name for `/v1/backups`. Tasks still use it to call each other.
        .route("/v1/sets", get(requested_backup).post(request_backup))
        .route(
            "/v1/restores",
            get(restores).post(ask_restore).delete(cancel_restore),
        )
        .route(serve_file::ROUTE, get(backup_file))
        .route(serve_other_store::ROUTE, get(other_store_file))
        .layer(middleware::from_fn_with_state(shared.clone(), authorize));
    let read_only = Router::new()
        .route("/metrics", get(overview_routes::metrics))
        .route("/v1/status", get(status))
        .route("/v1/plan", get(plan))
        .route("/v1/overview", get(overview_routes::overview))
        .route("/v1/events", get(overview_routes::events))
        .route("/v1/peers", get(overview_routes::peers))
        .layer(middleware::from_fn_with_state(
            shared.clone(),
            authorize_to_read,
        ));
    Router::new()
        // The status page needs no API key because it contains no data. It fetches the data with the user's key.
        .route("/", get(overview_routes::page))
        // The load balancer routes `/` to Qdrant, so the page needs a second path.
        .route("/status", get(overview_routes::page))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route(grpc_health::ROUTE, post(grpc_ready))
        .merge(private)
        .merge(read_only)
        .with_state(shared)
}

/// Accepts both the primary and the alternate key, so that keys can be rotated while old tasks are still running.
async fn authorize(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    match is_allowed(&shared, request.headers(), None) {
        true => next.run(request).await,
        false => {
            refusal("missing or invalid API key: send Qdrant's API key in the api-key header\n")
        }
    }
}

/// Read-only routes also accept Qdrant's read-only key.
async fn authorize_to_read(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let reader = shared.backups.monitoring.read_only_key.as_ref();
    match is_allowed(&shared, request.headers(), reader) {
        true => next.run(request).await,
        false => refusal(
            "missing or invalid API key: send Qdrant's API key or its read-only key in the api-key header\n",
        ),
    }
}

fn is_allowed(shared: &Shared, headers: &HeaderMap, reader: Option<&Secret>) -> bool {
    let mut keys = shared.keys.iter().chain(reader);
    shared.keys.is_empty()
        || presented(headers).is_some_and(|given| keys.any(|key| key.matches(given)))
}

fn refusal(why: &'static str) -> Response {
    (StatusCode::UNAUTHORIZED, why).into_response()
}

/// Extracts the key from `api-key: …` or `Authorization: Bearer …`, the headers that Qdrant accepts.
fn presented(headers: &HeaderMap) -> Option<&[u8]> {
    if let Some(key) = headers.get("api-key") {
        return Some(key.as_bytes());
    }
    headers
        .get("authorization")?
        .as_bytes()
        .strip_prefix(b"Bearer ")
}

async fn livez(State(shared): State<Shared>) -> (StatusCode, &'static str) {
    match shared
        .shared_status
        .borrow()
        .is_alive(shared.liveness_timeout)
    {
        true => (StatusCode::OK, "alive\n"),
        false => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the reconcile loop has stopped\n",
        ),
    }
}

/// Returns whether this task is ready, and the reason. A task whose reconcile loop is stuck is never ready.
fn readiness(shared: &Shared) -> (bool, String) {
    let shared_status = shared.shared_status.borrow();
    match shared_status.is_alive(shared.liveness_timeout) {
        true => (
            shared_status.status.ready,
            shared_status.status.ready_reason.clone(),
        ),
        false => (false, "the reconcile loop has stopped".to_owned()),
    }
}

async fn readyz(State(shared): State<Shared>) -> (StatusCode, String) {
    let (ready, reason) = readiness(&shared);
    let code = match ready {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{reason}\n"))
}

async fn grpc_ready(State(shared): State<Shared>) -> Response {
    let (ready, _) = readiness(&shared);
    grpc_health::answer(ready)
}

async fn status(State(shared): State<Shared>) -> Response {
    Json(&shared.shared_status.borrow().status).into_response()
}

async fn plan(State(shared): State<Shared>) -> Response {
    let shared_status = shared.shared_status.borrow();
    let mut plan = shown_plan::of_follower(&shared_status.status)
        .unwrap_or_else(|| shared_status.status.controller.plan.clone());
    if let Some(plan) = plan.as_object_mut() {
        plan.insert(
            "divergence".to_owned(),
            shared_status.status.comparison.divergence.clone(),
        );
    }
    Json(plan).into_response()
}

async fn digests(
    State(shared): State<Shared>,
    Json(request): Json<digest::PageRequest>,
) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.peer) {
        return refusal;
    }
    let uri = shared.shared_status.borrow().status.uri.parse();
    let page = async { anyhow::Ok(digest::page(&shared.qdrant.at(uri?), &request).await?) };
    match page.await {
        Ok(page) => Json(page).into_response(),
        Err(error) => (StatusCode::BAD_GATEWAY, format!("{error:#}\n")).into_response(),
    }
}

async fn replica_loads(State(shared): State<Shared>, Json(request): Json<LoadRequest>) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.peer) {
        return refusal;
    }
    match shared.backups.loader.handle(request).await {
        Ok(loads) => Json(loads).into_response(),
        Err(error) => (StatusCode::CONFLICT, format!("{error:#}\n")).into_response(),
    }
}

/// Returns a 409 response unless this task runs `peer`. IP addresses are reused, so a request that is meant for another
/// task's peer can arrive here.
fn refuse_other_peer(shared: &Shared, peer: PeerId) -> Option<Response> {
    let is_other = shared.shared_status.borrow().status.peer_id != Some(peer);
    is_other.then(|| {
        (
            StatusCode::CONFLICT,
            format!("This task is not peer {peer}\n"),
        )
            .into_response()
    })
}

async fn set_pause(
    State(shared): State<Shared>,
    Json(request): Json<pause::Request>,
) -> (StatusCode, String) {
    let (owner, reason) = (request.owner.clone(), request.reason.clone());
    match pause::set(&shared.qdrant, request).await {
        Ok(until) => {
            tracing::warn!(
                event = events::PAUSED,
                owner,
                "Controller paused until {until}: {reason}"
            );
            (StatusCode::OK, format!("paused until {until}\n"))
        }
        Err(error) => refused(&error),
    }
}

async fn end_pause(State(shared): State<Shared>) -> (StatusCode, String) {
    match pause::end(&shared.qdrant).await {
        Ok(()) => {
            tracing::info!(event = events::RESUMED, "Controller resumed");
            (StatusCode::OK, "resumed\n".to_owned())
        }
        Err(error) => refused(&error),
    }
}

fn refused(error: &PauseError) -> (StatusCode, String) {
    let code = match error {
        PauseError::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{}\n", crate::log::chain(error)))
}

/// The query parameters of `/v1/hello`.
#[derive(Debug, Deserialize)]
struct HelloQuery {
    /// The caller's address, if it is waiting for admission by the controller.
    waits: Option<IpAddr>,
}

async fn report(State(shared): State<Shared>, Query(query): Query<HelloQuery>) -> Response {
    if let Some(address) = query.waits {
        shared.waiting_tasks.record(address);
    }
    Json(shared.shared_status.borrow().report()).into_response()
}

async fn request_backup(
    State(shared): State<Shared>,
    Json(requested): Json<request::RequestedBackup>,
) -> Response {
    match shared.backups.backup_requests.take(requested).await {
        Ok(record) => {
            let (by, token) = (&record.by, &record.token);
            tracing::info!(event = events::BACKUP_ASKED, %token, "{by} requested {}", request::what(&record.scope));
            (StatusCode::ACCEPTED, Json(record)).into_response()
        }
        Err(error) => not_taken(&error),
    }
}

async fn requested_backup(State(shared): State<Shared>) -> Response {
    match shared.backups.backup_requests.waiting().await {
        Ok(record) => Json(record).into_response(),
        Err(error) => not_taken(&error),
    }
}

fn not_taken(error: &RequestError) -> Response {
    (error.code(), format!("{}\n", crate::log::chain(error))).into_response()
}

async fn ask_restore(
    State(shared): State<Shared>,
    Json(ask): Json<restore_request::Ask>,
) -> Response {
    let dry_run = ask.dry_run;
    let here = {
        let status = &shared.shared_status.borrow().status;
        restore_request::LocalView {
            store: status.store_id.clone(),
            oldest_qdrant: status.oldest_qdrant.clone(),
            outdated_member: status.outdated_member.clone(),
        }
    };
    match shared.backups.restore_requests.take(ask, here).await {
        Ok(taken) if dry_run => Json(taken).into_response(),
        Ok(taken) => {
            tracing::info!(event = events::RESTORE_ASKED, "{}", taken.summary());
            (StatusCode::ACCEPTED, Json(taken)).into_response()
        }
        Err(error) => no_restore(&error),
    }
}

async fn cancel_restore(
    State(shared): State<Shared>,
    Json(by): Json<restore_request::CallOff>,
) -> Response {
    match shared.backups.restore_requests.call_off(&by.owner).await {
        Ok(job) => {
            tracing::info!(
                event = events::RESTORE_ASKED,
                "Restore cancelled by {}",
                by.owner
            );
            (StatusCode::ACCEPTED, Json(job)).into_response()
        }
        Err(error) => no_restore(&error),
    }
}

async fn restores(State(shared): State<Shared>) -> Response {
    match shared.backups.restore_requests.progress().await {
        Ok(progress) => Json(progress).into_response(),
        Err(error) => no_restore(&error),
    }
}

fn no_restore(error: &restore_request::RequestError) -> Response {
    (error.code(), format!("{}\n", crate::log::chain(error))).into_response()
}

/// Serves a backup file. The path is not percent-decoded, because valid file names never need encoding.
async fn backup_file(State(shared): State<Shared>, uri: Uri) -> Response {
    shared.backups.file_server.serve(uri.path()).await
}

async fn other_store_file(State(shared): State<Shared>, asked: Uri) -> Response {
    serve_other_store::serve(&shared.backups.sources, &shared.qdrant, asked.path()).await
}

#[cfg(test)]
pub(crate) mod tests;
