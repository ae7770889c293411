//! What a task outside the cluster says to a request that needs the cluster.

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};

use super::Shared;

/// Whether this task was a cluster member when a request arrived.
pub(super) enum Membership {
    Member,
    /// Holds what the task is waiting for.
    NotMember(String),
}

impl Membership {
    pub(super) fn of(shared: &Shared) -> Self {
        let status = &shared.shared_state.borrow().status;
        match status.raft_role {
            Some(_) => Self::Member,
            None => Self::NotMember(status.phase_reason.clone()),
        }
    }

    /// Why the cluster could not be asked. Outside it, `why` only repeats that in the operating system's words.
    pub(super) fn explain(&self, why: &str) -> String {
        let Self::NotMember(reason) = self else {
            return why.to_owned();
        };
        tracing::debug!("Cannot serve a request outside the cluster: {why}");
        format!(
            "this node is not a cluster member at the moment ({reason}); \
             retry, so that another node answers, or see what the cluster waits for with `entrypoint status`"
        )
    }

    /// An error response. A task outside the cluster cannot have changed anything, so it asks the client to retry.
    pub(super) fn error_response(&self, code: StatusCode, why: &str) -> Response {
        match self {
            Self::NotMember(_) if code == StatusCode::SERVICE_UNAVAILABLE => {
                let line = format!("{}\n", self.explain(why));
                (code, [(RETRY_AFTER, "1")], line).into_response()
            }
            _ => (code, format!("{why}\n")).into_response(),
        }
    }
}
