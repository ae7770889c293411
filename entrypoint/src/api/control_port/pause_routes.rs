//! The routes that pause and resume the controller.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::membership::Membership;
use super::{Caller, OperatorNameQuery, Shared};
use crate::events;
use crate::log::printable::truncated_line;
use crate::runtime::pause::{self, PauseError};

/// Pauses the controller, replacing any existing pause.
#[utoipa::path(post, path = "/v1/pause", request_body = pause::Request, responses(
    (status = 200, description = "Repairs and backups are paused until the given time."),
    (status = 400, description = "The owner or the reason is empty, or the duration is out of range."),
    (status = 503, description = "Qdrant is unreachable or has no quorum."),
))]
pub(super) async fn set_pause(
    State(shared): State<Shared>,
    caller: Caller,
    Json(request): Json<pause::Request>,
) -> Response {
    let (owner, reason) = (
        truncated_line(&request.owner, pause::MAX_SHOWN_CHARS),
        truncated_line(&request.reason, pause::MAX_SHOWN_CHARS),
    );
    let membership = Membership::of(&shared);
    match pause::set(&shared.qdrant, request).await {
        Ok(until) => {
            tracing::warn!(
                event = events::PAUSED,
                owner,
                "Leader paused until {until}: {reason}"
            );
            let what = format!("paused the leader until {until:.0}: {reason}");
            caller.record_change(&owner, &what).await;
            format!("paused until {until}\n").into_response()
        }
        Err(error) => refused(&membership, &error),
    }
}

/// Resumes the controller.
#[utoipa::path(delete, path = "/v1/pause", params(OperatorNameQuery), responses(
    (status = 200, description = "Repairs and backups are not paused."),
    (status = 503, description = "Qdrant is unreachable or has no quorum."),
))]
pub(super) async fn end_pause(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
) -> Response {
    let membership = Membership::of(&shared);
    match pause::resume(&shared.qdrant).await {
        Ok(()) => {
            tracing::info!(event = events::RESUMED, "Leader resumed");
            caller.record_change(by.name(), "resumed the leader").await;
            "resumed\n".into_response()
        }
        Err(error) => refused(&membership, &error),
    }
}

fn refused(membership: &Membership, error: &PauseError) -> Response {
    let code = match error {
        PauseError::Invalid(_) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    membership.error_response(code, &crate::log::error_chain(error))
}
