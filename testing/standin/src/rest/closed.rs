//! The `closed-for-restore` patch: clients get 503 for what the entrypoint is restoring.

use std::time::Duration;

use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use serde_json::Value;
use tokio::time::Instant;

use super::{Api, timed};
use crate::error::ApiError;
use crate::model::Model;
use crate::settings::Settings;

const RECOVERY_KEY: &str = "entrypoint.restore";
const JOB_KEY: &str = "entrypoint.restore_job";
/// How long a request waits for a closed name to open.
const WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    WritePoints,
    ReadPoints,
    LookUp,
}

fn is_closed(model: &Model, name: &str) -> bool {
    let lists = [RECOVERY_KEY, JOB_KEY].into_iter();
    let lists = lists.filter_map(|key| model.metadata.get(key)?.get("closed")?.as_array());
    lists.flatten().any(|closed| closed == name)
}

/// Whether a collection's configuration, or the request that creates it, has the token of the running manual restore.
fn has_job_token(model: &Model, config: &Value) -> bool {
    let token = config.get("metadata").and_then(|it| it.get(JOB_KEY));
    token.is_some() && token == model.metadata.get(JOB_KEY).and_then(|job| job.get("token"))
}

fn being_restored(what: &str) -> ApiError {
    ApiError {
        status: 503,
        message: format!(
            "Shard temporarily unavailable: {what} is being restored from a backup; try again later"
        ),
    }
}

/// The refusal for this use of `name`, and whether the request waits before it gets that.
fn refusal(model: &Model, settings: &Settings, name: &str, used: Use) -> Option<(ApiError, bool)> {
    let name = model.real(name);
    let closed = |waits| (being_restored(&format!("collection `{name}`")), waits);
    let Some(collection) = model.collections.get(name) else {
        return is_closed(model, name).then(|| closed(true));
    };
    let finished = model.metadata.get(RECOVERY_KEY);
    let finished = finished.and_then(|record| record.get("finished")?.as_bool());
    let is_recovering = finished.map_or(settings.expects_recovery, |finished| !finished);
    match used {
        Use::WritePoints if is_recovering => Some((being_restored("the cluster"), false)),
        _ if !is_closed(model, name) => None,
        Use::WritePoints => Some(closed(true)),
        Use::ReadPoints if has_job_token(model, &collection.config()) => Some(closed(false)),
        Use::ReadPoints | Use::LookUp => None,
    }
}

/// Rejects the creation of a closed name, except by the restore.
pub(super) fn admit_creation(model: &Model, name: &str, request: &Value) -> Result<(), ApiError> {
    match is_closed(model, name) && !has_job_token(model, request) {
        true => Err(being_restored(&format!("collection `{name}`"))),
        false => Ok(()),
    }
}

/// Applies to every route that looks up a collection.
pub(super) async fn guard(
    State(api): State<Api>,
    route: MatchedPath,
    parameters: RawPathParams,
    request: Request,
    next: Next,
) -> Response {
    let route = route.as_str().strip_prefix("/collections/{name}");
    let (Some(route), Some((_, name))) = (route, parameters.iter().next()) else {
        return next.run(request).await;
    };
    let used = match route {
        "" | "/placed" if request.method() != Method::GET => return next.run(request).await,
        "/points" if request.method() == Method::PUT => Use::WritePoints,
        "/points/delete" => Use::WritePoints,
        _ if route.starts_with("/points") => Use::ReadPoints,
        _ => Use::LookUp,
    };
    let deadline = Instant::now() + WAIT;
    loop {
        match api
            .node
            .read(|inner| refusal(&inner.model, &api.node.settings, name, used))
        {
            None => return next.run(request).await,
            Some((_, true)) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Some((error, _)) => return timed::<()>(async { Err(error) }).await,
        }
    }
}
