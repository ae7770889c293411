//! The routes that tasks use to call each other, and those for backup files.

use std::net::IpAddr;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use planner::ids::PeerId;
use serde::Deserialize;

use super::Shared;
use crate::repair::content::digest;
use crate::repair::local_sizes::{self, SizesRequest};
use crate::restore::downloader::DownloadRequest;
use crate::restore::loader::LoadRequest;
use crate::restore::serve_other_store;

/// The query parameters of `/v1/hello`.
#[derive(Debug, Deserialize)]
pub(super) struct HelloQuery {
    /// The caller's address, if it is waiting for admission by the controller.
    waits: Option<IpAddr>,
}

pub(super) async fn report(
    State(shared): State<Shared>,
    Query(query): Query<HelloQuery>,
) -> Response {
    if let Some(address) = query.waits {
        shared.waiting_tasks.record_admission_request(address);
    }
    Json(shared.shared_state.borrow().status.node_report()).into_response()
}

pub(super) async fn digests(
    State(shared): State<Shared>,
    Json(request): Json<digest::PageRequest>,
) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.expected_peer) {
        return refusal;
    }
    let uri = shared.shared_state.borrow().status.uri.parse();
    let page = async { digest::read_page_digest(shared.qdrant.at(uri?), request).await };
    match page.await {
        Ok(page) => Json(page).into_response(),
        Err(error) => (StatusCode::BAD_GATEWAY, format!("{error:#}\n")).into_response(),
    }
}

pub(super) async fn replica_sizes(
    State(shared): State<Shared>,
    Json(request): Json<SizesRequest>,
) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.expected_peer) {
        return refusal;
    }
    let pid = shared.shared_state.borrow().status.qdrant_pid();
    let storage = shared.backups.monitoring.storage_dir.clone();
    let measuring = tokio::task::spawn_blocking(move || local_sizes::measure(&storage, pid));
    match measuring.await.unwrap_or_else(|panic| Err(panic.into())) {
        Ok(sizes) => Json(sizes).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

pub(super) async fn replica_loads(
    State(shared): State<Shared>,
    Json(request): Json<LoadRequest>,
) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.recipient) {
        return refusal;
    }
    match shared.backups.replica_loader.handle(request).await {
        Ok(loads) => Json(loads).into_response(),
        Err(error) => (StatusCode::CONFLICT, format!("{error:#}\n")).into_response(),
    }
}

pub(super) async fn replica_downloads(
    State(shared): State<Shared>,
    Json(request): Json<DownloadRequest>,
) -> Response {
    if let Some(refusal) = refuse_other_peer(&shared, request.recipient) {
        return refusal;
    }
    match shared
        .backups
        .replica_loader
        .downloader
        .handle(request)
        .await
    {
        Ok(downloads) => Json(downloads).into_response(),
        Err(error) => (StatusCode::CONFLICT, format!("{error:#}\n")).into_response(),
    }
}

/// Returns a 409 response unless this task runs `peer`. IP addresses are reused, so a request that is meant for another
/// task's peer can arrive here.
fn refuse_other_peer(shared: &Shared, peer: PeerId) -> Option<Response> {
    let is_other = shared.shared_state.borrow().status.peer_id != Some(peer);
    is_other.then(|| {
        (
            StatusCode::CONFLICT,
            format!("This task is not peer {peer}\n"),
        )
            .into_response()
    })
}

/// Serves a backup file. The path is not percent-decoded, because valid file names never need encoding.
pub(super) async fn backup_file(State(shared): State<Shared>, uri: Uri) -> Response {
    shared.backups.file_server.serve(uri.path()).await
}

pub(super) async fn other_store_file(State(shared): State<Shared>, requested: Uri) -> Response {
    serve_other_store::serve(
        &shared.backups.restore_sources,
        &shared.qdrant,
        requested.path(),
    )
    .await
}
