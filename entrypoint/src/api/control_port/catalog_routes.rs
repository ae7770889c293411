//! The routes that list, download, request, pin and verify backups. All but requests need only the store, so a
//! task serves them even before it has joined the cluster.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use planner::ids::{StoreId, Token};
use planner::records::backup::ids::BackupId;
use planner::time::Utc;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use utoipa::{IntoParams, ToSchema};

use super::collection_routes::live_names;
use super::membership::Membership;
use super::overview_routes::ForwardQuery;
use super::restore_routes::{fetch_from_leader, is_leader};
use super::{Caller, OperatorNameQuery, Shared, to_leader};
use crate::backup::error::RequestRejection;
use crate::backup::export::Export;
use crate::backup::inventory::{BackupDetails, CatalogResponse, RequestProgress};
use crate::backup::pin::{NewPin, pin_backup, unpin_backup};
use crate::backup::request::{self, BackupRequestBody, BackupRequestRecord};
use crate::events;
use crate::log::error_chain;
use crate::runtime::operation_records;

const MAX_TOKEN_BYTES: usize = 64;

/// An error response: 4xx if the request is [`RequestRejection`], otherwise 503.
pub(super) struct CatalogErrorResponse(anyhow::Error);

impl From<anyhow::Error> for CatalogErrorResponse {
    fn from(error: anyhow::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for CatalogErrorResponse {
    fn into_response(self) -> Response {
        let code = match self.0.downcast_ref() {
            Some(RequestRejection::Invalid(_)) => StatusCode::BAD_REQUEST,
            Some(RequestRejection::NotFound(_)) => StatusCode::NOT_FOUND,
            Some(RequestRejection::Conflict(_)) => StatusCode::CONFLICT,
            None => StatusCode::SERVICE_UNAVAILABLE,
        };
        (code, format!("{:#}\n", self.0)).into_response()
    }
}

pub(super) fn store_id(shared: &Shared) -> Result<StoreId> {
    let id = shared.shared_state.borrow().status.store_id.clone();
    id.context("this node has not read the cluster's identity from the store yet; retry")
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct BackupPathParams {
    /// The backup ID.
    #[param(pattern = "^[0-9]{8}T[0-9]{6}Z$", example = "20261227T051949Z")]
    backup: String,
}

impl BackupPathParams {
    pub(super) fn id(&self) -> Result<BackupId> {
        let why =
            "invalid backup ID in the path: use an ID from /v1/catalog, such as 20261227T051949Z";
        let id = self.backup.parse().ok();
        id.ok_or_else(|| RequestRejection::Invalid(why.to_owned()).into())
    }
}

/// Lists all backups with their state, verification and retention.
#[utoipa::path(get, path = "/v1/catalog", operation_id = "list_backups", responses(
    (status = 200, description = "The backups", body = CatalogResponse),
    (status = 409, description = "Backups are disabled"),
    (status = 503, description = "The store is unreadable"),
))]
pub(super) async fn list(
    State(shared): State<Shared>,
) -> Result<Json<CatalogResponse>, CatalogErrorResponse> {
    let store_id = store_id(&shared)?;
    Ok(Json(shared.backups.inventory.list(&store_id).await?))
}

/// Lists the collections of a backup with their points and sizes.
#[utoipa::path(get, path = "/v1/catalog/{backup}", operation_id = "describe_backup", params(BackupPathParams), responses(
    (status = 200, description = "The backup", body = BackupDetails),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "The backup is unfinished, is being deleted, or belongs to another cluster"),
    (status = 503, description = "The store is unreadable"),
))]
pub(super) async fn details(
    State(shared): State<Shared>,
    Path(path): Path<BackupPathParams>,
) -> Result<Json<BackupDetails>, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    let mut details = shared.backups.inventory.details(&store_id, backup).await?;
    match live_names(&shared).await {
        Ok(live) => {
            let names: BTreeSet<_> = live.keys().chain(live.values().flatten()).collect();
            for collection in &mut details.collections {
                collection.name_exists_in_cluster = Some(names.contains(&collection.name.0));
            }
        }
        Err(why) => tracing::debug!("Cannot list the collections and aliases: {why:#}"),
    }
    Ok(Json(details))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DownloadQuery {
    /// The name or an alias that the collection had in the backup.
    collection: String,
    /// Your name, recorded with the download.
    owner: Option<String>,
}

/// Downloads a collection of a backup as one of Qdrant's collection snapshots.
#[utoipa::path(get, path = "/v1/catalog/{backup}/snapshot", operation_id = "download_collection", params(BackupPathParams, DownloadQuery), responses(
    (status = 200, description = "A tar archive. After an error, the connection is closed before its end.", content_type = "application/x-tar", body = String),
    (status = 404, description = "The backup or the collection does not exist"),
    (status = 409, description = "The backup is unfinished, or the collection is incomplete or corrupt in it"),
    (status = 503, description = "The store is unreadable"),
))]
pub(super) async fn download(
    State(shared): State<Shared>,
    caller: Caller,
    Path(path): Path<BackupPathParams>,
    Query(DownloadQuery { collection, owner }): Query<DownloadQuery>,
) -> Result<Response, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    let inventory = &shared.backups.inventory;
    let (manifest, contents) = inventory.finished(&store_id, backup).await?;
    let export = Export::new(inventory.store(), &manifest, &contents, &collection)?;
    let what = format!("downloaded collection {collection:?} of backup {backup}");
    let owner = owner.as_deref().unwrap_or("unknown");
    caller.record_change(owner, &what).await;
    let archive = Body::from_stream(export.into_stream());
    Ok(([(CONTENT_TYPE, "application/x-tar")], archive).into_response())
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PinRequest {
    owner: String,
    reason: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PinResult {
    /// What was done, or would happen.
    pub done: String,
    /// In a dry run, whether the backup would be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub would_delete: Option<bool>,
}

/// Protects a backup from deletion until it is unpinned.
#[utoipa::path(post, path = "/v1/catalog/{backup}/pin", operation_id = "pin_backup", params(BackupPathParams), request_body = PinRequest, responses(
    (status = 200, description = "The backup is pinned", body = PinResult),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "The backup is already pinned, or is being deleted"),
    (status = 503, description = "The store is unavailable"),
))]
pub(super) async fn pin(
    State(shared): State<Shared>,
    caller: Caller,
    Path(path): Path<BackupPathParams>,
    Json(PinRequest { owner, reason }): Json<PinRequest>,
) -> Result<Json<PinResult>, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    let request = NewPin {
        backup,
        owner,
        reason,
    };
    let done = pin_backup(shared.backups.inventory.store(), &store_id, &request).await?;
    let what = format!("pinned backup {backup}: {}", request.reason);
    caller.record_change(&request.owner, &what).await;
    Ok(Json(PinResult {
        done,
        would_delete: None,
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemovalQuery {
    /// Your name, recorded with the change.
    pub owner: Option<String>,
    /// Report what would happen to the backup, without changing anything.
    pub dry_run: Option<bool>,
}

/// Removes a backup's pin, so that retention applies to it again.
#[utoipa::path(delete, path = "/v1/catalog/{backup}/pin", operation_id = "unpin_backup", params(BackupPathParams, RemovalQuery), responses(
    (status = 200, description = "The pin is removed, or the result of a dry run", body = PinResult),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "The backup is not pinned"),
    (status = 503, description = "The store is unavailable"),
))]
pub(super) async fn unpin(
    State(shared): State<Shared>,
    caller: Caller,
    Path(path): Path<BackupPathParams>,
    Query(query): Query<RemovalQuery>,
) -> Result<Json<PinResult>, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    let inventory = &shared.backups.inventory;
    if query.dry_run == Some(true) {
        let (would_delete, done) = inventory.dry_run_unpin(&store_id, backup).await?;
        return Ok(Json(PinResult {
            done,
            would_delete: Some(would_delete),
        }));
    }
    let done = unpin_backup(inventory.store(), &store_id, backup).await?;
    let owner = query.owner.as_deref().unwrap_or("unknown");
    caller
        .record_change(owner, &format!("unpinned backup {backup}"))
        .await;
    Ok(Json(PinResult {
        done,
        would_delete: None,
    }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct VerificationRequest {
    /// The backup to verify. Defaults to all.
    #[schema(value_type = Option<String>, pattern = "^[0-9]{8}T[0-9]{6}Z$")]
    backup: Option<BackupId>,
}

/// Reads and checks the files of one backup or of all.
///
/// The response has one JSON object per line: `progress` every second, `verified` for each backup, and finally `end`,
/// whose `result` is `intact`, `corrupt`, `unreadable` or `nothing_checked`. A response without `end` was cut off.
/// The verification stops when the client disconnects.
#[utoipa::path(post, path = "/v1/verifications", operation_id = "verify_backups", params(OperatorNameQuery), request_body = VerificationRequest, responses(
    (status = 200, description = "The progress and the results", content_type = "application/x-ndjson", body = String),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "This task is already running a verification"),
    (status = 503, description = "The store is unreadable"),
))]
pub(super) async fn verify(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
    Json(request): Json<VerificationRequest>,
) -> Result<Response, CatalogErrorResponse> {
    let verification = shared
        .backups
        .inventory
        .prepare_verification(request.backup)
        .await?;
    let what = match request.backup {
        Some(backup) => format!("started a verification of backup {backup}"),
        None => "started a verification of all backups".to_owned(),
    };
    caller.record_change(by.name(), &what).await;
    // Unbounded, so that a slow client never blocks the reads: there is one short report per second and per backup.
    let (sender, mut reports) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        tokio::select! {
            // Sending fails only if the client has left, which the other branch handles.
            () = verification.run(|report| drop(sender.send(report))) => {}
            () = sender.closed() => {}
        }
    });
    let lines = futures::stream::poll_fn(move |context| {
        let report = std::task::ready!(reports.poll_recv(context));
        report
            .map(|report| serde_json::to_string(&report).map(|line| line + "\n"))
            .into()
    });
    Ok((
        [(CONTENT_TYPE, "application/x-ndjson")],
        Body::from_stream(lines),
    )
        .into_response())
}

/// Requests a backup now.
#[utoipa::path(post, path = "/v1/backups", request_body = BackupRequestBody, responses(
    (status = 202, description = "The request is recorded", body = BackupRequestRecord),
    (status = 404, description = "The collection does not exist"),
    (status = 409, description = "Backups are disabled or paused, there is no collection, or the queue is full"),
    (status = 503, description = "The cluster metadata is unavailable"),
))]
pub(super) async fn request_backup(
    State(shared): State<Shared>,
    caller: Caller,
    Json(requested): Json<BackupRequestBody>,
) -> Response {
    if let Some(answer) = to_leader::answer(&shared, &caller).await {
        return answer;
    }
    let (membership, turn) = (Membership::of(&shared), to_leader::turn(&shared));
    match shared
        .backups
        .backup_requests
        .submit(requested, &turn)
        .await
    {
        Ok(record) => {
            let (by, token, what) = (
                &record.requester,
                &record.token,
                request::describe_scope(&record.scope),
            );
            tracing::info!(event = events::BACKUP_ASKED, %token, "{by} requested {what}");
            caller.record_change(by, &format!("requested {what}")).await;
            (StatusCode::ACCEPTED, Json(record)).into_response()
        }
        Err(error) => membership.error_response(error.http_status(), &error_chain(&error)),
    }
}

/// Shows the first backup request that has not started yet.
#[utoipa::path(get, path = "/v1/backups", responses(
    (status = 200, description = "The request, or null", body = Option<BackupRequestRecord>),
    (status = 409, description = "The stored request is invalid"),
    (status = 503, description = "The cluster metadata is unavailable"),
))]
pub(super) async fn requested_backup(State(shared): State<Shared>) -> Response {
    match shared.backups.backup_requests.read_pending().await {
        Ok(record) => Json(record).into_response(),
        Err(error) => {
            Membership::of(&shared).error_response(error.http_status(), &error_chain(&error))
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RequestTimeQuery {
    /// The request's `at`.
    #[param(value_type = String, format = DateTime, example = "2026-12-27T05:19:49Z")]
    at: Utc,
}

/// Shows the progress of a backup request.
#[utoipa::path(get, path = "/v1/backup-requests/{token}", params(
    ("token" = String, Path, description = "The request's `token`", pattern = "^[0-9A-Za-z]{1,64}$"),
    RequestTimeQuery,
    ForwardQuery,
), responses((status = 200, description = "The progress", body = RequestProgress)))]
pub(super) async fn request_progress(
    State(shared): State<Shared>,
    Path(token): Path<String>,
    Query(RequestTimeQuery { at }): Query<RequestTimeQuery>,
    Query(query): Query<ForwardQuery>,
) -> Result<Json<RequestProgress>, CatalogErrorResponse> {
    if token.len() > MAX_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        let why = "invalid token in the path: use the token that POST /v1/backups returned";
        return Err(CatalogErrorResponse(
            RequestRejection::Invalid(why.to_owned()).into(),
        ));
    }
    let path = format!("/v1/backup-requests/{token}?at={at}&own=true");
    if !query.respond_locally
        && let Some(progress) = fetch_from_leader(&shared, &path).await
    {
        return Ok(Json(progress));
    }
    let token = Token(token);
    let mut progress = match operation_records::read(&shared.qdrant, &token).await {
        Ok(Some(record)) => record.into(),
        read => {
            // A follower may not have applied the request yet, so only the leader concludes that it was removed.
            let is_removed = is_leader(&shared) && read.is_ok();
            let inventory = &shared.backups.inventory;
            inventory.request_progress(&token, at, is_removed).await
        }
    };
    progress.append_wait_reason(&shared.shared_state.borrow().status.backups.wait_reason);
    Ok(Json(progress))
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(
    list,
    details,
    pin,
    unpin,
    download,
    verify,
    request_backup,
    requested_backup,
    request_progress
))]
pub(super) struct CatalogApiDoc;

#[cfg(test)]
pub(super) mod tests;
