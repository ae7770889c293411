//! The routes for people and their tools: page, metrics, overview, events, peers, canary. Any task
//! answers; it asks the controller's task for what only that one knows.

use std::time::Duration;

use anyhow::Result;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use jiff::Timestamp;
use qdrant_api::wire::Broken;
use serde::Deserialize;
use serde_json::Value;

use super::Shared;
use crate::api::metrics;
use crate::api::metrics::QdrantFigures;
use crate::api::overview::peers;
use crate::api::overview::peers::Ports;
use crate::api::{overview, page};
use crate::canary::Canary;
use crate::config::Secret;
use crate::log::recent_events;
use crate::platform::tls::Tls;

/// The controller's task answers from memory.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// A canary waits for consensus, several times.
const CANARY_PATIENCE: Duration = Duration::from_secs(60);

/// What those who only look are given.
#[derive(Clone)]
pub(crate) struct Watching {
    /// The key that opens this and nothing else.
    pub read_only_key: Option<Secret>,
    /// Runs a canary.
    pub canary: Canary,
    /// What Qdrant's own metrics say.
    pub qdrant: QdrantFigures,
    /// Qdrant's ports.
    pub ports: Ports,
    /// Our own port, which is the same on every task.
    pub control_port: u16,
    /// How it speaks TLS, where it does.
    pub tls: Option<Tls>,
}

/// The page. It may show and ask nothing that is not from here.
pub(super) async fn page() -> Response {
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, page::POLICY),
        // An image that was rolled out has its own.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, page::HTML).into_response()
}

pub(super) async fn metrics(State(shared): State<Shared>) -> Response {
    let qdrant = shared.backups.watching.qdrant.recent().await;
    let figures = metrics::figures(&shared.board.borrow().status, qdrant, Timestamp::now());
    ([(CONTENT_TYPE, metrics::MEDIA_TYPE)], figures.text()).into_response()
}

/// Whose word is wanted.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Whose {
    /// This task's own, whoever leads: so no question goes round in circles.
    #[serde(default)]
    own: bool,
}

pub(super) async fn overview(State(shared): State<Shared>, Query(whose): Query<Whose>) -> Response {
    let mut ours = overview::of(&shared.board.borrow().status);
    if whose.own {
        return Json(ours).into_response();
    }
    match ask_controller(&shared, Method::GET, "/v1/overview?own=true", PATIENCE).await {
        None => Json(ours).into_response(),
        Some(Ok((_, theirs))) if theirs.is_object() => Json(theirs).into_response(),
        Some(answer) => {
            let why = match answer {
                Ok((code, _)) => format!("the task whose Qdrant leads answers {code}"),
                Err(why) => format!("the task whose Qdrant leads does not answer: {why:#}"),
            };
            if let Some(fields) = ours.as_object_mut() {
                fields.insert("unknown".to_owned(), why.into());
            }
            Json(ours).into_response()
        }
    }
}

pub(super) async fn events() -> Response {
    Json(recent_events::lines()).into_response()
}

pub(super) async fn peers(State(shared): State<Shared>) -> Response {
    match peers::of(&shared.board.borrow().status, shared.backups.watching.ports) {
        Some(peers) => Json(peers).into_response(),
        None => {
            let why = "this task is no member of the cluster now: ask another one\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

pub(super) async fn canary(State(shared): State<Shared>, Query(whose): Query<Whose>) -> Response {
    if !whose.own {
        let path = "/v1/canary?own=true";
        match ask_controller(&shared, Method::POST, path, CANARY_PATIENCE).await {
            None => {}
            Some(Ok((code, Value::String(text)))) => return (code, text).into_response(),
            Some(Ok((code, outcome))) => return (code, Json(outcome)).into_response(),
            Some(Err(why)) => {
                return (StatusCode::BAD_GATEWAY, format!("{why:#}\n")).into_response();
            }
        }
    }
    match shared.backups.watching.canary.now().await {
        Ok(outcome) => Json(outcome).into_response(),
        Err(why) => (StatusCode::CONFLICT, format!("{why:#}\n")).into_response(),
    }
}

/// Asks the task whose Qdrant leads; `None` when that is this one, or nobody knows which. An answer that is no
/// JSON is given as text.
async fn ask_controller(
    shared: &Shared,
    method: Method,
    path: &str,
    patience: Duration,
) -> Option<Result<(StatusCode, Value)>> {
    let port = shared.backups.watching.control_port;
    let at = overview::controller(&shared.board.borrow().status, port)?;
    let tls = shared.backups.watching.tls.as_ref();
    let scheme = match tls.and_then(Tls::between_tasks) {
        Some(_) => "https",
        None => "http",
    };
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{scheme}://{at}{path}"));
    if let Some(key) = shared.keys.first() {
        request = request.header("api-key", key.expose());
    }
    let asked = async {
        let request = request.body(Bytes::new()).map_err(Broken::Request)?;
        let mut answer = shared.wire.send(request, patience).await?;
        let mut body = Vec::new();
        while let Some(piece) = answer.piece().await? {
            body.extend_from_slice(&piece);
        }
        Ok::<_, Broken>((answer.code(), body))
    };
    let answer = asked.await.map_err(anyhow::Error::from);
    Some(answer.map(|(code, body)| {
        let code = StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY);
        let text = String::from_utf8_lossy(&body).into_owned();
        let value = serde_json::from_str(&text).unwrap_or(Value::String(text));
        (code, value)
    }))
}
