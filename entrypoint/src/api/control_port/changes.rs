//! Records who changed what and from where, and serves that record.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use jiff::Timestamp;
use planner::ids::{StoreId, TaskId};
use serde::Deserialize;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::access::Credential;
use super::{Shared, origin};
use crate::api::change_log::{ChangeLog, OperatorChange};
use crate::events;
use crate::log::printable::truncated_line;

/// How long a response waits for the change log, so that the client's next request normally finds its change there.
const WRITE_WAIT: Duration = Duration::from_secs(1);
/// How many characters of a name and of a description are recorded.
const LONGEST_NAME: usize = 200;
const LONGEST_DESCRIPTION: usize = 2000;
/// The owner of an upload has its credential, and at most 200 bytes.
const LONGEST_CREDENTIAL: usize = 28;

/// Names the operator on routes that have no body.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct OperatorNameQuery {
    /// The person or system that makes the change.
    owner: Option<String>,
}

impl OperatorNameQuery {
    pub(super) fn name(&self) -> &str {
        let owner = self.owner.as_deref().map(str::trim);
        owner.filter(|name| !name.is_empty()).unwrap_or("unknown")
    }
}

/// The client of a route that needs manage access.
#[derive(Clone)]
pub(super) struct Caller {
    credential: Credential,
    pub(super) request: Request<Bytes>,
    pub(super) from: IpAddr,
    /// Recorded because a client with a direct connection can send any `X-Forwarded-For`.
    via: Option<IpAddr>,
    /// Another task forwarded the request, and records it.
    is_forwarded: bool,
    log: ChangeLog,
    task: TaskId,
    store: Option<StoreId>,
    /// Cancelled when the connection closes.
    pub(super) gone: CancellationToken,
}

impl Caller {
    pub(super) fn new(
        shared: &Shared,
        credential: Credential,
        peer: SocketAddr,
        request: Request<Bytes>,
        is_forwarded: bool,
    ) -> Self {
        let peer = peer.ip().to_canonical();
        let client = origin::forwarded_for(request.headers());
        let status = &shared.shared_state.borrow().status;
        Self {
            credential,
            request,
            from: client.unwrap_or(peer),
            via: client.map(|_| peer),
            is_forwarded,
            gone: CancellationToken::new(),
            log: shared.backups.monitoring.change_log.clone(),
            task: status.task.clone(),
            store: status.store_id.clone(),
        }
    }

    /// Its credential and its address.
    pub(super) fn describe(&self) -> String {
        let credential = truncated_line(&self.credential.to_string(), LONGEST_CREDENTIAL);
        format!("{credential}, from {}", self.from)
    }

    /// Logs a change that was made, and adds it to the change log. A store outage does not fail the request.
    pub(super) async fn record_change(&self, owner: &str, what: &str) {
        if self.is_forwarded {
            return;
        }
        let change = OperatorChange {
            at: Timestamp::now(),
            operator_name: truncated_line(owner, LONGEST_NAME),
            credential_kind: truncated_line(&self.credential.to_string(), LONGEST_NAME),
            client_address: self.from.to_string(),
            proxy_address: self.via.map(|proxy| proxy.to_string()),
            description: truncated_line(what, LONGEST_DESCRIPTION),
        };
        tracing::info!(
            event = events::CHANGE,
            owner = change.operator_name,
            credential = change.credential_kind,
            from = change.client_address,
            via = change.proxy_address,
            "{} {}",
            change.operator_name,
            change.description
        );
        let (writing, written) = oneshot::channel();
        tokio::spawn(self.clone().store(change, writing));
        // The write continues after the timeout, and reports its own failure.
        let _ = tokio::time::timeout(WRITE_WAIT, written).await;
    }

    /// Drops `writing` when the write has ended.
    async fn store(self, change: OperatorChange, writing: oneshot::Sender<()>) {
        let appended = self.log.append(&change, self.task, self.store).await;
        drop(writing);
        if let Err(why) = appended {
            tracing::warn!(
                event = events::CHANGE_LOG_FAILED,
                "The change \"{} {}\" has taken effect, but could not be written to the change log in the store: {why:#}",
                change.operator_name,
                change.description
            );
        } else if let Err(why) = self.log.prune().await {
            tracing::warn!(
                event = events::CHANGE_LOG_FAILED,
                "Cannot delete old entries of the change log: {why:#}"
            );
        }
    }
}

impl FromRequestParts<Shared> for Caller {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, _: &Shared) -> Result<Self, Self::Rejection> {
        let why = "this route cannot make changes\n";
        let caller = parts.extensions.get::<Self>().cloned();
        caller.ok_or((StatusCode::INTERNAL_SERVER_ERROR, why))
    }
}

/// Lists the latest changes that operators made through any task.
#[utoipa::path(get, path = "/v1/changes", responses(
    (status = 200, description = "The changes, newest first.", body = Vec<OperatorChange>),
    (status = 503, description = "The store is unreadable."),
))]
pub(super) async fn changes(State(shared): State<Shared>) -> Response {
    match shared.backups.monitoring.change_log.latest().await {
        Ok(changes) => Json(changes).into_response(),
        Err(why) => {
            let why = format!("cannot read the change log in the store: {why:#}\n");
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}
