//! Errors with the messages and status codes of Qdrant's REST API (src/actix/helpers.rs:244-262).

use std::fmt;

use serde::{Deserialize, Serialize};

/// An error and its HTTP status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ApiError {
    pub status: u16,
    /// The text of `status.error` in the response body.
    pub message: String,
}

impl ApiError {
    fn new(status: u16, kind: &str, why: impl fmt::Display) -> Self {
        Self {
            status,
            message: format!("{kind}: {why}"),
        }
    }

    /// HTTP 400: the request conflicts with the cluster's state.
    pub(crate) fn bad_request(why: impl fmt::Display) -> Self {
        Self::new(400, "Bad request", why)
    }

    /// HTTP 400: the request contains an invalid value.
    pub(crate) fn bad_input(why: impl fmt::Display) -> Self {
        Self::new(400, "Wrong input", why)
    }

    /// HTTP 404.
    pub(crate) fn not_found(why: impl fmt::Display) -> Self {
        Self::new(404, "Not found", why)
    }

    /// HTTP 408.
    pub(crate) fn timeout(why: impl fmt::Display) -> Self {
        Self::new(408, "Timeout", why)
    }

    /// HTTP 409.
    pub(crate) fn conflict(why: impl fmt::Display) -> Self {
        Self::new(409, "Wrong input", why)
    }

    /// HTTP 412: the write fence requires the sender to apply more of the Raft log first.
    pub(crate) fn behind(why: impl fmt::Display) -> Self {
        Self::new(412, "Behind", why)
    }

    /// Whether this error is a write fence rejection ([`ApiError::behind`]).
    pub(crate) fn is_behind(&self) -> bool {
        self.status == 412
    }

    /// HTTP 500: an internal error.
    pub(crate) fn service(why: impl fmt::Display) -> Self {
        Self::new(500, "Service internal error", why)
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}
