//! The routes that list the points that repairs have saved, and write them back.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{Caller, OperatorNameQuery, Shared};
use crate::repair::saved_points::{Entry, Outcome, PutBackError, Request};

/// Lists the values that repairs have overwritten, or found without a majority, in the last week.
#[utoipa::path(get, path = "/v1/saved-points", responses(
    (status = 200, description = "The entries, newest first.", body = Vec<Entry>),
    (status = 503, description = "The store is unreadable."),
))]
pub(super) async fn saved_points(State(shared): State<Shared>) -> Response {
    match shared.backups.monitoring.saved_points.list().await {
        Ok(entries) => Json(entries).into_response(),
        Err(why) => {
            let why = format!("cannot read the saved points in the store: {why:#}\n");
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

/// Writes saved points back to all replicas. Repeat the request with `offset` while the response has `next`.
#[utoipa::path(post, path = "/v1/saved-points", params(OperatorNameQuery), request_body = Request, responses(
    (status = 200, description = "These points are done.", body = Outcome),
    (status = 404, description = "The entry or its collection does not exist."),
    (status = 503, description = "The store is unreadable, or Qdrant has not accepted the points. Repeating the request is safe."),
))]
pub(super) async fn put_points_back(
    State(shared): State<Shared>,
    caller: Caller,
    Query(by): Query<OperatorNameQuery>,
    Json(request): Json<Request>,
) -> Response {
    let saved_points = &shared.backups.monitoring.saved_points;
    match saved_points.put_back(&shared.qdrant, &request).await {
        Ok(outcome) => {
            // One record for the whole entry, which may take many requests.
            if !request.dry_run && request.offset == 0 {
                let (id, name) = (&request.id, &outcome.collection);
                let what = format!("put the saved points {id} back into collection {name}");
                caller.record_change(by.name(), &what).await;
            }
            Json(outcome).into_response()
        }
        Err(error) => {
            let code = match error {
                PutBackError::NoEntry(_) | PutBackError::NoCollection(_) => StatusCode::NOT_FOUND,
                PutBackError::Failed(_) => StatusCode::SERVICE_UNAVAILABLE,
            };
            (code, format!("{error}\n")).into_response()
        }
    }
}
