//! The `closed-for-restore` patch: clients get 503 for what the entrypoint is restoring.

use std::time::Duration;

use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::Response;
use qdrant_api::ENTRYPOINT_AGENT;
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
    /// A client's change of the collection's settings, indexes or shard keys, or its deletion.
    Change,
    /// Any other request of a client.
    Read,
    /// A request of a node, or about this node's replicas.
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

fn closed(name: &str) -> ApiError {
    being_restored(&format!("collection `{name}`"))
}

/// Whether a client has sent this request for `route`, rather than an entrypoint.
fn is_from_client(settings: &Settings, headers: &HeaderMap, route: &str) -> bool {
    let agent = headers.get(header::USER_AGENT);
    let is_entrypoint = agent.is_some_and(|agent| agent == ENTRYPOINT_AGENT)
        && !headers.contains_key("x-forwarded-for");
    !is_entrypoint && (settings.tells_callers || route.starts_with("/collections/{name}/points"))
}

/// Whether clients may use the route at any time.
fn is_about_this_node(method: &Method, route: &str) -> bool {
    match route.strip_prefix("/collections/{name}") {
        Some("/cluster") => method == Method::GET,
        Some("/shards/{shard}/snapshots/recover") => true,
        Some(rest) => rest.starts_with("/shards/{shard}/points"),
        None => !route.starts_with("/collections") && route != "/aliases",
    }
}

fn is_recovering(model: &Model, settings: &Settings) -> bool {
    let record = model.metadata.get(RECOVERY_KEY);
    let finished = record.and_then(|record| record.get("finished")?.as_bool());
    finished.map_or(settings.expects_recovery, |finished| !finished)
}

/// The refusal for this use of `name`, and whether the request waits before it gets that.
fn refusal(model: &Model, name: &str, used: Use) -> Option<(ApiError, bool)> {
    let name = model.real(name);
    let collection = model.collections.get(name);
    let is_refused = match used {
        Use::WritePoints | Use::Change => true,
        Use::Read => collection.is_none_or(|found| has_job_token(model, &found.config())),
        Use::LookUp => collection.is_none(),
    };
    (is_refused && is_closed(model, name)).then(|| (closed(name), used != Use::Change))
}

/// Rejects a client's change of aliases that names a closed name.
pub(super) fn admit_aliases(
    model: &Model,
    settings: &Settings,
    headers: &HeaderMap,
    request: &Value,
) -> Result<(), ApiError> {
    let actions = request.get("actions").and_then(Value::as_array);
    let actions = actions.into_iter().flatten().filter_map(Value::as_object);
    let fields = actions.flat_map(|action| action.values().filter_map(Value::as_object));
    let mut names = fields.flat_map(|fields| fields.values().filter_map(Value::as_str));
    match names.find(|name| is_closed(model, name)) {
        Some(name) if is_from_client(settings, headers, "/collections/aliases") => {
            Err(closed(name))
        }
        _ => Ok(()),
    }
}

/// Rejects the creation of a closed name, except by the restore.
pub(super) fn admit_creation(model: &Model, name: &str, request: &Value) -> Result<(), ApiError> {
    match is_closed(model, name) && !has_job_token(model, request) {
        true => Err(closed(name)),
        false => Ok(()),
    }
}

/// Applies to every route.
pub(super) async fn guard(
    State(api): State<Api>,
    route: MatchedPath,
    parameters: RawPathParams,
    request: Request,
    next: Next,
) -> Response {
    let method = request.method();
    let is_client = is_from_client(&api.node.settings, request.headers(), route.as_str())
        && !is_about_this_node(method, route.as_str());
    if is_client
        && api
            .node
            .read(|inner| is_recovering(&inner.model, &api.node.settings))
    {
        return timed::<()>(async { Err(being_restored("the cluster")) }).await;
    }
    let route = route.as_str().strip_prefix("/collections/{name}");
    let (Some(route), Some((_, name))) = (route, parameters.iter().next()) else {
        return next.run(request).await;
    };
    let used = match route {
        "" | "/placed" if method == Method::PUT => return next.run(request).await,
        "" if method != Method::GET && !is_client => return next.run(request).await,
        "/points" if method == Method::PUT => Use::WritePoints,
        "/points/delete" => Use::WritePoints,
        _ if !is_client || route == "/snapshots/recover" => Use::LookUp,
        "" | "/index" | "/index/{field}" | "/shards" | "/shards/delete"
            if method != Method::GET =>
        {
            Use::Change
        }
        _ => Use::Read,
    };
    let deadline = Instant::now() + WAIT;
    loop {
        match api.node.read(|inner| refusal(&inner.model, name, used)) {
            None => return next.run(request).await,
            Some((_, true)) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Some((error, _)) => return timed::<()>(async { Err(error) }).await,
        }
    }
}
