//! The liveness and readiness checks.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;

use super::Shared;
use crate::api::grpc_health;

pub(super) async fn livez(State(shared): State<Shared>) -> (StatusCode, &'static str) {
    match shared
        .shared_state
        .borrow()
        .is_reconcile_loop_alive(shared.liveness_timeout)
    {
        true => (StatusCode::OK, "alive\n"),
        false => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the reconcile loop has stopped\n",
        ),
    }
}

/// Returns whether this task is ready, and the reason. A task whose reconcile loop is stuck is never ready.
fn readiness(shared: &Shared) -> (bool, String) {
    let shared_state = shared.shared_state.borrow();
    match shared_state.is_reconcile_loop_alive(shared.liveness_timeout) {
        true => (
            shared_state.status.ready,
            shared_state.status.ready_reason.clone(),
        ),
        false => (false, "the reconcile loop has stopped".to_owned()),
    }
}

pub(super) async fn readyz(State(shared): State<Shared>) -> (StatusCode, String) {
    let (ready, reason) = readiness(&shared);
    let code = match ready {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, format!("{reason}\n"))
}

pub(super) async fn grpc_ready(State(shared): State<Shared>) -> Response {
    let (ready, _) = readiness(&shared);
    grpc_health::health_check_response(ready)
}
