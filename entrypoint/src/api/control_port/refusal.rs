//! The reasons for refusing a request before its handler runs, and their responses.

use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use super::access::CredentialError;
use super::limits::{BODY_TIMEOUT, MAX_BODY_KIB};

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this route is not served through a load balancer; use a node's control port")]
    InternalRouteViaProxy,
    #[error("requests from another origin are refused; open the status page at this address")]
    CrossOrigin,
    #[error("{0}: send Qdrant's API key or its read-only key in the api-key header")]
    NeedsReadCredential(CredentialError),
    #[error("{0}: send Qdrant's API key in the api-key header")]
    NeedsManageCredential(CredentialError),
    #[error("this credential has too little access: send Qdrant's API key in the api-key header")]
    TooLittleAccess,
    #[error("a node accepts {per_minute} such requests a minute; retry in {retry_after} s")]
    RateLimited { per_minute: u32, retry_after: u64 },
    #[error("the request body must be at most {} KiB", MAX_BODY_KIB)]
    BodyTooLarge,
    #[error("the request body must arrive within {} s", BODY_TIMEOUT.as_secs())]
    BodyTimedOut,
    #[error("invalid request: {0}")]
    BodyUnreadable(String),
    #[error(
        "this route has no query parameter {0:?}, so nothing was changed; see /v1/openapi.json"
    )]
    UnknownParameter(String),
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let (code, header) = match self {
            // Not 404, from which discovery concludes that no entrypoint listens on the port.
            Self::InternalRouteViaProxy | Self::CrossOrigin => (StatusCode::FORBIDDEN, None),
            Self::NeedsReadCredential(_)
            | Self::NeedsManageCredential(_)
            | Self::TooLittleAccess => (
                StatusCode::UNAUTHORIZED,
                Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
            ),
            Self::RateLimited { retry_after, .. } => (
                StatusCode::TOO_MANY_REQUESTS,
                Some((RETRY_AFTER, HeaderValue::from(retry_after))),
            ),
            Self::BodyTooLarge => (StatusCode::PAYLOAD_TOO_LARGE, None),
            Self::BodyTimedOut => (StatusCode::REQUEST_TIMEOUT, None),
            Self::BodyUnreadable(_) | Self::UnknownParameter(_) => (StatusCode::BAD_REQUEST, None),
        };
        let mut response = (code, format!("{self}\n")).into_response();
        response.headers_mut().extend(header);
        response
    }
}
