//! The monitoring routes: status page, metrics, status, plan, overview, events, peers and canary. Any task serves them,
//! and forwards a request to the leader if only the leader has the data.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use jiff::Timestamp;
use qdrant_api::wire::Broken;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{Caller, OperatorNameQuery, Shared};
use crate::api::change_log::ChangeLog;
use crate::api::metrics;
use crate::api::metrics::QdrantMetricsCache;
use crate::api::overview::peers;
use crate::api::overview::peers::QdrantPorts;
use crate::api::{overview, page};
use crate::canary::Canary;
use crate::config::{Config, Secret};
use crate::log::recent_events;
use crate::platform::discovery::Prober;
use crate::platform::tls::Tls;
use crate::repair::saved_points::SavedPoints;
use crate::repair::shown_plan;
use crate::runtime::status::{Outcome, Status};
use crate::task::QueuedOrder;

/// The timeout of a forwarded request that the leader serves from memory.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a forwarded canary request. It is long because a run waits for several consensus operations.
const CANARY_TIMEOUT: Duration = Duration::from_secs(60);
/// The request with which a task forwards a canary run to the leader.
pub(super) const FORWARDED_CANARY_PATH: &str = "/v1/canary?own=true";

/// State for the monitoring routes.
#[derive(Clone)]
pub(crate) struct MonitoringState {
    /// Grants access to the read-only routes.
    pub read_only_key: Option<Secret>,
    /// Whether Qdrant accepts JWTs, and therefore the management API too.
    pub jwt_rbac: bool,
    pub page: page::Page,
    pub config: Arc<Config>,
    pub links: Vec<overview::Link>,
    pub change_log: ChangeLog,
    pub saved_points: SavedPoints,
    /// Hands operators' orders to the reconcile loop.
    pub orders: mpsc::Sender<QueuedOrder>,
    /// Calls the other tasks.
    pub prober: Prober,
    pub canary: Canary,
    /// Cached values from Qdrant's own `/metrics`.
    pub qdrant_metrics: QdrantMetricsCache,
    pub qdrant_ports: QdrantPorts,
    /// Qdrant's data directory.
    pub storage_dir: std::path::PathBuf,
    /// The control port number, which is the same on every task.
    pub control_port: u16,
    /// The TLS configuration, if TLS is enabled.
    pub tls: Option<Tls>,
}

/// Serves the status page, with a policy that restricts it to its own origin.
pub(super) async fn page(State(shared): State<Shared>) -> Response {
    let (html, policy) = shared.backups.monitoring.page.html_and_policy();
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, policy),
        // The page can change with every deployment.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, html).into_response()
}

pub(super) async fn metrics(State(shared): State<Shared>) -> Response {
    let qdrant = shared
        .backups
        .monitoring
        .qdrant_metrics
        .get_and_refresh_if_due()
        .await;
    let samples = metrics::collect(
        &shared.shared_state.borrow().status,
        qdrant,
        Timestamp::now(),
    );
    (
        [(CONTENT_TYPE, metrics::MEDIA_TYPE)],
        samples.to_prometheus_text(),
    )
        .into_response()
}

/// Shows the state and the alarms of the task that responds.
#[utoipa::path(get, path = "/v1/status", responses(
    (status = 200, description = "The output of `entrypoint status --json`, without `verdict`.", body = Status),
))]
pub(super) async fn status(State(shared): State<Shared>) -> Response {
    Json(&shared.shared_state.borrow().status).into_response()
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PlanQuery {
    /// Return the leader's plan, also from a follower.
    #[serde(default)]
    leader: bool,
}

/// Shows the next repairs on the leader, and names the leader on a follower.
#[utoipa::path(get, path = "/v1/plan", params(PlanQuery), responses(
    (status = 200, description = "The plan, or null if there is none yet.", body = Option<overview::plan::Plan>),
    (status = 502, description = "The leader is unreachable."),
))]
pub(super) async fn plan(State(shared): State<Shared>, Query(query): Query<PlanQuery>) -> Response {
    if query.leader
        && let Some(answer) =
            forward_to_leader(&shared, Method::GET, "/v1/plan", FORWARD_TIMEOUT).await
    {
        return match from_leader(answer) {
            Ok(plan) => Json(plan).into_response(),
            Err(why) => (StatusCode::BAD_GATEWAY, format!("{why:#}\n")).into_response(),
        };
    }
    Json(own_plan(&shared.shared_state.borrow().status)).into_response()
}

pub(super) fn own_plan(status: &Status) -> Value {
    let mut plan =
        shown_plan::when_not_leader(status).unwrap_or_else(|| status.controller.plan.clone());
    if let Some(plan) = plan.as_object_mut() {
        let divergence = status.comparison.differing_shards_json.clone();
        plan.insert("divergence".to_owned(), divergence);
    }
    plan
}

/// Query parameters of the routes that may be forwarded to the leader.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ForwardQuery {
    /// Respond locally, even if another task is the leader. This prevents forwarding loops.
    #[serde(default)]
    #[serde(rename = "own")]
    pub respond_locally: bool,
}

/// Shows the whole cluster, as the status page does.
#[utoipa::path(get, path = "/v1/overview", params(ForwardQuery), responses(
    (status = 200, description = "The leader's view, or this task's with the reason in `unknown`.", body = overview::Overview),
))]
pub(super) async fn overview(
    State(shared): State<Shared>,
    Query(query): Query<ForwardQuery>,
) -> Response {
    match query.respond_locally {
        true => Json(own_overview(&shared, None)).into_response(),
        false => Json(cluster_overview(&shared).await).into_response(),
    }
}

fn own_overview(shared: &Shared, why_not_the_leaders: Option<String>) -> overview::Overview {
    let monitoring = &shared.backups.monitoring;
    let ports = overview::Ports {
        http: monitoring.qdrant_ports.http,
        control: monitoring.control_port,
    };
    overview::Overview {
        ports: Some(ports),
        links: monitoring.links.clone(),
        ..overview::build_overview(&shared.shared_state.borrow().status, why_not_the_leaders)
    }
}

/// The leader's overview is passed on as it is, because a later version may have more fields.
pub(super) async fn cluster_overview(shared: &Shared) -> Value {
    let path = "/v1/overview?own=true";
    let answer = forward_to_leader(shared, Method::GET, path, FORWARD_TIMEOUT).await;
    match answer.map(from_leader) {
        None => json!(own_overview(shared, None)),
        // Without its cause, which is an error of the operating system that tells an operator nothing more.
        Some(Err(why)) => json!(own_overview(shared, Some(why.to_string()))),
        Some(Ok(theirs)) => theirs,
    }
}

/// Lists the recent events of the task that responds.
#[utoipa::path(get, path = "/v1/events", responses(
    (status = 200, description = "The events, oldest first.", body = Vec<recent_events::LoggedEvent>),
))]
pub(super) async fn events() -> Response {
    Json(recent_events::buffered_events()).into_response()
}

/// Lists every node with its zone, address and readiness.
#[utoipa::path(get, path = "/v1/peers", responses(
    (status = 200, description = "The output of `entrypoint peers --json`.", body = peers::PeerEndpoints),
    (status = 503, description = "The task is not a cluster member."),
))]
pub(super) async fn peers(State(shared): State<Shared>) -> Response {
    match peers::known_endpoints(
        &shared.shared_state.borrow().status,
        shared.backups.monitoring.qdrant_ports,
    ) {
        Some(peers) => Json(peers).into_response(),
        None => {
            let why = "this node is not a cluster member at the moment; query another node\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

/// Runs the canary now.
#[utoipa::path(post, path = "/v1/canary", params(ForwardQuery, OperatorNameQuery), responses(
    (status = 200, description = "The result of the run, which may have failed.", body = Outcome),
    (status = 409, description = "The canary cannot run now."),
    (status = 502, description = "The leader is unreachable."),
))]
pub(super) async fn canary(
    State(shared): State<Shared>,
    caller: Caller,
    Query(query): Query<ForwardQuery>,
    Query(by): Query<OperatorNameQuery>,
) -> Response {
    let response = run_canary(&shared, query.respond_locally).await;
    if response.status().is_success() {
        caller.record_change(by.name(), "ran the canary").await;
    }
    response
}

async fn run_canary(shared: &Shared, own: bool) -> Response {
    if !own {
        match forward_to_leader(shared, Method::POST, FORWARDED_CANARY_PATH, CANARY_TIMEOUT).await {
            None => {}
            Some(Ok((code, Value::String(text)))) => return (code, text).into_response(),
            Some(Ok((code, outcome))) => return (code, Json(outcome)).into_response(),
            Some(Err(why)) => {
                return (StatusCode::BAD_GATEWAY, format!("{why:#}\n")).into_response();
            }
        }
    }
    match shared.backups.monitoring.canary.run_now().await {
        Ok(outcome) => Json(outcome).into_response(),
        Err(why) => (StatusCode::CONFLICT, format!("{why:#}\n")).into_response(),
    }
}

/// The JSON of the leader's successful response.
fn from_leader(answer: Result<(StatusCode, Value)>) -> Result<Value> {
    match answer {
        Ok((StatusCode::OK, value)) if !value.is_string() => Ok(value),
        Ok((code, _)) => bail!("the leader returned HTTP {code}"),
        Err(why) => Err(why.context("the leader is unreachable")),
    }
}

pub(super) fn control_port_url(shared: &Shared, at: SocketAddr, path: &str) -> String {
    let tls = shared.backups.monitoring.tls.as_ref();
    match tls.and_then(Tls::control_port_client_config) {
        Some(_) => format!("https://{at}{path}"),
        None => format!("http://{at}{path}"),
    }
}

/// Sends the request to the leader's control port. Returns `None` if this task is the leader or the leader is unknown.
/// A response that is not JSON is returned as a string.
pub(super) async fn forward_to_leader(
    shared: &Shared,
    method: Method,
    path: &str,
    timeout: Duration,
) -> Option<Result<(StatusCode, Value)>> {
    let port = shared.backups.monitoring.control_port;
    let at = overview::remote_leader_address(&shared.shared_state.borrow().status, port)?;
    let mut request = Request::builder()
        .method(method)
        .uri(control_port_url(shared, at, path));
    if let Some(key) = shared.keys.first() {
        request = request.header("api-key", key.expose());
    }
    let requested = async {
        let request = request.body(Bytes::new()).map_err(Broken::Request)?;
        let mut answer = shared.wire.send(request, timeout).await?;
        let mut body = Vec::new();
        while let Some(chunk) = answer.piece().await? {
            body.extend_from_slice(&chunk);
        }
        Ok::<_, Broken>((answer.code(), body))
    };
    let answer = requested.await.map_err(anyhow::Error::from);
    Some(answer.map(|(code, body)| {
        let code = StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY);
        let text = String::from_utf8_lossy(&body).into_owned();
        let value = serde_json::from_str(&text).unwrap_or(Value::String(text));
        (code, value)
    }))
}
