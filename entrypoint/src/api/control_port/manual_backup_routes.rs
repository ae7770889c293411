//! The routes that delete a manual backup, now or at a later time.

use std::time::Duration;

use anyhow::{Context, Result};
use axum::Json;
use axum::extract::{Path, Query, State};
use serde::Deserialize;
use utoipa::ToSchema;

use super::catalog_routes::{
    BackupPathParams, CatalogErrorResponse, PinResult, RemovalQuery, store_id,
};
use super::{Caller, Shared};
use crate::backup::delete::{delete_later, ensure_deletable, is_needed_for_recovery, mark_deleted};
use crate::backup::error::RequestRejection;
use crate::backup::expiry;
use crate::clock::now_utc;
use crate::restore::request::LocalView;

const MAX_LIFETIME_SECONDS: u64 = 100 * 365 * 86_400;
const LATER: &str =
    " after the next complete scheduled backup, because a disaster recovery needs it until then";

/// Deletes a manual backup. If a disaster recovery still needs it, it is deleted after the next complete backup.
#[utoipa::path(delete, path = "/v1/catalog/{backup}", operation_id = "delete_backup", params(BackupPathParams, RemovalQuery), responses(
    (status = 200, description = "The backup is marked for deletion or has expired, or the result of a dry run", body = PinResult),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "The backup is not a finished manual one, is pinned, or a restore is running"),
    (status = 503, description = "The store or the cluster metadata is unavailable"),
))]
pub(super) async fn delete(
    State(shared): State<Shared>,
    caller: Caller,
    Path(path): Path<BackupPathParams>,
    Query(query): Query<RemovalQuery>,
) -> Result<Json<PinResult>, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    let store = shared.backups.inventory.store();
    ensure_deletable(store, &shared.qdrant, &store_id, backup).await?;
    let log_due = LocalView::of(&shared.shared_state.borrow()).log_due;
    let is_needed =
        is_needed_for_recovery(store, &shared.qdrant, &store_id, backup, &log_due).await?;
    let later = if is_needed { LATER } else { "" };
    if query.dry_run == Some(true) {
        return Ok(Json(PinResult {
            done: format!("backup {backup} would be deleted{later}"),
            would_delete: Some(!is_needed),
        }));
    }
    let done = if is_needed {
        delete_later(store, backup).await?;
        format!("backup {backup} will be deleted{later}")
    } else {
        // Reading the store has taken time, in which a restore may have begun.
        ensure_deletable(store, &shared.qdrant, &store_id, backup).await?;
        let task = shared.shared_state.borrow().status.task.clone();
        mark_deleted(store, &store_id, backup, &task, "deleted by an operator").await?;
        format!("backup {backup} is deleted; its files are removed after the next backup")
    };
    let owner = query.owner.as_deref().unwrap_or("unknown");
    let what = format!("deleted backup {backup}");
    caller.record_change(owner, &what).await;
    Ok(Json(PinResult {
        done,
        would_delete: None,
    }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ExpiryRequest {
    owner: String,
    /// For how long from now the backup is kept. Without it, the backup does not expire.
    #[schema(minimum = 1, maximum = 3153600000_u64)]
    seconds: Option<u64>,
}

/// Sets or removes the time after which a manual backup is deleted.
#[utoipa::path(post, path = "/v1/catalog/{backup}/expiry", operation_id = "set_backup_expiry", params(BackupPathParams), request_body = ExpiryRequest, responses(
    (status = 200, description = "The expiry is recorded", body = PinResult),
    (status = 404, description = "The backup does not exist"),
    (status = 409, description = "The backup is not a finished manual one"),
    (status = 503, description = "The store is unavailable"),
))]
pub(super) async fn set_expiry(
    State(shared): State<Shared>,
    caller: Caller,
    Path(path): Path<BackupPathParams>,
    Json(ExpiryRequest { owner, seconds }): Json<ExpiryRequest>,
) -> Result<Json<PinResult>, CatalogErrorResponse> {
    let (backup, store_id) = (path.id()?, store_id(&shared)?);
    if seconds.is_some_and(|seconds| !(1..=MAX_LIFETIME_SECONDS).contains(&seconds)) {
        let why = "an expiry must be between a second and 100 years from now".to_owned();
        return Err(anyhow::Error::from(RequestRejection::Invalid(why)).into());
    }
    let now = now_utc().context("system time is out of range")?;
    let at = seconds.map(|seconds| now.plus(Duration::from_secs(seconds)));
    let done = expiry::set_expiry(shared.backups.inventory.store(), &store_id, backup, at).await?;
    let what = format!("changed an expiry: {done}");
    caller.record_change(&owner, &what).await;
    Ok(Json(PinResult {
        done,
        would_delete: None,
    }))
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(delete, set_expiry))]
pub(super) struct ManualBackupApiDoc;
