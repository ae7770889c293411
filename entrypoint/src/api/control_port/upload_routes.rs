//! The routes through which the local Qdrant hands over a client's snapshot, and its entrypoint reaches the leader's queue.

use std::net::Ipv4Addr;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderName, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::{Access, Credential};
use super::{Caller, Shared};
use crate::events;
use crate::log::error_chain;
use crate::restore::request::RequestError;
use crate::restore::upload::{
    LeaderLink, QueueRequest, Receipt, Receiver, Sender, UploadQueue, UploadedFile, outcome,
};

/// What the local Qdrant says about a client's snapshot.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FromQdrant {
    File(Box<UploadedFile>),
    /// The client waits for the end. Qdrant closes the connection when it leaves.
    Outcome {
        receipt: Receipt,
        is_browser: bool,
    },
    /// It was not accepted, and its client had gone. Holds the reason.
    Unheard(String),
}

fn caller(shared: &Shared, sender: &Sender) -> Caller {
    let mut request = Request::new(Bytes::new());
    let headers = sender.headers.iter();
    let headers = headers
        .filter_map(|(name, value)| Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?)));
    request.headers_mut().extend(headers);
    // Qdrant has checked it. A JWT may have expired since, or have claims that only Qdrant understands.
    let credential = Credential::from_headers(shared, request.headers());
    let credential = credential.unwrap_or(Credential::Jwt(Access::Manage, None));
    let address = sender.address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
    Caller::new(shared, credential, address, request, false)
}

pub(super) async fn from_qdrant(
    State(shared): State<Shared>,
    Json(message): Json<FromQdrant>,
) -> Response {
    let leader = LeaderLink {
        qdrant: shared.qdrant.clone(),
        prober: shared.backups.monitoring.prober.clone(),
    };
    match message {
        FromQdrant::File(file) => respond(accept(&shared, leader, *file).await),
        FromQdrant::Outcome {
            receipt,
            is_browser,
        } => respond(outcome(leader, receipt, is_browser).await),
        FromQdrant::Unheard(why) => {
            tracing::warn!(event = events::RESTORE_FAILED, "{why}");
            shared.shared_state.borrow().signals.uploads.raise(why);
            StatusCode::OK.into_response()
        }
    }
}

async fn accept(
    shared: &Shared,
    leader: LeaderLink,
    file: UploadedFile,
) -> Result<Receipt, RequestError> {
    let (caller, status) = (
        caller(shared, &file.sender),
        shared.shared_state.borrow().status.clone(),
    );
    let receiver = Receiver {
        config: &shared.backups.monitoring.config,
        status,
        leader,
        store: shared.backups.restore_sources.own_store(),
        sender: caller.describe(),
    };
    let (receipt, is_new) = receiver.accept(file).await?;
    if let (Receipt::Queued(upload), true) = (&receipt, is_new) {
        let what = format!(
            "uploaded a snapshot for {}, which is backup {}",
            upload.collection, upload.backup
        );
        caller.record_change("upload", &what).await;
    }
    Ok(receipt)
}

pub(super) async fn on_leader(
    State(shared): State<Shared>,
    Json(request): Json<QueueRequest>,
) -> Response {
    respond(queue(&shared).handle(request).await)
}

pub(super) fn queue(shared: &Shared) -> UploadQueue<'_> {
    let store = shared.backups.restore_sources.own_store();
    UploadQueue::new(&shared.qdrant, store, &shared.shared_state.borrow())
}

fn respond(result: Result<impl Serialize, RequestError>) -> Response {
    match result {
        Ok(value) => Json(value).into_response(),
        Err(error) => (error.http_status(), format!("{}\n", error_chain(&error))).into_response(),
    }
}
